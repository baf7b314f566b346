//! Scenarios: groups are banned, lent and stopped all together, and those orders end.

use super::*;
use crate::{
    entry::StandingOrder::{self, Ban, Clear, Halt, Lend},
    placement::Constraints,
    protocol::Protocol,
    settings::OrderRefused,
};

fn order(lab: &mut Lab, what: StandingOrder) -> Result<(), OrderRefused> {
    let now = lab.now;
    lab.host(v(3)).core.on_order(now, Order::Standing(what))
}

/// The time of day of the lab, in `seconds`.
fn date(lab: &Lab, seconds: u64) -> u64 {
    lab.now / 1_000_000_000 + seconds
}

#[test]
fn a_banned_group_leaves_and_comes_back_only_when_the_ban_is_over() {
    let mut lab = serving();
    let until = date(&lab, 8);
    order(&mut lab, Ban { group: g(), node: v(1), until: Some(until) }).unwrap();
    lab.until(500, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.run_ms(500);
    let now = lab.now;
    let back = || Order::Move { group: g(), to: v(1), force: false };
    let refused = lab.host(v(3)).core.on_order(now, back()).unwrap_err().to_string();
    assert!(refused.contains("the group is banned from the node"), "{refused}");
    // A ban is mandatory: rather nowhere than there.
    lab.power_off(v(2));
    lab.run_ms(1_000);
    assert_eq!((lab.server(), lab.state().groups[&g()].owner), (None, None));
    lab.until(8_000, "the ban is over and node 1 serves", |l| l.server() == Some(v(1)));
    assert!(lab.now / 1_000_000_000 >= until && lab.state().standing.is_empty());
    lab.assert_safe();
}

#[test]
fn a_group_stays_where_it_is_banned_while_nobody_else_can_take_it() {
    let mut lab = serving();
    lab.host(v(2)).front_up = false;
    lab.run_ms(200);
    order(&mut lab, Ban { group: g(), node: v(1), until: None }).unwrap();
    lab.run_ms(2_000);
    assert_eq!(lab.server(), Some(v(1)));
    lab.host(v(2)).front_up = true;
    lab.until(1_500, "node 2 serves", |l| l.server() == Some(v(2)));
    order(&mut lab, Clear { group: g() }).unwrap();
    lab.run_ms(7_000);
    assert_eq!((lab.server(), lab.state().standing.is_empty()), (Some(v(2)), true), "nothing goes back by itself");
    lab.assert_safe();
}

#[test]
fn a_group_that_is_lent_goes_home_when_its_time_is_over_and_home_is_fit() {
    let mut lab = serving();
    let until = date(&lab, 4);
    order(&mut lab, Lend { group: g(), until }).unwrap();
    lab.run_ms(50);
    let now = lab.now;
    lab.host(v(3)).core.on_order(now, Order::Move { group: g(), to: v(2), force: false }).unwrap();
    lab.until(500, "node 2 serves", |l| l.server() == Some(v(2)));
    lab.host(v(1)).front_up = false;
    lab.run_ms(6_000);
    assert_eq!(lab.server(), Some(v(2)), "home is not fit yet");
    lab.host(v(1)).front_up = true;
    lab.until(1_500, "node 1 serves", |l| l.server() == Some(v(1)));
    lab.run_ms(200);
    assert!(lab.state().standing.is_empty());
    lab.assert_safe();
}

#[test]
fn a_cluster_is_stopped_in_the_reverse_order_of_its_start() {
    let db = GroupSettings { stops_first: Some(1_000 * MILLISECOND), ..GroupSettings::anywhere("db") };
    let constraints = Constraints { after: vec![GroupId::new("db")], ..Constraints::default() };
    let web = GroupSettings { constraints, ..db.clone() };
    let groups = vec![GroupSettings { id: g(), ..web }, db];
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], groups, 0);
    let owner = |l: &Lab, id: &str| l.state().groups.get(&GroupId::new(id)).and_then(|g| g.owner);
    lab.until(5_000, "both run", |l| owner(l, "web").is_some() && owner(l, "db").is_some());
    lab.run_ms(2_500);
    order(&mut lab, Halt(true)).unwrap();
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
    // The power is cut, and comes back.
    (1..=3).for_each(|id| lab.power_off(v(id)));
    lab.run_ms(1_000);
    // The arbiter does not survive it: that must not keep the others from going on.
    (1..=2).for_each(|id| lab.boot(v(id)));
    lab.run_ms(5_000);
    assert_eq!((owner(&lab, "web"), owner(&lab, "db")), (None, None));
    let now = lab.now;
    lab.host(v(1)).core.on_order(now, Order::Standing(Halt(false))).unwrap();
    lab.until(3_000, "both run", |l| owner(l, "web").is_some() && owner(l, "db").is_some());
    lab.assert_safe();
}

#[test]
fn no_standing_order_is_given_while_a_voter_could_not_read_it() {
    use crate::test_bench::{A, B, Bench};
    let mut bench = Bench::new(A);
    let ban = || Order::Standing(Ban { group: GroupId::new("web"), node: B, until: None });
    bench.report(B, |r| r.protocol = Protocol::default());
    assert_eq!(bench.core.on_order(bench.now, ban()), Err(OrderRefused::NotKnown));
    bench.report(B, |_| ());
    bench.core.on_order(bench.now, ban()).unwrap();
}

#[test]
fn a_follower_is_not_banned_alone() {
    let constraints = Constraints { with: vec![g()], ..Constraints::default() };
    let app = GroupSettings { constraints, ..GroupSettings::anywhere("app") };
    let groups = vec![GroupSettings { id: g(), ..GroupSettings::anywhere("web") }, app];
    let mut lab = Lab::with(&[Role::Node, Role::Node, Role::Arbiter], groups, 0);
    lab.until(5_000, "both run", |l| {
        l.state().groups.len() == 2 && l.state().groups.values().all(|g| g.owner.is_some())
    });
    lab.run_ms(2_500);
    let (app, now) = (GroupId::new("app"), lab.now);
    let alone = order(&mut lab, Ban { group: app.clone(), node: v(1), until: None });
    assert_eq!(alone, Err(OrderRefused::Follows(app.clone(), g())), "at {now}");
    let home = lab.state().groups[&g()].owner.unwrap();
    order(&mut lab, Ban { group: g(), node: home, until: None }).unwrap();
    lab.until(9_000, "both have left", |l| {
        l.state().groups.values().all(|g| g.owner.is_some_and(|owner| owner != home) && g.movement.is_none())
    });
    lab.assert_safe();
}
