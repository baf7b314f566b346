//! The lifecycle of an agent: adopting the previous agent's gates, running, restarting and
//! stopping.

use baton_cluster::ids::{MILLISECOND, Nanos};
use tracing::warn;

/// How long a stopping agent waits for the log once nothing runs locally. Each release needs two
/// commits, and the other members may have stopped already.
pub const RELEASE_TIMEOUT: Nanos = 3_000 * MILLISECOND;

/// Why the event loop has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exit {
    /// All groups were released, or the timeout expired.
    Stopped,
    /// The agent is about to be replaced, and the gates stay as they are.
    Restarting,
    /// The agent cannot continue. The text gives the cause and the next step.
    Failed(String),
    /// The agent must start again, and take the log of the other node of its pair.
    Rejoin,
}

impl From<String> for Exit {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    Restarting,
    Stopping {
        deadline: Nanos,
    },
}

/// What the lifecycle needs to know about the core.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    /// No group runs on this node.
    pub idle: bool,
    /// The log has recorded the release of all groups.
    pub drained: bool,
    /// Another member leads, or none could take over in time.
    pub handed_over: bool,
    /// What slow disks and links add to a release.
    pub slowness: Nanos,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lifecycle {
    phase: Phase,
    adopting: bool,
}

impl Lifecycle {
    /// Creates the lifecycle of a starting agent. `adopting` is true if it found a restart helper.
    pub fn new(adopting: bool) -> Self {
        Self { phase: Phase::Running, adopting }
    }

    /// Returns whether a restart helper still sends this member's heartbeats (rule 10).
    pub fn is_adopting(&self) -> bool {
        self.adopting
    }

    /// Returns whether a stop or a restart has begun.
    pub fn is_exiting(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Ends the adoption, and returns whether one was in progress.
    pub(crate) fn end_adoption(&mut self) -> bool {
        std::mem::take(&mut self.adopting)
    }

    /// Begins a restart, unless the agent is already exiting. Returns whether it has begun.
    pub(crate) fn begin_restart(&mut self) -> bool {
        let begins = !self.is_exiting();
        if begins {
            self.phase = Phase::Restarting;
        }
        begins
    }

    /// Begins a stop, which overrides a restart. A second stop never extends the deadline.
    pub(crate) fn begin_stop(&mut self, deadline: Nanos) {
        self.phase = Phase::Stopping { deadline: self.deadline().map_or(deadline, |first| first.min(deadline)) };
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        match self.phase {
            Phase::Stopping { deadline } => Some(deadline),
            Phase::Running | Phase::Restarting => None,
        }
    }

    /// Returns the exit once a stop or a restart is complete.
    pub(crate) fn poll(&mut self, now: Nanos, progress: impl FnOnce() -> Progress) -> Option<Exit> {
        match &mut self.phase {
            Phase::Running => None,
            Phase::Restarting => progress().handed_over.then_some(Exit::Restarting),
            Phase::Stopping { deadline } => {
                let progress = progress();
                if progress.idle {
                    *deadline = now.saturating_add(RELEASE_TIMEOUT + progress.slowness).min(*deadline);
                }
                let timed_out = now >= *deadline;
                if timed_out {
                    warn!("timed out releasing groups; they fail over when the lease expires");
                }
                (timed_out || progress.drained).then_some(Exit::Stopped)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Nanos = 100 * RELEASE_TIMEOUT;

    #[test]
    fn a_restart_waits_for_the_leadership_handover() {
        let mut lifecycle = Lifecycle::new(false);
        let handed_over = || Progress { handed_over: true, ..Progress::default() };
        assert_eq!(lifecycle.poll(0, handed_over), None);
        assert!(lifecycle.begin_restart());
        assert_eq!(lifecycle.poll(0, Progress::default), None);
        assert_eq!(lifecycle.poll(0, handed_over), Some(Exit::Restarting));
    }

    #[test]
    fn a_stop_overrides_a_restart_and_cannot_become_one() {
        let mut lifecycle = Lifecycle::new(false);
        lifecycle.begin_restart();
        lifecycle.begin_stop(LONG);
        assert!(!lifecycle.begin_restart());
        assert_eq!(lifecycle.poll(0, || Progress { handed_over: true, ..Progress::default() }), None);
        assert_eq!(lifecycle.poll(0, || Progress { drained: true, ..Progress::default() }), Some(Exit::Stopped));
    }

    #[test]
    fn a_stop_waits_long_for_resources_and_briefly_for_the_log() {
        let mut lifecycle = Lifecycle::new(false);
        let idle = || Progress { idle: true, ..Progress::default() };
        lifecycle.begin_stop(LONG);
        assert_eq!(lifecycle.poll(LONG / 2, Progress::default), None);
        assert_eq!(lifecycle.poll(LONG / 2, idle), None);
        assert_eq!(lifecycle.poll(LONG / 2 + RELEASE_TIMEOUT - 1, idle), None);
        assert_eq!(lifecycle.poll(LONG / 2 + RELEASE_TIMEOUT, idle), Some(Exit::Stopped));
    }

    #[test]
    fn a_second_stop_does_not_extend_the_deadline() {
        let mut lifecycle = Lifecycle::new(false);
        lifecycle.begin_stop(10);
        lifecycle.begin_stop(LONG);
        assert_eq!(lifecycle.poll(10, Progress::default), Some(Exit::Stopped));
    }

    #[test]
    fn an_adoption_ends_once() {
        let mut lifecycle = Lifecycle::new(true);
        assert_eq!([lifecycle.end_adoption(), lifecycle.end_adoption(), lifecycle.is_adopting()], [true, false, false]);
    }
}
