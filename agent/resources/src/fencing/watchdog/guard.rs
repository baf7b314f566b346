//! The implicit first resource of a group that is fenced by watchdog. No other resource starts
//! until the watchdog is armed and its timeout is in the Raft log.

use super::Watchdog;
use crate::{Capabilities, Context, Health, Notifier, Operation, Resource, ResourceError, Timeouts, Work};
use baton_types::ids::GroupId;

/// The name of the guard among the group's resources and in the Raft log. It is not a valid name
/// for a configured resource.
pub const GUARD: &str = "@watchdog";

/// The watchdog guard of one group.
#[derive(Debug)]
pub struct Guard {
    label: String,
    group: GroupId,
    watchdog: Watchdog,
    notifier: Notifier,
}

impl Guard {
    /// Creates the guard without arming the watchdog.
    pub fn new(group: &GroupId, watchdog: Watchdog, notifier: Notifier) -> Self {
        Self { label: format!("{group}/{GUARD}"), group: group.clone(), watchdog, notifier }
    }

    fn failed(&self, cause: String) -> ResourceError {
        ResourceError::Failed {
            resource: self.label.clone(),
            operation: Operation::Start,
            object: self.watchdog.0.path.display().to_string(),
            cause,
            errno: None,
            remedy: "check `wdctl`; set `watchdog` in [this] to the correct device, or choose another `fence`"
                .to_owned(),
        }
    }
}

impl Resource for Guard {
    fn name(&self) -> &str {
        &self.label
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts::all(std::time::Duration::from_secs(30))
    }

    fn monitor_interval(&self) -> Option<std::time::Duration> {
        Some(std::time::Duration::from_secs(10))
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::Done(Ok(Health::Stopped))
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(async {
            let timeout =
                self.watchdog.arm().map_err(|error| self.failed(format!("cannot arm the watchdog ({error})")))?;
            let time = timeout.as_millis().to_string();
            let claim = self.notifier.claim(&self.group, GUARD, &time);
            claim.await.map_err(|refused| {
                self.failed(format!("cannot record the armed watchdog in the cluster state ({refused})"))
            })
        })
    }

    /// Leaves the watchdog armed, because only the core knows whether the other resources have
    /// stopped.
    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::Done(Ok(()))
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        let armed = self.watchdog.is_armed();
        Work::Done(Ok(if armed { Health::Running } else { Health::Failed("the watchdog is not armed".to_owned()) }))
    }
}

impl Capabilities for Guard {}
