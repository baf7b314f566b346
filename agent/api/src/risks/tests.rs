//! Tests that missing redundancy is reported in advance, with the member or link and a remedy.

use super::*;
use crate::fixture::{cluster_config, group, healthy, voter};
use baton_types::ids::Role;

/// Returns the risks, as text, of a cluster with the group `web` on v1.
fn found(change: impl FnOnce(&mut StatusReport)) -> Vec<String> {
    let mut status = healthy();
    change(&mut status);
    risks(&cluster_config(vec![group("web")]), &status).iter().map(ToString::to_string).collect()
}

/// Sets the obstacle that the agent reports for a node.
fn set_obstacle(status: &mut StatusReport, node: &str, why: Ineligibility) {
    status.groups[0].obstacles.insert(node.into(), vec![why]);
}

#[test]
fn a_healthy_cluster_survives_any_one_failure() {
    assert_eq!(found(|_| ()), [""; 0]);
    // Losing one of two links to one peer is not a risk, because the arbiter is reachable on both.
    assert_eq!(found(|s| s.voters[1].links[0].up = false), [""; 0]);
}

#[test]
fn missing_voter_makes_the_others_critical() {
    let text = "a failure of v1 or v2 would stop web: 2 of 3 members online, 2 required. Bring v3 back online \
                (`systemctl status baton` on v3)";
    assert_eq!(found(|s| s.voters[2].liveness = Liveness::Unreachable), [text]);
    let hung = found(|s| s.voters[2].liveness = Liveness::Hung);
    assert!(hung[0].ends_with("(`systemctl restart baton` on v3)"), "{hung:?}");
}

#[test]
fn hung_disk_leaves_too_few_votes_for_a_failover() {
    let text = "a failure of v1 would stop web: only 1 of 3 members could vote for the failover, 2 required. Fix the \
                disk of v3 (`baton status` on v3 shows details)";
    assert_eq!(found(|s| s.voters[2].disk_hangs = true), [text]);
    assert_eq!(found(|s| s.voters[0].disk_hangs = true), [""; 0], "the others are a majority without the owner");
}

#[test]
fn non_voters_do_not_affect_risks() {
    let text = found(|s| s.voters[2].liveness = Liveness::Unreachable);
    let among_others = found(|s| {
        s.voters[2].liveness = Liveness::Unreachable;
        let no_voter = |id, life| VoterStatus { votes: false, liveness: life, ..voter(id, Role::Node) };
        s.voters.extend([no_voter(4, Liveness::Alive), no_voter(5, Liveness::Unreachable)]);
    });
    assert_eq!(among_others, text);
}

#[test]
fn obstacles_of_the_only_standby_are_named() {
    let standby = found(|s| s.voters[1].standby = true);
    let start = "a failure of v1 would stop web: no other node is eligible";
    assert_eq!(standby, [format!("{start} (v2: {}). Run `baton online v2`", Ineligibility::Standby)]);
    for why in [
        Ineligibility::Outdated,
        Ineligibility::InterfaceDown,
        Ineligibility::Refuses,
        Ineligibility::NoLease,
        Ineligibility::OtherConfiguration,
    ] {
        let found = found(|s| set_obstacle(s, "v2", why));
        assert_eq!(found.len(), 1);
        assert!(found[0].contains(&format!("{start} (v2: {why}). Run ")), "{found:?}");
    }
}

#[test]
fn unhealthy_standby_is_a_risk_of_degradation() {
    let unhealthy = found(|s| {
        set_obstacle(s, "v2", Ineligibility::Unready);
        s.groups[0].unready.insert("v2".into(), "HAProxy does not answer".into());
    });
    let text = "a failure of v1 would degrade web: the standby v2 is not ready (HAProxy does not answer). Run \
                `baton group show web` on v2";
    assert_eq!(unhealthy, [text]);
}

#[test]
fn last_backplane_link_is_named_by_its_interface() {
    let one = found(|s| s.voters.iter_mut().skip(1).for_each(|v| v.links[0].up = false));
    let text = "a failure of backplane link eth2 would stop web: it is the last working link between v1 and v2, v3. \
                Check eth1 on v1 (`ip -brief link`) and the switch";
    assert_eq!(one, [text]);
    // A cluster that is configured with only one link gets no warning.
    assert_eq!(found(|s| s.voters.iter_mut().skip(1).for_each(|v| v.links.truncate(1))), [""; 0]);
}

#[test]
fn existing_outage_is_not_a_risk() {
    assert_eq!(found(|s| s.quorum = false), [""; 0]);
    assert_eq!(found(|s| s.groups[0].owner = None), [""; 0]);
}

#[test]
fn groups_with_the_same_cause_share_one_risk() {
    let mut status = healthy();
    status.voters[1].standby = true;
    for name in ["a", "b", "c", "d"] {
        let more = crate::status::GroupStatus { name: name.into(), ..status.groups[0].clone() };
        status.groups.push(more);
    }
    let shared = cluster_config(["a", "b", "c", "d", "web"].map(group).into());
    status.risks = risks(&shared, &status);
    assert_eq!(status.risks.len(), 1);
    assert!(
        status.risks[0].to_string().contains("would stop a, b, c, d and 1 more: no other node"),
        "{:?}",
        status.risks
    );
}
