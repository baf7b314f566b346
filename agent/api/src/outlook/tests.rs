//! Each thing that can be missing is told before the failure that would need it, with the machine or link and what to do.

use super::*;
use crate::fixture::{group, healthy, shared, voter};
use baton_cluster::ids::Role;

/// The risks of a cluster with the group `web` on v1, as warnings.
fn found(change: impl FnOnce(&mut StatusReport)) -> Vec<String> {
    let mut status = healthy();
    change(&mut status);
    risks(&shared(vec![group("web")]), &status).iter().map(ToString::to_string).collect()
}

/// What the agent says stands against a node.
fn against(status: &mut StatusReport, node: &str, why: Unfit) {
    status.groups[0].against.insert(node.into(), vec![why]);
}

#[test]
fn a_healthy_cluster_survives_any_one_failure() {
    assert_eq!(found(|_| ()), [""; 0]);
    // One link of two to one of two voters is no risk: the arbiter is still heard over the other.
    assert_eq!(found(|s| s.voters[1].links[0].up = false), [""; 0]);
}

#[test]
fn a_missing_voter_makes_every_other_one_vital() {
    let text = "a failure of v1 or v2 would stop web: 2 of 3 members online, 2 required. Bring v3 back online \
                (`systemctl status baton` on v3)";
    assert_eq!(found(|s| s.voters[2].life = Life::Silent), [text]);
    let wedged = found(|s| s.voters[2].life = Life::Wedged);
    assert!(wedged[0].ends_with("(`systemctl restart baton` on v3)"), "{wedged:?}");
}

#[test]
fn with_a_disk_that_hangs_the_owners_death_leaves_too_few_to_agree() {
    let text = "a failure of v1 would stop web: only 1 of 3 members could vote for the failover, 2 required. Fix the \
                disk of v3 (`baton status` on v3 shows details)";
    assert_eq!(found(|s| s.voters[2].disk_hangs = true), [text]);
    assert_eq!(found(|s| s.voters[0].disk_hangs = true), [""; 0], "the others agree, once it is dead");
}

#[test]
fn machines_that_do_not_vote_are_neither_vital_nor_missed() {
    let text = found(|s| s.voters[2].life = Life::Silent);
    let among_others = found(|s| {
        s.voters[2].life = Life::Silent;
        let no_voter = |id, life| VoterStatus { votes: false, life, ..voter(id, Role::Node) };
        s.voters.extend([no_voter(4, Life::Alive), no_voter(5, Life::Silent)]);
    });
    assert_eq!(among_others, text);
}

#[test]
fn whatever_keeps_the_only_other_node_from_a_group_is_named() {
    let standby = found(|s| s.voters[1].standby = true);
    let start = "a failure of v1 would stop web: no other node is eligible";
    assert_eq!(standby, [format!("{start} (v2: {}). Run `baton online v2`", Unfit::Standby)]);
    for why in [Unfit::Outdated, Unfit::FrontDown, Unfit::Refuses, Unfit::NoLease, Unfit::OtherConfiguration] {
        let found = found(|s| against(s, "v2", why));
        assert_eq!(found.len(), 1);
        assert!(found[0].contains(&format!("{start} (v2: {why}). Run ")), "{found:?}");
    }
}

#[test]
fn a_standby_whose_resources_are_ill_takes_over_and_limps() {
    let ill = found(|s| {
        against(s, "v2", Unfit::Unready);
        s.groups[0].unready.insert("v2".into(), "HAProxy does not answer".into());
    });
    let text = "a failure of v1 would degrade web: the standby v2 is not ready (HAProxy does not answer). Run \
                `baton group show web` on v2";
    assert_eq!(ill, [text]);
}

#[test]
fn the_last_backplane_is_named_by_its_device() {
    let one = found(|s| s.voters.iter_mut().skip(1).for_each(|v| v.links[0].up = false));
    let text = "a failure of backplane link eth2 would stop web: it is the last working link between v1 and v2, v3. \
                Check eth1 on v1 (`ip -brief link`) and the switch";
    assert_eq!(one, [text]);
    // Where there never was a second one, it is no news.
    assert_eq!(found(|s| s.voters.iter_mut().skip(1).for_each(|v| v.links.truncate(1))), [""; 0]);
}

#[test]
fn what_has_happened_is_no_risk() {
    assert_eq!(found(|s| s.quorum = false), [""; 0]);
    assert_eq!(found(|s| s.groups[0].owner = None), [""; 0]);
}

#[test]
fn groups_that_fall_for_one_reason_are_one_risk() {
    let mut status = healthy();
    status.voters[1].standby = true;
    for name in ["a", "b", "c", "d"] {
        let more = crate::status::GroupStatus { name: name.into(), ..status.groups[0].clone() };
        status.groups.push(more);
    }
    let shared = shared(["a", "b", "c", "d", "web"].map(group).into());
    add(&shared, &mut status);
    assert_eq!(status.risks.len(), 1);
    assert!(status.warnings[0].contains("would stop a, b, c, d and 1 more: no other node"), "{:?}", status.warnings);
}
