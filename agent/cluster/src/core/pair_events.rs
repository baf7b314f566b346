//! The events that concern the other node of a pair.

use std::sync::Arc;

use super::Core;
use crate::{
    ids::Nanos,
    pair::{ClientProbe, ConfirmationRefused, NetworkEvent, PairSettings},
    step::context::Context,
    time::Instant,
};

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
        self.two_node.on_power_off(Instant::from_nanos(now), number, outcome);
    }

    /// Handles the result of a [`crate::pair::PairCommand::ProbeClientNetwork`].
    pub fn on_client_probe(&mut self, now: Nanos, number: u64, probe: ClientProbe) {
        self.wake = Some(now);
        self.two_node.on_client_probe(Instant::from_nanos(now), number, probe);
    }

    /// Handles the result of a [`crate::pair::PairCommand::QueryPower`]. A failed query counts as
    /// "not off".
    pub fn on_power_state(&mut self, now: Nanos, number: u64, off: bool) {
        self.wake = Some(now);
        self.two_node.on_power_state(Instant::from_nanos(now), number, off);
    }

    /// Handles the failure of a [`crate::pair::PairCommand::TakeTieBreaker`].
    pub fn on_tie_breaker_refused(&mut self, now: Nanos, number: u64, why: String) {
        self.wake = Some(now);
        self.two_node.on_tie_breaker_refused(Instant::from_nanos(now), number, why);
    }

    /// Handles an operator's confirmation that the other node is off, and will stay off until this
    /// node continues alone. With `forced`, anything that the other node may have written while it
    /// was alone is discarded.
    ///
    /// # Errors
    /// Returns the reason if the confirmation does not allow this node to continue alone.
    pub fn on_power_off_confirmed(&mut self, now: Nanos, forced: bool) -> Result<(), ConfirmationRefused> {
        self.wake = Some(now);
        let Self { settings, state, view, reports, detector, two_node, .. } = self;
        two_node.on_power_off_confirmed(&Context { now, settings, state, view, reports, detector }, forced)
    }

    /// Handles what has arrived on a client network, if that is the tie-breaker.
    pub fn on_network_event(&mut self, now: Nanos, event: NetworkEvent) {
        self.wake = Some(now);
        self.two_node.on_network_event(event);
    }
}
