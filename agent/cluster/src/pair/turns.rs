//! When a node of a pair fences the other (docs/how-to/two-node-cluster.md).
//!
//! A fence device carries out a request even if its sender has lost power meanwhile. Two living
//! nodes must therefore never fence within one `fence_delay` of each other, or both end up off.
//! They cannot communicate, so each derives its turn from its role and from what it observes.
//! Safety does not depend on the turns.

use super::{ClientProbe, ClientSide, PairSettings};
use crate::ids::Nanos;

/// What a node knows when it decides how long to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    /// Whether this node owns more groups than the other, or as many and has the lower id.
    pub primary: bool,
    /// Whether the secondary node announced, before the fault, that it may fence early.
    pub secondary_may_be_early: bool,
    /// The latest probe of the client network.
    pub client_probe: Option<ClientProbe>,
    /// Whether the fence devices report the other node as off.
    pub other_is_off: bool,
    /// Whether the other node's heartbeats arrive although its agent is hung.
    pub other_is_hung: bool,
    /// Whether everything in the log is applied, so that the roles are certain.
    pub settled: bool,
    /// Whether writes to a replicated disk are blocked until the fence.
    pub frozen: bool,
}

/// Returns how long after the last heartbeat this node fences, or `None` if it must not. `hold` is
/// the time that it takes to notice the loss.
pub(super) fn delay(pair: PairSettings, hold: Nanos, evidence: Evidence) -> Option<Nanos> {
    let turn = |number: u64| pair.first_turn_ns.max(hold).saturating_add(pair.fence_ns.saturating_mul(number));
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
        return Some(0);
    }
    let connected = matches!(client_side, ClientSide::Proven | ClientSide::Traffic);
    let owner_failed = client_side == ClientSide::Proven && vip_answered == Some(false);
    Some(match (evidence.primary, evidence.secondary_may_be_early) {
        (true, false) if connected && evidence.frozen => pair.early_ns,
        (true, false) if connected => turn(0),
        (false, false) => turn(1),
        (true, false) => turn(2),

        (false, true) if owner_failed && evidence.settled => pair.early_ns,
        (false, true) if client_side == ClientSide::Proven => turn(1),
        (true, true) if connected => turn(1),
        (false, true) => turn(2),
        (true, true) => turn(3),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::VoterId;

    const PAIR: PairSettings = PairSettings {
        other: VoterId(2),
        early_ns: 1_250,
        first_turn_ns: 2_000,
        fence_ns: 12_000,
        uses_network: false,
    };
    const SIDES: [ClientSide; 4] =
        [ClientSide::Proven, ClientSide::Unreachable, ClientSide::Traffic, ClientSide::Quiet];

    fn evidence(primary: bool, early: bool, client_side: ClientSide, vip_answered: Option<bool>) -> Evidence {
        Evidence {
            primary,
            secondary_may_be_early: early,
            client_probe: Some(ClientProbe { vip_answered, client_side }),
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
                let primary = delay(PAIR, 65, Evidence { frozen, ..evidence(true, early, own, None) }).unwrap();
                let secondary = delay(PAIR, 65, evidence(false, early, other, Some(answered)));
                assert!(secondary.is_none_or(|at| at.abs_diff(primary) > 11_000), "{early} {own:?} {other:?}");
            }
        }
    }

    #[test]
    fn a_node_that_reaches_the_clients_replaces_a_dead_one_within_fifteen_seconds() {
        for (primary, early, settled) in (0..8).map(|n| (n & 1 != 0, n & 2 != 0, n & 4 != 0)) {
            let side = if early { ClientSide::Proven } else { ClientSide::Traffic };
            for answered in [None, Some(false)] {
                let evidence = Evidence { settled, ..evidence(primary, early, side, answered) };
                assert!(delay(PAIR, 65, evidence).is_some_and(|at| at < 15_000), "{evidence:?}");
                assert_eq!(delay(PAIR, 65, Evidence { other_is_off: true, ..evidence }), Some(0));
            }
        }
    }

    #[test]
    fn a_standby_fences_early_only_with_proof() {
        for side in SIDES {
            let at = delay(PAIR, 65, evidence(false, true, side, Some(false)));
            assert_eq!(at == Some(PAIR.early_ns), side == ClientSide::Proven, "{side:?}");
        }
        let serving = evidence(false, true, ClientSide::Proven, Some(true));
        assert_eq!(delay(PAIR, 65, Evidence { other_is_off: true, ..serving }), None, "the device is wrong");
    }
}
