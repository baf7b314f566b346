//! The driver's reports about the other node of a two-node cluster (docs/internals/safety.md, rule
//! 12).

use std::{collections::BTreeSet, sync::Arc};

use super::Core;
use crate::{
    ids::{Nanos, VoterId},
    pair::{self, ClientProbe, ConfirmationRefused, FenceAttempt, LoneStart, PairSettings},
    voters,
};

/// The status of one node of a two-node cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairStatus {
    pub other: VoterId,
    /// The node that is alone according to the log, and whether the other node left with a clean
    /// shutdown.
    pub alone: Option<(VoterId, bool)>,
    /// When contact with the other node was lost.
    pub contact_lost_at: Option<Nanos>,
    pub attempt: FenceAttempt,
    pub failed: Option<String>,
    /// Whether this node has the permission to fence, which means that it has been part of the pair
    /// since it booted.
    pub may_fence: bool,
    /// Whether this node may fence before its regular turn.
    pub may_fence_early: bool,
    /// When the next fence begins, if one is planned.
    pub fence_at: Option<Nanos>,
    /// Whether maintenance mode prevents automatic fencing.
    pub maintenance: bool,
    /// The latest probe of the client network.
    pub client_probe: Option<ClientProbe>,
    /// Whether and why a node that starts alone still waits.
    pub lone_start: LoneStart,
}

impl Core {
    /// Handles a change of the Raft membership that makes this machine part of another pair, or of
    /// none.
    pub fn on_pair_changed(&mut self, pair: Option<PairSettings>) {
        Arc::make_mut(&mut self.settings).pair = pair;
        self.two_node.reset();
    }

    /// Handles the result of a [`crate::pair::PairCommand::Fence`]. `Ok` means that the device has
    /// verified that the other node is off.
    pub fn on_power_off(&mut self, now: Nanos, number: u64, outcome: Result<(), String>) {
        self.wake = Some(now);
        self.two_node.on_power_off(now, number, outcome);
    }

    /// Handles the result of a [`crate::pair::PairCommand::ProbeClientNetwork`].
    pub fn on_client_probe(&mut self, now: Nanos, number: u64, probe: ClientProbe) {
        self.wake = Some(now);
        self.two_node.on_client_probe(now, number, probe);
    }

    /// Handles the result of a [`crate::pair::PairCommand::QueryPower`]. A failed query counts as
    /// "not off".
    pub fn on_power_state(&mut self, now: Nanos, number: u64, off: bool) {
        self.wake = Some(now);
        self.two_node.on_power_state(now, number, off);
    }

    /// Handles the failure of a [`crate::pair::PairCommand::TakeTieBreaker`].
    pub fn on_tie_breaker_refused(&mut self, now: Nanos, number: u64, why: String) {
        self.wake = Some(now);
        self.two_node.on_tie_breaker_refused(now, number, why);
    }

    /// Handles an operator's confirmation that the other node is off, and will stay off until this
    /// node continues alone. With `forced`, anything that the other node may have written while it
    /// was alone is discarded.
    ///
    /// # Errors
    /// Returns the reason if the confirmation does not allow this node to continue alone.
    pub fn on_power_off_confirmed(&mut self, now: Nanos, forced: bool) -> Result<(), ConfirmationRefused> {
        self.wake = Some(now);
        let Self { settings, state, view, reports, detector, two_node: pairing, .. } = self;
        pairing.on_power_off_confirmed(&super::Context { now, settings, state, view, reports, detector }, forced)
    }

    /// Returns the machines that should vote in Raft, and whether the tie-breaker of a pair should
    /// vote too.
    pub fn raft_members(&self) -> (BTreeSet<VoterId>, bool) {
        voters::raft_members(&self.context(self.now))
    }

    /// Returns the status of the pair, or `None` in clusters of three or more members.
    pub fn pair_status(&self) -> Option<PairStatus> {
        let pair = self.context(self.now).pair()?;
        Some(PairStatus {
            other: pair.other,
            alone: self.state.alone.map(|alone| (alone.node, alone.left)),
            contact_lost_at: self.two_node.contact_lost_at(),
            attempt: self.two_node.attempt(),
            failed: self.two_node.failed().map(str::to_owned),
            may_fence: self.view.tie_breaker.may_fence,
            fence_at: self.two_node.fence_at(),
            may_fence_early: self.two_node.may_fence_early(),
            maintenance: pair::in_maintenance(&self.context(self.now), pair.other),
            client_probe: self.two_node.client_probe(),
            lone_start: self.two_node.lone_start(),
        })
    }
}
