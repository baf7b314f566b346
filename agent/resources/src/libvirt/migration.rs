//! A planned move takes a guest along as it runs, where `migrate` says how the other node's libvirt is reached.
//!
//! ```text
//! owner:  virsh migrate ─► memory goes over while it runs ─► its QEMU here has ended ─┐ told to the target, by the move's number
//! target:                                            its copy stands still ◄──────────┘ ─► owner by that move ─► virsh resume
//! ```
//! libvirt never wakes the copy: whatever becomes of the two nodes meanwhile, it can only go on where the log has made its node the owner
//! by this very move. Any other start, and any stop, ends it.

use std::{collections::BTreeMap, io, net::IpAddr, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::{
    ANSWER_LIMIT, LOOK_AGAIN, Libvirt, NOTICE_LIMIT, ask,
    domain::{Found, Running},
    virsh::{self, State},
};
use crate::{
    Health, Operation, Other, Others, ResourceError,
    process::{blocking, part},
};
use baton_cluster::ids::VoterId;
use baton_config::{
    Config,
    kinds::{ADDRESS, Guest, Kind, NODE},
};
use baton_host::process::Ended;

/// How long a migration may take to end once it is called off. The other node may be dead, and then it waits for that.
const CALL_OFF_LIMIT: Duration = Duration::from_secs(2);
/// How long a guest may take to go on after that.
const WAKE_LIMIT: Duration = Duration::from_secs(20);
/// And at most this part of the time limit of a start, in percent: who waits for that would take it for a failure, and end the guest.
const WAKE_PART: u32 = 50;
/// Between two attempts to wake it, at most.
const WAKE_PAUSE_MAX: Duration = Duration::from_secs(1);

impl Libvirt {
    /// Sends it to another node, where it stands still.
    pub(super) async fn send(&mut self, to: VoterId) -> Result<(), ResourceError> {
        let (domain, operation) = (Arc::clone(&self.domain), Operation::Migrate);
        let (Some(uri), Some(other)) = (&domain.spec.migrate, domain.common.others.0.get(&to)) else {
            let cause = format!("the target (member ID {to}) is not another node of this group");
            return Err(domain.failed(operation, cause, "use the same configuration on all members"));
        };
        let Found::Running(running) = self.find(operation).await? else {
            return Err(domain.failed(operation, "the guest is not running", "see `baton group show`"));
        };
        let address = other.addresses.first().copied();
        let uri = target(uri, other, address);
        // From now on its end is no news.
        self.unwatch();
        let words = virsh::migrate(&running.guest, &uri, address);
        let mut said = self.try_to_send(&running, words.clone(), operation).await?;
        if said.as_ref().is_some_and(|why| why.contains("already")) && self.clear(&uri, &running).await {
            said = self.try_to_send(&running, words, operation).await?;
        }
        let Some(why) = said else {
            info!(resource = self.label, to = other.name, "live migration complete");
            domain.forget().map_err(|e| {
                domain.refused(operation, "cannot remove the guest's state file", &e, "check the run directory")
            })?;
            self.gone = true;
            return Ok(());
        };
        let remedy = format!(
            "check that `virsh --connect {uri} list` works on this node, or remove `migrate` so that the guest shuts \
             down for a move"
        );
        Err(domain.failed(operation, format!("live migration to {} failed ({why})", other.name), remedy))
    }

    /// Returns what libvirt said, if it did not work.
    async fn try_to_send(
        &self,
        running: &Running,
        words: Vec<String>,
        operation: Operation,
    ) -> Result<Option<String>, ResourceError> {
        let sending = self.call(operation, move |domain, wanted| domain.send(&words, wanted)).await?;
        self.domain.sent().map_err(|e| self.domain.unable(operation, &e))?;
        // Only what has ended here may go on there.
        let left = sending.ended == Some(Ended::Code(0)) && timeout(ANSWER_LIMIT, running.qemu.gone()).await.is_ok();
        Ok((!left).then(|| sending.why()))
    }

    /// Ends a copy that stands still there since a migration whose node died. Whether there was one.
    async fn clear(&self, uri: &str, running: &Running) -> bool {
        let there = Guest { uri: uri.to_owned(), domain: running.guest.domain.clone() };
        let stands = matches!(ask(&there, ANSWER_LIMIT).await, Ok(State::Paused(_)));
        if stands {
            warn!(resource = self.label, uri, "destroying a paused guest left on the target by an earlier migration");
            self.order(&there, "destroy", ANSWER_LIMIT).await;
        }
        stands
    }

    /// Its move was given up.
    pub(super) async fn go_on_here(&mut self) -> Result<Health, ResourceError> {
        self.gone = false;
        self.call_off(Operation::Stay).await?;
        let Found::Running(running) = self.find(Operation::Stay).await? else { return Ok(Health::Stopped) };
        self.watch(true);
        // One that is not known here has come from elsewhere.
        Ok(if !running.stray && self.wake(&running).await {
            Health::Running
        } else {
            Health::Failed("the guest is paused".to_owned())
        })
    }

    /// Ends a migration that is under way, also one of an agent before this one. The guest may stand still then. Says whether there was
    /// one.
    pub(super) async fn call_off(&self, operation: Operation) -> Result<bool, ResourceError> {
        let domain = Arc::clone(&self.domain);
        let Some(sending) = blocking(move || domain.sending()).await.ok().flatten() else { return Ok(false) };
        let domain = &self.domain;
        if !sending.ended() {
            warn!(resource = self.label, "aborting a live migration in progress");
            let deadline = Instant::now() + CALL_OFF_LIMIT;
            // As long as it still looks for the other node, libvirt knows of no migration that could be called off.
            while !sending.ended() && Instant::now() < deadline {
                let guest = domain.spec.guest.clone();
                let abort =
                    move || virsh::call(&guest.uri, &["domjobabort", "--domain", &guest.domain], CALL_OFF_LIMIT);
                // Whether it worked is seen by the end of `virsh migrate`.
                drop(blocking(abort).await);
                drop(timeout(LOOK_AGAIN, sending.gone()).await);
            }
            if !sending.ended() {
                // Without its client libvirt gives it up.
                drop(sending.signal(Signal::KILL));
                drop(timeout(CALL_OFF_LIMIT, sending.gone()).await);
            }
        }
        sending.outcome();
        let unable = |e: io::Error| {
            domain.refused(operation, "cannot remove the guest's state file", &e, "check the run directory")
        };
        domain.sent().map(|()| true).map_err(unable)
    }

    /// Has a guest go on that a migration has held. It must be this node's own, or have come by the very move that has made this node the
    /// owner. Says whether it does, as far as is known: that libvirt is silent, or has lost it, says nothing of a guest whose QEMU lives.
    async fn wake(&mut self, running: &Running) -> bool {
        let (deadline, mut pause) = (self.wake_deadline(), LOOK_AGAIN);
        loop {
            let answer = ask(&running.guest, time_left(deadline)).await;
            if running.qemu.ended() {
                return false;
            }
            match &answer {
                Ok(State::Running) => return true,
                Ok(State::Failed(_)) => return false,
                Ok(State::Paused(_)) => self.order(&running.guest, "resume", time_left(deadline)).await,
                Ok(State::Off(_) | State::Unknown | State::Other(_)) | Err(_) => {}
            }
            if Instant::now() >= deadline {
                // The next look at it wakes it.
                self.held = answer.is_err();
                return match answer {
                    Ok(State::Paused(_)) => false,
                    // What has come, and libvirt does not know, nobody can wake.
                    Ok(State::Off(_) | State::Unknown) => !running.stray,
                    _ => true,
                };
            }
            // The copy on the other node may still have its disks.
            sleep(pause).await;
            pause = WAKE_PAUSE_MAX.min(2 * pause);
        }
    }

    /// Whether a guest that was found here may go on as it is; one that has come by the move of this start is woken, and so is this
    /// node's own where a migration was called off.
    pub(super) async fn goes_on(&mut self, running: &Running, arrived: bool, held: bool) -> bool {
        if arrived && running.stray || held && !running.stray {
            return self.wake(running).await;
        }
        if !running.stray {
            return true;
        }
        // Only one that runs is this node's own, and one silence of libvirt's is no answer.
        let deadline = self.wake_deadline();
        loop {
            match ask(&running.guest, time_left(deadline)).await {
                Ok(state) => return state == State::Running,
                Err(_) if Instant::now() >= deadline => return false,
                Err(_) => sleep(WAKE_PAUSE_MAX).await,
            }
        }
    }

    fn wake_deadline(&self) -> Instant {
        Instant::now() + WAKE_LIMIT.min(part(self.domain.common.timeouts.start, WAKE_PART))
    }
}

/// How long libvirt may take for an answer; the last one has a moment as well.
fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).clamp(NOTICE_LIMIT, ANSWER_LIMIT)
}

/// The libvirts to which guests of this node may migrate: their URIs, each with its node's name.
pub fn targets(config: &Config) -> BTreeMap<String, String> {
    let me = config.this.id;
    let mut targets = BTreeMap::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&me)) {
        let ways = group.resources.iter().filter_map(|resource| match &resource.kind {
            Kind::Libvirt(guest) => guest.migrate.as_deref(),
            _ => None,
        });
        for way in ways {
            let others = Others::of(&config.shared, me, group).0.into_values();
            targets.extend(others.map(|other| (target(way, &other, other.addresses.first().copied()), other.name)));
        }
    }
    targets
}

/// Asks the libvirt at a URI for its machine's name. Blocks until it answers.
///
/// # Errors
/// The kernel's, `TimedOut` for one; or `virsh`'s own words.
pub fn name_there(uri: &str, limit: Duration) -> io::Result<String> {
    virsh::call(uri, &["hostname"], limit)
}

/// The libvirt of another node.
fn target(uri: &str, other: &Other, address: Option<IpAddr>) -> String {
    uri.replace(NODE, &other.name).replace(ADDRESS, &address.map(virsh::in_uri).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_nodes_libvirt_is_found_by_name_or_address() {
        let address: IpAddr = "fd00::2".parse().unwrap();
        let other = Other { name: "kvm2".to_owned(), addresses: vec![address] };
        assert_eq!(target("qemu+ssh://{node}/system", &other, Some(address)), "qemu+ssh://kvm2/system");
        assert_eq!(target("qemu+tls://{address}/system", &other, Some(address)), "qemu+tls://[fd00::2]/system");
    }
}
