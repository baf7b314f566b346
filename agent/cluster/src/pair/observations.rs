//! What a node of a pair can find out without the backplane: who answers on the client network,
//! and whether the other node has power.

use std::time::Duration;

use super::{PairCommand, PairSettings};
use crate::{command::Command, step::output::StepOutput, time::Instant};

/// The number of consecutive failed probes after which a node no longer expects to prove its
/// position. One is not enough: it may have run into the very fault that breaks the backplane.
const FAILED_PROBES: u8 = 2;

/// Whether this node is on the clients' side of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientSide {
    /// A probe target or the gateway responded.
    Proven,
    /// There are probe targets, and none responded.
    Unreachable,
    /// There are no probe targets, but frames arrive. They may come from a neighbor that is cut off
    /// too.
    Traffic,
    /// There are no probe targets, and nothing arrives.
    Quiet,
}

/// The result of one probe of the client network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientProbe {
    /// Whether another machine answers for a VIP. `None` if there was no VIP to probe.
    pub vip_answered: Option<bool>,
    /// Whether this node reaches the clients' side.
    pub client_side: ClientSide,
}

impl ClientProbe {
    pub(super) fn found_vip(self) -> bool {
        self.vip_answered == Some(true)
    }

    pub(super) fn reached_target(self) -> bool {
        self.client_side == ClientSide::Proven
    }
}

/// A repeated query, of which at most one is in progress.
#[derive(Clone, Debug, Default)]
struct Query {
    /// Identifies the query in progress. A reply with another number is outdated.
    number: u64,
    state: QueryState,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum QueryState {
    #[default]
    Due,
    Running,
    Finished {
        at: Instant,
    },
}

impl Query {
    fn repeat(&mut self, pause: Duration, command: fn(u64) -> PairCommand, out: &mut StepOutput<'_>) {
        let now = Instant::from_nanos(out.now);
        match self.state {
            QueryState::Running => {}
            QueryState::Finished { at } if now < at + pause => out.wake_at((at + pause).as_nanos()),
            QueryState::Finished { .. } | QueryState::Due => {
                self.number += 1;
                self.state = QueryState::Running;
                out.push(Command::Pair(command(self.number)));
            }
        }
    }

    /// Returns whether the reply belongs to the query in progress.
    fn finish(&mut self, now: Instant, number: u64) -> bool {
        let is_expected = self.state == QueryState::Running && number == self.number;
        if is_expected {
            self.state = QueryState::Finished { at: now };
        }
        is_expected
    }

    fn cancel(&mut self) {
        self.state = QueryState::Due;
    }
}

/// The latest observations, all made since contact with the other node was last lost or regained.
#[derive(Clone, Debug, Default)]
pub(super) struct Observations {
    probe_query: Query,
    power_query: Query,
    in_contact: bool,
    /// The latest probe of the client network.
    pub client_probe: Option<ClientProbe>,
    /// Whether the fence devices report the other node as off.
    pub other_is_off: bool,
    /// When another machine last answered for a VIP, as far as the probes show.
    pub answered_at: Option<Instant>,
    /// How many more probes may fail before [`Self::expects_proof`] becomes false.
    confidence: u8,
}

impl Observations {
    /// Discards the observations when contact is lost or regained.
    pub fn set_contact(&mut self, in_contact: bool) {
        if self.in_contact != in_contact {
            self.in_contact = in_contact;
            self.discard();
        }
    }

    /// Discards the observations and the queries in progress.
    pub fn discard(&mut self) {
        self.client_probe = None;
        self.other_is_off = false;
        self.answered_at = None;
        self.probe_query.cancel();
        self.power_query.cancel();
    }

    /// Whether probes have worked while both nodes were healthy: a target responded, and so did the
    /// owner's VIP. Only then does a silent VIP mean that the owner has failed. The value does not
    /// change without contact, so both nodes use the same one.
    pub const fn expects_proof(&self) -> bool {
        self.confidence > 0
    }

    /// Probes the client network: continuously without contact, and rarely otherwise.
    pub fn probe_client_network(&mut self, pair: PairSettings, out: &mut StepOutput<'_>) {
        let has_targets =
            |probe: ClientProbe| matches!(probe.client_side, ClientSide::Proven | ClientSide::Unreachable);
        let pause = if !self.in_contact {
            pair.early() / 8
        } else if self.confidence == 0 && self.client_probe.is_some_and(has_targets) {
            pair.early()
        } else {
            pair.turn_length() / 2
        };
        self.probe_query.repeat(pause, PairCommand::ProbeClientNetwork, out);
    }

    /// Queries the other node's power state.
    pub fn query_power(&mut self, pair: PairSettings, out: &mut StepOutput<'_>) {
        self.power_query.repeat(pair.turn_length() / 4, PairCommand::QueryPower, out);
    }

    /// Records the result of a [`PairCommand::ProbeClientNetwork`].
    pub fn on_client_probe(&mut self, now: Instant, number: u64, probe: ClientProbe) {
        if !self.probe_query.finish(now, number) {
            return;
        }
        self.client_probe = Some(probe);
        if probe.found_vip() {
            self.answered_at = Some(now);
        }
        if self.in_contact {
            let works = probe.reached_target() && probe.found_vip();
            self.confidence = if works { FAILED_PROBES } else { self.confidence.saturating_sub(1) };
        }
    }

    /// Records the result of a [`PairCommand::QueryPower`].
    pub fn on_power_state(&mut self, now: Instant, number: u64, off: bool) {
        if self.power_query.finish(now, number) {
            self.other_is_off = off;
        }
    }
}
