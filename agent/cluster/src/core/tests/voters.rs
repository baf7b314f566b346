//! Scenarios with changes of the membership and of the lease duration.

use super::*;
use crate::{command::Electorate, entry::VotersEntry, ids::MILLISECOND, timing::Timing};

/// Returns a running cluster of three nodes and an arbiter.
fn four() -> Lab {
    let roles = [Role::Node, Role::Node, Role::Node, Role::Arbiter];
    let mut lab = Lab::with(&roles, vec![GroupSettings::anywhere("web")], 0);
    lab.until(3_000, "a node serves", |l| l.server().is_some());
    lab.run_ms(2_500);
    lab
}

fn request_membership(lab: &mut Lab, voter: u8, on: bool) -> Result<(), RequestRefused> {
    let now = lab.now;
    lab.host(v(3)).core.submit_if_valid(now, AdminRequest::Voter { voter: v(voter), on })
}

fn voters(lab: &Lab) -> Vec<u8> {
    lab.state().voters.keys().map(|voter| voter.0).collect()
}

#[test]
fn a_voter_is_removed_and_readmitted_on_request() {
    let mut lab = four();
    let owner = lab.server().expect("a node serves");
    let refused = request_membership(&mut lab, owner.0, false).unwrap_err().to_string();
    assert!(refused.contains("owns or is moving"), "{refused}");
    assert_eq!(request_membership(&mut lab, 4, true), Err(RequestRefused::AlreadyAVoter(v(4))));
    lab.power_off(v(4));
    lab.run_ms(500);
    request_membership(&mut lab, 4, false).unwrap();
    lab.until(1_000, "three vote", |l| voters(l) == [1, 2, 3] && l.state().change.open.is_none());
    assert!((1..=3).all(|id| lab.hosts[&v(id)].electorate.voters == 0b1110));
    let refused = request_membership(&mut lab, 4, true).unwrap_err().to_string();
    assert!(refused.contains("it is unreachable"), "{refused}");

    lab.boot(v(4));
    lab.until(1_000, "the machine has caught up", |l| can_be_admitted(l, 4));
    assert_eq!(lab.hosts[&v(4)].electorate, Electorate::new(0, Timing::QUICK.lease_ns));
    request_membership(&mut lab, 4, true).unwrap();
    lab.until(1_000, "four vote", |l| voters(l) == [1, 2, 3, 4] && l.state().change.open.is_none());
    lab.until(1_000, "it has begun", |l| l.core(4).is_started());
    assert_eq!(lab.state().voters[&v(4)].incarnation, 2);
    assert_eq!(lab.server(), Some(owner), "the owner is unaffected");
    lab.assert_safe();
}

#[test]
fn a_member_is_admitted_only_if_it_can_reach_every_running_voter() {
    let mut lab = four();
    request_membership(&mut lab, 4, false).unwrap();
    lab.until(1_000, "three vote", |l| voters(l) == [1, 2, 3] && l.state().change.open.is_none());
    let standby = if lab.server() == Some(v(1)) { 2 } else { 1 };
    lab.cut(standby, 4, true);
    lab.run_ms(500);
    let refused = request_membership(&mut lab, 4, true).unwrap_err().to_string();
    assert!(refused.contains(&format!("it receives no heartbeats from member {standby}")), "{refused}");

    lab.cut(standby, 4, false);
    lab.until(1_000, "the repaired path allows the admission", |l| can_be_admitted(l, 4));
    lab.power_off(v(standby));
    lab.run_ms(1_000);
    assert!(can_be_admitted(&lab, 4), "a voter that is down must not prevent its own replacement");
}

#[test]
fn the_third_voter_cannot_be_removed_without_fence_devices() {
    let refused = request_membership(&mut serving(), 3, false).unwrap_err().to_string();
    assert!(refused.contains("member 1 has no fence device for member 2"), "{refused}");
}

fn can_be_admitted(lab: &Lab, voter: u8) -> bool {
    lab.core(3).check_request(lab.now, &AdminRequest::Voter { voter: v(voter), on: true }).is_ok()
}

#[test]
fn the_lease_duration_changes_once_all_voters_have_the_new_configuration() {
    let mut lab = serving();
    let longer = Timing { lease_ns: 40 * MILLISECOND, ..Timing::QUICK };
    lab.configure(longer);
    (1..=3).for_each(|id| lab.boot(v(id)));
    lab.until(5_000, "the longer lease", |l| l.state().lease_ns == longer.lease_ns && l.state().change.open.is_none());
    let steps = lab.log.iter().filter_map(|(_, e)| match e {
        Some(Entry::Voters { what, .. }) => Some(*what),
        _ => None,
    });
    assert_eq!(steps.collect::<Vec<_>>(), [VotersEntry::Lease(longer.lease_ns), VotersEntry::Settled]);
    lab.run_ms(500);
    assert!((1..=3).all(|id| lab.hosts[&v(id)].electorate.lease_ns == longer.lease_ns));
    assert!(lab.server().is_some());
    lab.assert_safe();
}
