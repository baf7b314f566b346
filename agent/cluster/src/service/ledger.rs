//! The downtime accounting of one group on one member.
//!
//! An outage lasted at most from the last evidence of service until the recovery, and at least for
//! as long as the group was seen to be down. It counts as measured only if these bounds are close.
//! Time that this member did not observe, for whatever reason, therefore never yields a figure.

use std::time::Duration;

use super::{Downtime, Outage, Standing};
use crate::{ids::Epoch, time::Instant};

/// The bounds of a long outage may differ by one part in this many.
const PRECISION_PARTS: u32 = 20;
/// A long lease delays the detection of an outage, but does not excuse more time out of sight than this.
const UNSEEN_MAX: Duration = Duration::from_millis(380);

#[derive(Clone, Debug)]
pub(super) enum Ledger {
    /// The group is not expected to run, because it is new or an operator has stopped it. This lasts
    /// through its next start.
    Off,
    Served(Uptime),
    /// The group is down, or this member does not know whether it is served.
    Interrupted(Interruption),
}

/// A period in which the group is known to have been served.
#[derive(Clone, Copy, Debug)]
pub(super) struct Uptime {
    epoch: Epoch,
    since: Instant,
    until: Instant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Interruption {
    /// The service before, or `None` if this agent has seen none.
    previous: Option<Uptime>,
    /// The time that was counted as [`Certainty::Known`].
    known: Duration,
    /// The time that was counted as [`Certainty::Presumed`].
    presumed: Duration,
    /// The time in which this member could not tell whether the group was served.
    unseen: Duration,
    /// No time before this instant is counted again.
    counted_until: Instant,
    /// Whether the group was known to be down at the last observation.
    is_down: bool,
    /// Whether the fault may be older than its detection.
    is_detected_late: bool,
    cause: Option<String>,
}

/// How sure a member is that a group is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Certainty {
    Known,
    /// The group is down unless a majority has given it to another node without this member.
    Presumed,
}

/// An agent that has just started knows nothing about the past.
impl Default for Ledger {
    fn default() -> Self {
        Self::Interrupted(Interruption::default())
    }
}

impl Ledger {
    pub(super) fn standing(&self) -> Standing {
        match self {
            Self::Off => Standing::Off,
            Self::Served(uptime) => Standing::Served(uptime.epoch),
            Self::Interrupted(it) if it.is_down => Standing::Down { since: it.counted_until.saturating_sub(it.known) },
            Self::Interrupted(it) => Standing::Uncertain { so_far: it.known },
        }
    }

    /// The epoch in which the group was last seen to be served.
    pub(super) fn served_epoch(&self) -> Option<Epoch> {
        match self {
            Self::Off => None,
            Self::Served(uptime) => Some(uptime.epoch),
            Self::Interrupted(it) => it.previous.map(|uptime| uptime.epoch),
        }
    }

    /// Whether the present service began at `at` or later.
    pub(super) fn has_resumed_since(&self, at: Instant) -> bool {
        matches!(self, Self::Served(uptime) if uptime.since >= at)
    }

    /// Records that the present service has lasted until `at`. This never ends an interruption.
    pub(super) fn extend_service(&mut self, at: Instant) {
        if let Self::Served(uptime) = self {
            uptime.until = uptime.until.max(at);
        }
    }

    /// Records that the group was down from `from` until `to`.
    pub(super) fn count_down(&mut self, from: Instant, to: Instant, certainty: Certainty) {
        let Some(it) = self.interrupt() else { return };
        let length = to.since(from.max(it.counted_until));
        match certainty {
            Certainty::Known => it.known += length,
            Certainty::Presumed => it.presumed += length,
        }
        it.counted_until = it.counted_until.max(to);
        it.is_down = certainty == Certainty::Known;
    }

    /// Records that this member cannot tell whether the group is served.
    pub(super) fn lose_sight(&mut self) {
        if let Some(it) = self.interrupt() {
            it.is_down = false;
        }
    }

    /// Records for how long this member could not tell whether the group was served.
    pub(super) fn count_unseen(&mut self, length: Duration) {
        if let Self::Interrupted(it) = self {
            it.unseen += length;
        }
    }

    /// Records that another node may have served the group while it was presumed to be down.
    pub(super) fn withdraw_presumption(&mut self) {
        if let Self::Interrupted(it) = self {
            it.presumed = Duration::ZERO;
        }
    }

    /// Records an owner's word that the group has been down since `at`, which is better evidence
    /// than its heartbeats. A failed start counts as an outage even if the group was off.
    pub(super) fn fail(&mut self, epoch: Epoch, at: Instant) {
        match self {
            Self::Off => *self = Self::Served(Uptime { epoch: epoch.saturating_sub(1), since: at, until: at }),
            Self::Served(uptime) if uptime.epoch == epoch => uptime.until = uptime.until.max(at),
            Self::Served(_) | Self::Interrupted(_) => {}
        }
        if let Some(it) = self.interrupt()
            && let Some(previous) = &mut it.previous
            && previous.epoch == epoch
        {
            let until = at.clamp(previous.since, previous.until);
            it.known += previous.until.since(until);
            previous.until = until;
        }
    }

    /// Records that the fault that ended the service of `epoch` may be older than its detection.
    pub(super) fn mark_detected_late(&mut self, epoch: Epoch) {
        if self.served_epoch() == Some(epoch)
            && let Some(it) = self.interrupt()
        {
            it.is_detected_late = true;
        }
    }

    /// Records the cause of the present interruption, unless it has one.
    pub(super) fn explain(&mut self, cause: &str) {
        if let Self::Interrupted(it) = self
            && it.cause.is_none()
        {
            it.cause = Some(cause.to_owned());
        }
    }

    /// Records that the group has been served in `epoch` since `at`, and returns the outage that this
    /// ends. Its length counts as measured if its bounds are within `precision`.
    pub(super) fn resume(&mut self, epoch: Epoch, at: Instant, precision: Duration) -> Option<Outage> {
        if self.standing() == Standing::Served(epoch) {
            return None;
        }
        let previous_epoch = self.served_epoch();
        let outage = self.interrupt().map(|it| Outage {
            previous_epoch,
            epoch,
            downtime: it.downtime(at, precision),
            cause: it.cause.take(),
        });
        *self = Self::Served(Uptime { epoch, since: at, until: at });
        outage
    }

    /// Ends the present service, if any. Returns the interruption, or `None` if the group is off.
    fn interrupt(&mut self) -> Option<&mut Interruption> {
        if let Self::Served(uptime) = *self {
            let begun = Interruption { previous: Some(uptime), counted_until: uptime.until, ..Interruption::default() };
            *self = Self::Interrupted(begun);
        }
        match self {
            Self::Interrupted(it) => Some(it),
            Self::Off | Self::Served(_) => None,
        }
    }
}

impl Interruption {
    fn downtime(&self, end: Instant, precision: Duration) -> Downtime {
        // This member may have gone on counting because the news of the recovery was late.
        let counted_after_end = self.counted_until.since(end);
        let at_least = (self.known + self.presumed).saturating_sub(counted_after_end);
        let Some(previous) = self.previous else {
            return Downtime::Unknown { at_least, at_most: None };
        };
        let at_most = end.since(previous.until);
        let (gap, share) = (at_most.saturating_sub(at_least), at_most / PRECISION_PARTS);
        let is_observed = gap <= precision.max(share) && gap.min(self.unseen) <= UNSEEN_MAX.max(share);
        match (is_observed, self.is_detected_late) {
            (true, false) => Downtime::Measured(at_most),
            (true, true) => Downtime::SinceDetection(at_most),
            (false, false) => Downtime::Unknown { at_least, at_most: Some(at_most) },
            (false, true) => Downtime::Unknown { at_least, at_most: None },
        }
    }
}

#[cfg(test)]
mod tests;
