//! `everywhere = true`: a service that runs on every node of its group, which Pacemaker calls a clone.
//!
//! This wraps a resource of any kind that allows it. The service is started on a standby too, and is left running when the group leaves. So
//! a takeover starts nothing, and a planned move keeps its connections.

#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::{Common, Context, Health, Notifier, Readiness, ReloadStep, Resource, ResourceError, Timeouts, What, Work};

/// Between two looks at a kind that otherwise only reports by itself: on a standby nothing else starts it again.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// What was last found out about the service.
#[derive(Clone, Debug)]
enum Known {
    /// Nothing: it was not looked at yet, or a start was cut short.
    Nothing,
    /// It runs.
    Runs,
    /// It does not, and why not.
    Down(String),
    /// It is to be stopped and started, whether it runs or not.
    MustRestart,
}

/// Shared with whoever reports the service's death.
#[derive(Clone, Debug)]
struct LastKnown(Arc<Mutex<Known>>);

impl LastKnown {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn replace(&self, known: Known) -> Known {
        std::mem::replace(&mut self.lock(), known)
    }
}

/// A resource that runs on every node of its group.
pub struct Everywhere {
    service: Box<dyn Resource>,
    /// Its start belongs to no epoch of the group.
    context: Context,
    known: LastKnown,
    /// Whether a node where it does not run is unfit for the group.
    required: bool,
}

impl Everywhere {
    /// Wraps what `build` makes. Nothing is started, and nothing is looked at.
    pub fn new(
        common: &Common,
        required: bool,
        notifier: &Notifier,
        build: impl FnOnce(&Notifier) -> Box<dyn Resource>,
    ) -> Self {
        let known = LastKnown(Arc::new(Mutex::new(Known::Nothing)));
        let notifier = notifier.observed_by({
            let known = known.clone();
            move |event| {
                if let What::Died { status, .. } = &event.what {
                    known.replace(Known::Down(status.clone()));
                }
            }
        });
        Self { service: build(&notifier), context: Context::new(common.group.clone(), 0), known, required }
    }

    /// Looks at the service, and starts it unless it runs.
    fn ensure_running(&mut self) -> Work<'_, ()> {
        Work::pending(async {
            // What is known stands while it is looked at: a takeover that cuts a look short has nothing to wait for.
            let restart = matches!(*self.known.lock(), Known::MustRestart);
            let health = self.service.monitor().done().await;
            if !restart && health == Ok(Health::Running) {
                self.known.replace(Known::Runs);
                return Ok(());
            }
            self.known.replace(Known::Nothing);
            let started = self.start_service(health != Ok(Health::Stopped)).await;
            let mut known = self.known.lock();
            match &started {
                Err(error) => *known = Known::Down(error.to_string()),
                // Else it has died again already.
                Ok(()) if matches!(*known, Known::Nothing) => *known = Known::Runs,
                Ok(()) => {}
            }
            started
        })
    }

    async fn start_service(&mut self, stop_first: bool) -> Result<(), ResourceError> {
        self.service.attend().done().await?;
        if stop_first {
            self.service.stop(&self.context).done().await?;
        }
        self.service.start(&self.context).done().await
    }
}

impl Resource for Everywhere {
    fn name(&self) -> &str {
        self.service.name()
    }

    fn timeouts(&self) -> Timeouts {
        let own = self.service.timeouts();
        // A start is a look, a stop of what has failed, and the start itself.
        Timeouts { start: own.monitor + own.stop + own.start, ..own }
    }

    fn runs_everywhere(&self) -> bool {
        true
    }

    fn replicates(&self) -> bool {
        true
    }

    fn probe(&mut self) -> Work<'_, Health> {
        self.service.probe()
    }

    fn attend(&mut self) -> Work<'_, ()> {
        self.ensure_running()
    }

    fn attend_interval(&self) -> Option<Duration> {
        self.monitor_interval()
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        // No program is called on the way of a takeover.
        if matches!(*self.known.lock(), Known::Runs) { Work::ok(()) } else { self.ensure_running() }
    }

    /// A planned move has the time for a look.
    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        if self.required { self.ensure_running() } else { Work::ok(()) }
    }

    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        self.service.reload(step)
    }

    fn restart_at_next_start(&mut self) {
        self.known.replace(Known::MustRestart);
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(async {
            let health = self.service.monitor().done().await;
            self.known.replace(match &health {
                Ok(Health::Running) => Known::Runs,
                Ok(Health::Stopped) => Known::Down("not running".to_owned()),
                Ok(Health::Failed(why)) => Known::Down(why.clone()),
                Err(error) => Known::Down(error.to_string()),
            });
            health
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        Some(self.service.monitor_interval().unwrap_or(LOOK_EVERY))
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::ok(match &*self.known.lock() {
            Known::Down(why) if self.required => Readiness::NotReady(why.clone()),
            _ => Readiness::Ready,
        })
    }

    fn leave_alone(&mut self, on: bool) {
        self.service.leave_alone(on);
    }
}
