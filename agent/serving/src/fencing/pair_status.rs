//! Describes the state of two-node fencing to operators.

use crate::node::Snapshot;
use baton_api::status::{PairBlocker, PairStatus, VipAnswer};
use baton_cluster::{
    pair::{self, ConfirmationRefused, FenceAttempt, LoneStart},
    time::{Instant, nanos},
};
use baton_config::Announce;
use baton_netlink::link::Mac;

/// Returns the pair's part of the status, if this is a two-node cluster.
pub fn report(snapshot: &Snapshot) -> Option<PairStatus> {
    let pair = snapshot.core.pair_status()?;
    let now = Instant::from_nanos(snapshot.now());
    let network = pair.network.unwrap_or_default();
    Some(PairStatus {
        blocked_by: blocker(snapshot, &pair),
        may_fence_early: pair.may_fence_early,
        network_tie_breaker: pair.network.is_some(),
        lacks_target: network.lacks_target,
        peer_serves: network.partner_serves,
        answered_by: network
            .blocking_answer
            .map(|answer| VipAnswer { address: answer.address, mac: answer.mac.map(|mac| Mac(mac).to_string()) }),
        beacons_arrive: network.beacons_arrive,
        beacons_lost: network.are_beacons_lost
            && snapshot
                .config()
                .shared
                .groups
                .values()
                .any(|group| group.announce == Announce::Arp && !group.vips.is_empty()),
        has_waived: network.has_waived,
        peer_is_off: network.is_partner_off,
        takeover_ns: pair.network.map(|network| nanos(network.takeover_time)),
        split_ago_ns: pair.split_at.map(|at| nanos(now.since(at))),
        diverged_ago_ns: pair.diverged_at.map(|at| nanos(now.since(at))),
        fence_in_ns: pair.fence_at.map(|at| nanos(at.since(now))),
        other: snapshot.name(pair.other),
        alone: pair.alone.map(|(node, _)| snapshot.name(node)),
        left: pair.alone.is_some_and(|(_, left)| left),
        unreachable_ns: pair.contact_lost_at.map(|at| nanos(now.since(at))),
        fencing: pair.attempt != FenceAttempt::None,
        failed: pair.failed,
        may_fence: pair.may_fence,
    })
}

/// Returns why this node waits indefinitely, if it does.
fn blocker(snapshot: &Snapshot, pair: &pair::PairStatus) -> Option<PairBlocker> {
    let vip_answers = pair.client_probe.is_some_and(|probe| probe.vip_answered == Some(true));
    match pair.lone_start {
        LoneStart::Contested if vip_answers => return Some(PairBlocker::VipAnswered),
        LoneStart::Contested => return Some(PairBlocker::VipWasAnswered),
        LoneStart::CutOff => return Some(PairBlocker::CutOff),
        LoneStart::Clear | LoneStart::Probing => {}
    }
    let is_waiting = pair.contact_lost_at.is_some() && pair.fence_at.is_none() && pair.attempt == FenceAttempt::None;
    let is_alone = pair.alone.is_some_and(|(node, _)| node == snapshot.me());
    let has_lapsed = pair.network.is_some() && !snapshot.holds_lease();
    if !is_waiting || (is_alone && !has_lapsed) {
        return None;
    }
    match pair.network {
        Some(network) if network.partner_serves || network.blocking_answer.is_some() => Some(PairBlocker::VipAnswered),
        Some(network) if network.has_waived || (network.lacks_target && !network.is_partner_off) => {
            Some(PairBlocker::CutOff)
        }
        None if vip_answers => Some(PairBlocker::VipAnswered),
        None if pair.maintenance && pair.may_fence => Some(PairBlocker::Maintenance),
        _ => None,
    }
}

/// Explains why the confirmation that node `name` is off was not accepted.
pub fn describe_refusal(refused: ConfirmationRefused, name: &str) -> String {
    match refused {
        ConfirmationRefused::Alive => {
            format!("{name} is still sending heartbeats; to move its groups, run `baton standby {name}`")
        }
        ConfirmationRefused::Serving => format!(
            "another machine answers for a VIP, so {name} may be running; power it off with \
             `baton fence off {name} --force`, and confirm again"
        ),
        ConfirmationRefused::SendsBeacons => format!(
            "{name} is still serving, and says so on the client network; let its heartbeats pass again, or stop it"
        ),
        ConfirmationRefused::Alone => "this node is already running alone".to_owned(),
        ConfirmationRefused::Behind => format!(
            "{name} may have continued alone and have newer state: start {name}. If it is lost, discard that \
             state with `baton fence confirm {name} --forget`, and keep it off until the backplane works"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{A, B, Fixture, SECOND, cluster, pair};
    use baton_cluster::{
        entry::{AdminFlag, Entry, Scope},
        pair::{ClientProbe, ClientSide},
    };

    const ANSWERED: ClientProbe = ClientProbe { vip_answered: Some(true), client_side: ClientSide::Proven };

    fn status(node: &mut Fixture) -> PairStatus {
        report(&node.snapshot()).unwrap()
    }

    /// Returns a node that ran alone, and starts again without contact to the other one.
    fn lone_start(probe: ClientProbe) -> Fixture {
        let mut node = Fixture::unstarted(&pair());
        (node.view.tie_breaker.alone, node.client_probe) = (Some(A), Some(probe));
        node.disconnect(B);
        node
    }

    #[test]
    fn three_members_have_no_pair_status() {
        assert!(report(&Fixture::new(&cluster()).snapshot()).is_none());
    }

    #[test]
    fn the_status_follows_a_fence_from_the_countdown_to_its_failure() {
        let mut node = Fixture::new(&pair());
        let healthy = status(&mut node);
        assert_eq!((healthy.other.as_str(), healthy.may_fence), ("b", true));
        assert_eq!((healthy.unreachable_ns, healthy.fence_in_ns, healthy.blocked_by), (None, None, None));

        node.disconnect(B);
        let waiting = status(&mut node);
        assert_eq!((waiting.fencing, waiting.blocked_by), (false, None));
        let countdown = waiting.fence_in_ns.unwrap();
        node.pass(countdown);
        let fencing = status(&mut node);
        assert!(fencing.fencing);
        assert_eq!(fencing.unreachable_ns, Some(waiting.unreachable_ns.unwrap() + countdown));

        node.core.on_power_off(node.now, 1, Err("timed out".to_owned()));
        let failed = status(&mut node);
        assert_eq!(
            (failed.fencing, failed.failed.as_deref(), failed.fence_in_ns),
            (false, Some("timed out"), Some(SECOND))
        );
    }

    #[test]
    fn maintenance_is_a_blocker_only_while_the_other_node_is_unreachable() {
        let mut node = Fixture::new(&pair());
        node.apply(Entry::AdminFlag { what: AdminFlag::Maintenance(Scope::Cluster), on: true });
        assert_eq!(status(&mut node).blocked_by, None);
        node.disconnect(B);
        assert_eq!(status(&mut node).blocked_by, Some(PairBlocker::Maintenance));
    }

    #[test]
    fn an_unreachable_owner_that_still_answers_for_its_vip_blocks_the_fence() {
        let mut node = Fixture::new(&pair());
        node.client_probe = Some(ANSWERED);
        node.hand_over(B);
        assert_eq!(status(&mut node).blocked_by, None);
        node.disconnect(B);
        assert_eq!(status(&mut node).blocked_by, Some(PairBlocker::VipAnswered));
    }

    #[test]
    fn a_lone_start_stays_blocked_after_another_machine_has_answered_for_a_vip() {
        let mut node = lone_start(ANSWERED);
        assert_eq!(status(&mut node).blocked_by, Some(PairBlocker::VipAnswered));
        node.client_probe = Some(ClientProbe { vip_answered: Some(false), ..ANSWERED });
        node.pass(SECOND);
        assert_eq!(status(&mut node).blocked_by, Some(PairBlocker::VipWasAnswered));
    }

    #[test]
    fn a_lone_start_without_the_client_network_is_blocked() {
        let mut node = lone_start(ClientProbe { vip_answered: Some(false), client_side: ClientSide::Unreachable });
        assert_eq!(status(&mut node).blocked_by, Some(PairBlocker::CutOff));
    }
}
