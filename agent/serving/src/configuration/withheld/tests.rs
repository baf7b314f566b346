use super::*;
use crate::components::testing::{A, B, C, Fixture, VIP, cluster, three_nodes, web};
use baton_cluster::entry::Entry;

const MOVED: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 11));
const NEW: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 12));
const NOT_REMOVED: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 13));

/// Returns a node that is the first to have a new configuration, and withholds one VIP of each kind.
fn reloaded(text: &str) -> Fixture {
    let mut node = Fixture::new(text);
    node.reload(&format!("{text}[[group.vip]]\naddress = \"{MOVED}/24\"\n[[group.vip]]\naddress = \"{NEW}/24\"\n"));
    node.active.withheld =
        Withheld { moved: [MOVED].into(), new: [NEW].into(), not_removed: [NOT_REMOVED].into(), ..Withheld::default() };
    node
}

fn copy_config_to(node: &mut Fixture, member: VoterId) {
    node.datapath.peers.get_mut(&member).unwrap().digest = node.datapath.digest;
}

fn everything_released() -> Option<Release> {
    Some(Release { withheld: Withheld { not_removed: [NOT_REMOVED].into(), ..Withheld::default() }, all_agree: true })
}

fn only_new_released() -> Option<Release> {
    let withheld = Withheld { moved: [MOVED].into(), not_removed: [NOT_REMOVED].into(), ..Withheld::default() };
    Some(Release { withheld, all_agree: false })
}

#[test]
fn vips_wait_until_every_node_has_the_configuration() {
    let mut node = reloaded(&three_nodes());
    for member in [B, C] {
        assert_eq!(evaluate(&node.snapshot()), None);
        copy_config_to(&mut node, member);
    }
    assert_eq!(evaluate(&node.snapshot()), everything_released());
}

#[test]
fn vips_do_not_wait_for_an_arbiter() {
    let mut node = reloaded(&cluster());
    copy_config_to(&mut node, B);
    assert_eq!(evaluate(&node.snapshot()), everything_released());
}

#[test]
fn nothing_is_released_before_the_log_names_the_nodes() {
    let mut node = Fixture::unstarted(&cluster());
    node.active.withheld.moved.insert(MOVED);
    assert_eq!(evaluate(&node.snapshot()), None);
}

#[test]
fn an_unreachable_node_that_serves_nothing_blocks_a_moved_vip_but_not_a_new_one() {
    let mut node = reloaded(&cluster());
    node.disconnect(B);
    assert_eq!(evaluate(&node.snapshot()), only_new_released());
    node.active.withheld.new.clear();
    assert_eq!(evaluate(&node.snapshot()), None, "the release is reported once");
}

#[test]
fn a_reachable_node_blocks_a_new_vip_even_if_another_one_is_unreachable() {
    let mut node = reloaded(&three_nodes());
    node.disconnect(B);
    assert_eq!(evaluate(&node.snapshot()), None);
    copy_config_to(&mut node, C);
    assert_eq!(evaluate(&node.snapshot()), only_new_released());
}

#[test]
fn an_unreachable_node_blocks_a_new_vip_while_it_receives_owns_or_drains_a_group() {
    let mut node = reloaded(&cluster());
    node.disconnect(B);
    let movement = node.prepare_move(B);
    assert_eq!(evaluate(&node.snapshot()), None, "target of a move");
    node.complete_move(movement, false);
    assert_eq!(evaluate(&node.snapshot()), None, "owner");
    let movement = node.prepare_move(A);
    node.complete_move(movement, true);
    assert_eq!(evaluate(&node.snapshot()), None, "draining");
    node.apply(Entry::Drained { group: web(), epoch: 3, node: B, summary: None });
    assert_eq!(evaluate(&node.snapshot()), only_new_released());
}

#[test]
fn a_node_that_differs_from_the_majority_keeps_withholding_a_new_vip() {
    let mut node = reloaded(&cluster());
    node.disconnect(B);
    node.view.configuration_differs = true;
    assert_eq!(evaluate(&node.snapshot()), None);
}

#[test]
fn an_unreachable_node_agrees_only_if_it_was_seen_with_the_configuration() {
    let mut node = reloaded(&cluster());
    copy_config_to(&mut node, B);
    node.disconnect(B);
    assert_eq!(evaluate(&node.snapshot()), everything_released());
    node.datapath.peers.get_mut(&B).unwrap().last_seen = 0;
    assert_eq!(evaluate(&node.snapshot()), only_new_released());
}

#[test]
fn a_withheld_vip_names_the_nodes_that_it_waits_for() {
    let mut node = reloaded(&three_nodes());
    copy_config_to(&mut node, B);
    let snapshot = node.snapshot();
    assert_eq!(waits_for(&snapshot, &MOVED).unwrap(), ["c"]);
    assert_eq!(waits_for(&snapshot, &NOT_REMOVED), Some(Vec::new()));
    assert_eq!(waits_for(&snapshot, &VIP), None);
}
