//! What the shell reports of the other one of two machines (docs/internals/safety.md, rule 12).

use std::collections::BTreeSet;

use super::Core;
use crate::{
    ids::{Nanos, VoterId},
    pair::{self, Attempt, FrontProbe, LoneStart, PairSettings, VouchRefused},
    voters,
};

/// How a machine of two stands with the other, for its status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairStatus {
    /// The other.
    pub other: VoterId,
    /// Who is alone by the log, and whether the other left by itself.
    pub alone: Option<(VoterId, bool)>,
    /// Since when the other is missed.
    pub missed_since: Option<Nanos>,
    /// What is being done about it.
    pub attempt: Attempt,
    /// Why the last fence failed.
    pub failed: Option<String>,
    /// Whether this machine may fence: it was a part of the pair since its boot.
    pub may_fence: bool,
    /// Whether this node may fence before its regular turn.
    pub may_fence_early: bool,
    /// When the next fence begins, if one is planned.
    pub fence_at: Option<Nanos>,
    /// Whether maintenance mode prevents automatic fencing.
    pub maintenance: bool,
    /// The latest probe of the client network.
    pub front: Option<FrontProbe>,
    /// Whether and why a node that starts alone still waits.
    pub lone_start: LoneStart,
}

impl Core {
    /// raft's members make this machine one of another pair than it was started in, or of none.
    pub fn on_partner(&mut self, pair: Option<PairSettings>) {
        self.settings.pair = pair;
        self.pairing.forget();
    }

    /// The device has answered a [`crate::pair::PairCommand::Fence`]: the other's power is off, verified, or why not.
    pub fn on_power_off(&mut self, now: Nanos, number: u64, outcome: Result<(), String>) {
        self.wake = Some(now);
        self.pairing.power_off(now, number, outcome);
    }

    /// The result of a [`crate::pair::PairCommand::ProbeFront`].
    pub fn on_front_probe(&mut self, now: Nanos, number: u64, probe: FrontProbe) {
        self.wake = Some(now);
        self.pairing.front_probed(now, number, probe);
    }

    /// The result of a [`crate::pair::PairCommand::QueryPower`]. A failed query counts as "not off".
    pub fn on_power_state(&mut self, now: Nanos, number: u64, off: bool) {
        self.wake = Some(now);
        self.pairing.power_queried(now, number, off);
    }

    /// The seat could not be taken.
    pub fn on_seat_refused(&mut self, now: Nanos, number: u64, why: String) {
        self.wake = Some(now);
        self.pairing.seat_refused(now, number, why);
    }

    /// An operator vouches for it that the other machine has no power, nor will have before this one goes on alone. `forced`: what the other may
    /// have written alone is given up.
    ///
    /// # Errors
    /// Why this machine does not go on alone for it.
    pub fn on_power_vouched(&mut self, now: Nanos, forced: bool) -> Result<(), VouchRefused> {
        self.wake = Some(now);
        let Self { settings, state, view, reports, detector, pairing, .. } = self;
        pairing.vouched(&super::Situation { now, settings, state, view, reports, detector }, forced)
    }

    /// Who shall vote in raft, and whether the third seat of a pair still does.
    pub fn raft_members(&self) -> (BTreeSet<VoterId>, bool) {
        voters::raft_members(&self.situation(self.now))
    }

    /// How this machine stands with the other one; `None` in clusters of three and more.
    pub fn pair_status(&self) -> Option<PairStatus> {
        let pair = self.situation(self.now).pair()?;
        Some(PairStatus {
            other: pair.other,
            alone: self.state.alone.map(|alone| (alone.node, alone.left)),
            missed_since: self.pairing.missed_since(),
            attempt: self.pairing.attempt(),
            failed: self.pairing.failed().map(str::to_owned),
            may_fence: self.view.seat.may_fence,
            fence_at: self.pairing.fence_at(),
            may_fence_early: self.pairing.may_be_early(),
            maintenance: pair::in_maintenance(&self.situation(self.now), pair.other),
            front: self.pairing.front(),
            lone_start: self.pairing.lone_start(),
        })
    }
}
