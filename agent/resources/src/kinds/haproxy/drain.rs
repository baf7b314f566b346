//! Sends HTTP clients to the new owner after a planned move.
//!
//! A drain has up to three steps. It begins with a soft stop if that costs nothing. Near its end, when the
//! alternative is a reset, a soft stop tells HTTP/2 clients to leave if that loses no state. Finally, connections
//! are closed between two requests.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout_at};
use tracing::{info, warn};

use super::{
    Haproxy,
    idle_clients::{self, Selection},
    instance::Instance,
    launch::Running,
    phase::SharedState,
    reload,
    soft_stop::{self, harm_to_clients, harm_to_state},
    users::{Role, User},
};
use crate::{Context, Drainable, Operation, Work};
use baton_config::{DrainMode, duration};
use baton_haproxy::connections::Protocol;
use baton_host::tasks::{self, spawn_blocking};

/// How long before the end of a drain its last two steps begin, and the largest share of it that they take.
const GOAWAY_LEAD: (Duration, u32) = (Duration::from_secs(30), 2);
const CLOSING_LEAD: (Duration, u32) = (Duration::from_secs(3), 3);
const CLOSING_INTERVAL: Duration = Duration::from_millis(20);
/// For this long at the end, any pause between two requests will do.
const LAST_CHANCE: Duration = Duration::from_millis(750);

/// Announces that the agent is stopping, which shortens all drains.
pub fn end_drains_within(limit: Duration) {
    for shared in Instance::all() {
        shared.exit_at.send_replace(Some(Instant::now() + limit));
    }
}

impl Drainable for Haproxy {
    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        self.set_role(Role::Target);
        Work::ok(())
    }

    fn resign(&mut self) {
        self.set_role(Role::Standby);
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        self.set_role(Role::Standby);
        let Some(drain) = self.plan_drain() else { return Work::ok(()) };
        let failure = self.failure(Operation::Drain);
        Work::pending(async move {
            self.drain = Some(tasks::spawn(async move { drain.run().await.map_err(failure) }));
            Ok(())
        })
    }
}

impl Haproxy {
    pub(super) fn plan_drain(&self) -> Option<Drain> {
        let shared = self.shared().ok()?;
        // These settings can change while the resource stays.
        let config = self.user.notifier.config();
        let group = config.as_ref().and_then(|config| config.shared.groups.get(&self.setup.group));
        Some(Drain {
            user: Arc::clone(&self.user),
            running: self.running().ok()?,
            shared,
            vips: group.iter().flat_map(|group| group.addresses()).collect(),
            began: Instant::now(),
            timeout: Duration::from_nanos(group.map_or(0, |group| group.drain_timeout_ns)),
        })
    }
}

#[derive(Clone)]
pub(super) struct Drain {
    user: Arc<User>,
    shared: Arc<SharedState>,
    /// The worker that has the group's connections.
    running: Arc<Running>,
    vips: BTreeSet<IpAddr>,
    began: Instant,
    timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Beginning,
    NearEnd,
}

impl Drain {
    async fn run(self) -> Result<(), String> {
        // A slow reload must not delay the last step.
        let (stopped, closed) = tokio::join!(self.stop_softly(), self.close_until_end());
        stopped.and(closed)
    }

    async fn stop_softly(&self) -> Result<(), String> {
        let first = self.step(|drain| drain.reload(Moment::Beginning, None)).await.inspect_err(|it| self.warn(it));
        let mut load_time = None;
        // This mode reloads only unchanged files, so an early validation stays true.
        if self.user.setup.spec.drain == DrainMode::Auto {
            // After an error, the next step validates again.
            load_time = self.step(|drain| drain.validate(Moment::NearEnd)).await.unwrap_or_default();
        }
        self.sleep_until(GOAWAY_LEAD, load_time.unwrap_or_default()).await;
        let second = self.step(move |drain| drain.reload(Moment::NearEnd, load_time)).await;
        first.and(second.inspect_err(|error| self.warn(error)))
    }

    async fn close_until_end(&self) -> Result<(), String> {
        self.sleep_until(CLOSING_LEAD, Duration::ZERO).await;
        let mut outcome = Ok(());
        while Instant::now() < self.end() {
            let began = Instant::now();
            let was_working = outcome.is_ok();
            outcome = self.step(Self::close_idle_clients).await;
            match &outcome {
                // HAProxy keeps at least half of its time for the clients.
                Ok(()) => sleep(began.elapsed().saturating_sub(CLOSING_INTERVAL)).await,
                Err(error) if was_working => self.warn(error),
                Err(_) => {}
            }
            sleep(CLOSING_INTERVAL).await;
        }
        outcome
    }

    /// Runs a step, unless the worker has been replaced and no longer takes commands.
    async fn step<T, W>(&self, work: W) -> Result<T, String>
    where
        T: Default + Send + 'static,
        W: FnOnce(&Self) -> Result<T, String> + Send + 'static,
    {
        if !self.shared.phase().running().is_ok_and(|now| now.worker.pid() == self.running.worker.pid()) {
            return Ok(T::default());
        }
        let drain = self.clone();
        spawn_blocking(move || work(&drain)).await.map_err(|error| error.to_string())?
    }

    fn warn(&self, error: &str) {
        warn!(resource = self.user.setup.name, error, "cannot send clients to the new owner");
    }

    fn end(&self) -> Instant {
        let end = self.began + self.timeout;
        self.shared.exit_at.borrow().map_or(end, |exit| exit.min(end))
    }

    async fn sleep_until(&self, (lead, share): (Duration, u32), preparation: Duration) {
        let mut exit = self.shared.exit_at.subscribe();
        loop {
            let end = self.end();
            let due = end - lead.min(end.saturating_duration_since(self.began) / share) - preparation;
            if timeout_at(due.into(), exit.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Validates the files if a soft stop is wanted. Returns how long that took, which the reload takes again.
    fn validate(&self, moment: Moment) -> Result<Option<Duration>, String> {
        if !self.is_wanted(moment)? {
            return Ok(None);
        }
        let began = Instant::now();
        reload::validate(&self.user.setup, &self.running)?;
        Ok(Some(began.elapsed()))
    }

    /// `load_time` is the result of an earlier validation.
    fn reload(&self, moment: Moment, mut load_time: Option<Duration>) -> Result<(), String> {
        if load_time.is_none() {
            load_time = self.validate(moment)?;
        }
        let Some(load_time) = load_time else { return Ok(()) };
        let Some(turn) = soft_stop::await_turn(&self.running, &self.shared)? else { return Ok(()) };
        if !self.is_wanted(moment)? {
            return Ok(());
        }
        if moment == Moment::NearEnd {
            if Instant::now() + load_time >= self.end() {
                info!(resource = self.user.setup.name, ?load_time, "the drain ends before HAProxy could reload");
                return Ok(());
            }
            // The last step cannot reach the old worker.
            idle_clients::close(&self.running, &self.vips, Selection::Http1)?;
        }
        soft_stop::run(turn, &self.user.setup, &self.running, &self.shared)
    }

    fn is_wanted(&self, moment: Moment) -> Result<bool, String> {
        let objection = self.objection(moment)?;
        if let Some(reason) = &objection
            && moment == Moment::Beginning
        {
            info!(resource = self.user.setup.name, reason, "HAProxy drains without a reload");
        }
        // The group may have returned in the meantime.
        Ok(objection.is_none() && self.user.role() == Role::Standby)
    }

    /// Returns why there is no soft stop at this moment.
    fn objection(&self, moment: Moment) -> Result<Option<String>, String> {
        let setup = &self.user.setup;
        if let Some(other) = self.shared.users.with_clients().find(|user| user.setup.group != setup.group) {
            return Ok(Some(format!("it also serves {}", other.setup.group)));
        }
        match setup.spec.drain {
            DrainMode::Leave => return Ok(Some("`drain` is \"leave\"".to_owned())),
            DrainMode::Soft => return Ok(reload::obstacle(&self.running)),
            DrainMode::Auto => {}
        }
        let mut clients = idle_clients::list(&self.running)?;
        let is_useful = clients.iter().any(|client| moment == Moment::Beginning || client.protocol == Protocol::Http2);
        if moment == Moment::NearEnd {
            clients.retain(|client| idle_clients::socket(&self.running, client, &self.vips).is_none());
        }
        if let Some(harm) = harm_to_clients(&self.running, &clients) {
            return Ok(Some(harm));
        }
        if !is_useful {
            return Ok(Some("it has no HTTP clients".to_owned()));
        }
        if self.running.master.uses_deleted_code() {
            return Ok(Some("a reload would load its updated program".to_owned()));
        }
        harm_to_state(setup, &self.running, &self.shared)
    }

    fn close_idle_clients(&self) -> Result<(), String> {
        let selection = if Instant::now() + LAST_CHANCE < self.end() { Selection::Safest } else { Selection::All };
        idle_clients::close(&self.running, &self.vips, selection)
    }

    /// Describes the steps for a dry run. This blocks.
    pub fn describe(&self) -> Result<Vec<String>, String> {
        let setup = &self.user.setup;
        let haproxy = format!("HAProxy on {}", setup.node);
        let Some(reason) = self.objection(Moment::Beginning)? else {
            let mut notes = vec![format!("{haproxy} would be reloaded (a soft stop), so that HTTP clients reconnect")];
            if setup.spec.drain == DrainMode::Soft {
                let harm = harm_to_clients(&self.running, &idle_clients::list(&self.running)?);
                notes.extend(harm.map(|harm| format!("this can close idle connections at once, because {harm}")));
                notes.extend(harm_to_state(setup, &self.running, &self.shared)?);
            }
            return Ok(notes);
        };
        let timeout = format!("`drain_timeout` ({})", duration::show(self.timeout.as_nanos() as u64));
        if self.objection(Moment::NearEnd)?.is_none() {
            return Ok(vec![format!(
                "{haproxy} would be reloaded only if HTTP/2 clients remain shortly before {timeout}, because {reason}"
            )]);
        }
        let ending = if idle_clients::can_close(&self.running) {
            "HTTP connections would be closed between requests, and others reset"
        } else {
            "the remaining connections would be reset"
        };
        let mut notes =
            vec![format!("{haproxy} would not be reloaded, because {reason}"), format!("at {timeout}, {ending}")];
        if self.running.cfg.has_quic {
            notes.push("HTTP/3 clients that remain then would wait for their own timeout".to_owned());
        }
        Ok(notes)
    }
}
