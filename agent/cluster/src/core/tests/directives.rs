//! Scenarios with bans, temporary moves and a stopped cluster, and with the end of these
//! directives.

use super::*;
use crate::{
    entry::Directive::{self, Ban, BeginTemporaryMove, Clear, StopCluster},
    placement::Constraints,
    protocol::Protocol,
    settings::RequestRefused,
    time::WallTime,
};

fn request_directive(lab: &mut Lab, what: Directive) -> Result<(), RequestRefused> {
    let now = lab.now;
    lab.host(v(3)).core.submit_if_valid(now, AdminRequest::Directive(what))
}

/// Returns the simulated wall-clock time `seconds` from now.
fn date(lab: &Lab, seconds: u64) -> u64 {
    lab.now / 1_000_000_000 + seconds
}

#[test]
fn a_banned_group_leaves_and_comes_back_only_when_the_ban_is_over() {
    let mut lab = serving();
    let until = date(&lab, 8);
    request_directive(&mut lab, Ban { group: g(), node: v(1), until: Some(WallTime::from_unix_seconds(until)) })
        .unwrap();
    lab.until(500, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.run_ms(500);
    let now = lab.now;
    let back = || AdminRequest::Move { group: g(), to: v(1), force: false };
    let refused = lab.host(v(3)).core.submit_if_valid(now, back()).unwrap_err().to_string();
    assert!(refused.contains("the group is banned from the node"), "{refused}");
    // A ban is mandatory, even if the group then runs nowhere.
    lab.power_off(v(2));
    lab.run_ms(1_000);
    assert_eq!((lab.server(), lab.state().groups[&g()].owner), (None, None));
    lab.until(8_000, "the ban is over and node 1 serves", |l| l.server() == Some(v(1)));
    assert!(lab.now / 1_000_000_000 >= until && lab.state().directives.is_empty());
    lab.assert_safe();
}

#[test]
fn a_banned_group_stays_while_no_other_node_is_eligible() {
    let mut lab = serving();
    lab.host(v(2)).interfaces_up = false;
    lab.run_ms(200);
    request_directive(&mut lab, Ban { group: g(), node: v(1), until: None }).unwrap();
    lab.run_ms(2_000);
    assert_eq!(lab.server(), Some(v(1)));
    lab.host(v(2)).interfaces_up = true;
    lab.until(1_500, "node 2 serves", |l| l.server() == Some(v(2)));
    request_directive(&mut lab, Clear { group: g() }).unwrap();
    lab.run_ms(7_000);
    assert_eq!(
        (lab.server(), lab.state().directives.is_empty()),
        (Some(v(2)), true),
        "the group does not return automatically"
    );
    lab.assert_safe();
}

#[test]
fn a_temporary_move_is_reverted_once_it_expires_and_the_origin_is_eligible() {
    let mut lab = serving();
    let until = date(&lab, 4);
    request_directive(&mut lab, BeginTemporaryMove { group: g(), until: WallTime::from_unix_seconds(until) }).unwrap();
    lab.run_ms(50);
    let now = lab.now;
    lab.host(v(3)).core.submit_if_valid(now, AdminRequest::Move { group: g(), to: v(2), force: false }).unwrap();
    lab.until(500, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.host(v(1)).interfaces_up = false;
    lab.run_ms(6_000);
    assert_eq!(lab.server(), Some(v(2)), "the origin is not eligible yet");
    lab.host(v(1)).interfaces_up = true;
    lab.until(1_500, "node 1 serves", |l| l.server() == Some(v(1)));
    lab.run_ms(200);
    assert!(lab.state().directives.is_empty());
    lab.assert_safe();
}

#[test]
fn a_cluster_is_stopped_in_the_reverse_order_of_its_start() {
    let db = GroupSettings { exclusive_stop_timeout: Some(1_000 * MILLISECOND), ..GroupSettings::anywhere("db") };
    let constraints = Constraints { after: vec![GroupId::new("db")], ..Constraints::default() };
    let web = GroupSettings { constraints, ..db.clone() };
    let groups = vec![GroupSettings { id: g(), ..web }, db];
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], groups, 0);
    let owner = |l: &Lab, id: &str| l.state().groups.get(&GroupId::new(id)).and_then(|g| g.owner);
    lab.until(5_000, "both run", |l| owner(l, "web").is_some() && owner(l, "db").is_some());
    lab.run_ms(2_500);
    request_directive(&mut lab, StopCluster(true)).unwrap();
    lab.until(2_000, "both are stopped", |l| owner(l, "web").is_none() && owner(l, "db").is_none());
    let released: Vec<String> = lab
        .log
        .iter()
        .filter_map(|(_, entry)| match entry {
            Some(Entry::Release { group, .. } | Entry::ReleaseTo { group, .. }) => Some(group.to_string()),
            _ => None,
        })
        .collect();
    assert_eq!(released, ["web", "db"]);
    // All machines lose power.
    (1..=3).for_each(|id| lab.power_off(v(id)));
    lab.run_ms(1_000);
    // The arbiter does not return, which must not keep the others from starting.
    (1..=2).for_each(|id| lab.boot(v(id)));
    lab.run_ms(5_000);
    assert_eq!((owner(&lab, "web"), owner(&lab, "db")), (None, None));
    let now = lab.now;
    lab.host(v(1)).core.submit_if_valid(now, AdminRequest::Directive(StopCluster(false))).unwrap();
    lab.until(3_000, "both run", |l| owner(l, "web").is_some() && owner(l, "db").is_some());
    lab.assert_safe();
}

#[test]
fn a_directive_is_refused_unless_all_voters_support_it() {
    use crate::test_bench::{A, B, Bench};
    let mut bench = Bench::new(A);
    let ban = || AdminRequest::Directive(Ban { group: GroupId::new("web"), node: B, until: None });
    bench.report(B, |r| r.protocol = Protocol::default());
    assert_eq!(bench.core.submit_if_valid(bench.now, ban()), Err(RequestRefused::Unsupported));
    bench.report(B, |_| ());
    bench.core.submit_if_valid(bench.now, ban()).unwrap();
}

#[test]
fn a_colocated_group_cannot_be_banned_separately() {
    let constraints = Constraints { with: vec![g()], ..Constraints::default() };
    let app = GroupSettings { constraints, ..GroupSettings::anywhere("app") };
    let groups = vec![GroupSettings { id: g(), ..GroupSettings::anywhere("web") }, app];
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], groups, 0);
    lab.until(5_000, "both run", |l| {
        l.state().groups.len() == 2 && l.state().groups.values().all(|g| g.owner.is_some())
    });
    lab.run_ms(2_500);
    let (app, now) = (GroupId::new("app"), lab.now);
    let alone = request_directive(&mut lab, Ban { group: app.clone(), node: v(1), until: None });
    assert_eq!(alone, Err(RequestRefused::Colocated(app.clone(), g())), "at {now}");
    let origin = lab.state().groups[&g()].owner.unwrap();
    request_directive(&mut lab, Ban { group: g(), node: origin, until: None }).unwrap();
    lab.until(9_000, "both have left", |l| {
        l.state().groups.values().all(|g| g.owner.is_some_and(|owner| owner != origin) && g.movement.is_none())
    });
    lab.assert_safe();
}
