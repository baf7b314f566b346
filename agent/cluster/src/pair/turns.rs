//! When a node of a pair fences the other (docs/how-to/two-node-cluster.md).
//!
//! A fence device carries out a request even if its sender has lost power meanwhile. Two living
//! nodes must therefore never fence within one `fence_delay` of each other, or both end up off.
//! They cannot communicate, so each derives its turn from its role and from what it observes.
//! Safety does not depend on the turns.

use std::time::Duration;

use super::{ClientProbe, ClientSide, LocalStatus, PairSettings, observations::Observations};
use crate::{ids::VoterId, step::context::Context, time::Instant};

/// What a node knows when it decides how long to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// Whether this node owns more groups than the other, or as many and has the lower id.
    pub primary: bool,
    /// Whether the secondary node announced, before the fault, that it may fence early.
    pub secondary_may_be_early: bool,
    /// The latest probe of the client network.
    pub client_probe: Option<ClientProbe>,
    /// When another machine last answered for a VIP.
    pub answered_at: Option<Instant>,
    /// Whether the fence devices report the other node as off.
    pub other_is_off: bool,
    /// Whether the other node's heartbeats arrive although its agent is hung.
    pub other_is_hung: bool,
    /// Whether everything in the log is applied, so that the roles are certain.
    pub settled: bool,
    /// Whether writes to a replicated disk are blocked until the fence.
    pub frozen: bool,
}

impl Evidence {
    pub fn of(ctx: &Context<'_>, other: VoterId, local: LocalStatus, observations: &Observations) -> Self {
        let mine = ctx.state.owned(ctx.me());
        let theirs = ctx.state.owned(other);
        let primary = mine > theirs || (mine == theirs && ctx.me() < other);
        let other_is_never_early = ctx.reports.get(&other).is_some_and(|report| report.never_fences_early);
        Self {
            primary,
            secondary_may_be_early: if primary { !other_is_never_early } else { observations.expects_proof() },
            client_probe: observations.client_probe,
            answered_at: observations.answered_at,
            other_is_off: observations.other_is_off,
            other_is_hung: ctx.is_hung(other),
            settled: ctx.view.raft.log_index <= ctx.state.applied,
            frozen: local.is_frozen,
        }
    }
}

/// Returns when this node fences, or `None` if it must not.
pub(super) fn begins_at(pair: PairSettings, hold: Duration, lost_at: Instant, evidence: Evidence) -> Option<Instant> {
    let turn = lost_at + delay(pair, hold, evidence)?;
    match evidence.answered_at {
        // An owner that has responded since the backplane failed may merely be stalled now.
        Some(answered_at) if !evidence.primary && !evidence.other_is_hung => Some(turn.max(answered_at + pair.early())),
        _ => Some(turn),
    }
}

/// Returns how long after the last heartbeat this node fences, or `None` if it must not. `hold` is
/// the time that it takes to notice the loss.
fn delay(pair: PairSettings, hold: Duration, evidence: Evidence) -> Option<Duration> {
    let turn = |number: u32| pair.first_turn().max(hold).saturating_add(pair.turn_length().saturating_mul(number));
    if evidence.other_is_hung {
        // A hung agent does not fence, so there is no race.
        return Some(turn(0));
    }
    let Some(ClientProbe { vip_answered, client_side }) = evidence.client_probe else { return Some(turn(3)) };
    if vip_answered == Some(true) && (!evidence.primary || evidence.other_is_off) {
        // The other node serves its clients, whatever a fence device reports.
        return None;
    }
    if evidence.other_is_off {
        return Some(Duration::ZERO);
    }
    let connected = matches!(client_side, ClientSide::Proven | ClientSide::Traffic);
    let owner_failed = client_side == ClientSide::Proven && vip_answered == Some(false);
    let delay = if evidence.primary {
        // The primary node leaves the first turn to a secondary one that may be early.
        if evidence.secondary_may_be_early {
            if connected { turn(1) } else { turn(3) }
        } else if !connected {
            turn(2)
        } else if evidence.frozen {
            pair.early()
        } else {
            turn(0)
        }
    } else if !evidence.secondary_may_be_early {
        turn(1)
    } else if owner_failed && evidence.settled {
        pair.early()
    } else if client_side == ClientSide::Proven {
        turn(1)
    } else {
        turn(2)
    };
    Some(delay)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MILLISECOND;

    const HOLD: Duration = Duration::from_millis(65);
    const PAIR: PairSettings = PairSettings {
        other: VoterId(2),
        early_ns: 1_250 * MILLISECOND,
        first_turn_ns: 2_000 * MILLISECOND,
        fence_ns: 12_000 * MILLISECOND,
        network: None,
    };
    const SIDES: [ClientSide; 4] =
        [ClientSide::Proven, ClientSide::Unreachable, ClientSide::Traffic, ClientSide::Quiet];

    fn evidence(primary: bool, early: bool, client_side: ClientSide, vip_answered: Option<bool>) -> Evidence {
        Evidence {
            primary,
            secondary_may_be_early: early,
            client_probe: Some(ClientProbe { vip_answered, client_side }),
            answered_at: None,
            other_is_off: false,
            other_is_hung: false,
            settled: true,
            frozen: false,
        }
    }

    #[test]
    fn two_living_nodes_are_always_ten_seconds_apart() {
        for (early, frozen, answered) in (0..8).map(|n| (n & 1 != 0, n & 2 != 0, n & 4 != 0)) {
            for (own, other) in SIDES.into_iter().flat_map(|own| SIDES.map(|other| (own, other))) {
                let primary = delay(PAIR, HOLD, Evidence { frozen, ..evidence(true, early, own, None) }).unwrap();
                let secondary = delay(PAIR, HOLD, evidence(false, early, other, Some(answered)));
                assert!(
                    secondary.is_none_or(|at| at.abs_diff(primary) > Duration::from_secs(11)),
                    "{early} {own:?} {other:?}"
                );
            }
        }
    }

    #[test]
    fn a_node_that_reaches_the_clients_replaces_a_dead_one_within_fifteen_seconds() {
        for (primary, early, settled) in (0..8).map(|n| (n & 1 != 0, n & 2 != 0, n & 4 != 0)) {
            let side = if early { ClientSide::Proven } else { ClientSide::Traffic };
            for answered in [None, Some(false)] {
                let evidence = Evidence { settled, ..evidence(primary, early, side, answered) };
                assert!(delay(PAIR, HOLD, evidence).is_some_and(|at| at < Duration::from_secs(15)), "{evidence:?}");
                assert_eq!(delay(PAIR, HOLD, Evidence { other_is_off: true, ..evidence }), Some(Duration::ZERO));
            }
        }
    }

    #[test]
    fn a_standby_fences_early_only_with_proof() {
        for side in SIDES {
            let at = delay(PAIR, HOLD, evidence(false, true, side, Some(false)));
            assert_eq!(at == Some(PAIR.early()), side == ClientSide::Proven, "{side:?}");
        }
        let serving = evidence(false, true, ClientSide::Proven, Some(true));
        assert_eq!(delay(PAIR, HOLD, Evidence { other_is_off: true, ..serving }), None, "the device is wrong");
    }
}
