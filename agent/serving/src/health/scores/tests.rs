use std::sync::Arc;

use super::*;
use crate::components::testing::{Fixture, cluster, web};
use baton_netlink::{address::AssignedAddress, watch};

const UPLINK: &str = "[[group.track]]\nname = \"uplink\"\nlink = \"eth1\"\nweight = 200\n";
const STORAGE: &str = "[[group.track]]\nname = \"storage\"\nlink = \"eth2\"\nweight = 30\n";

/// A node whose group has two weighted checks.
struct Scored {
    node: Fixture,
    scores: Scores,
}

impl Scored {
    fn new() -> Self {
        let mut scored = Self { node: Fixture::new(&(cluster() + UPLINK + STORAGE)), scores: Scores::default() };
        scored.deliver(Event::ConfigChanged);
        scored
    }

    /// Delivers an event, and passes the resulting actions to the core.
    fn deliver(&mut self, event: Event) {
        let actions = self.node.deliver(&mut self.scores, event);
        self.perform(actions);
    }

    fn perform(&mut self, actions: Vec<Action>) {
        let Fixture { core, now, .. } = &mut self.node;
        for action in actions {
            match action {
                Action::Publish(source, conditions) => core.on_conditions(*now, &source, conditions),
                other => panic!("unexpected action: {other:?}"),
            }
        }
    }

    fn check(&mut self, name: &str, passes: bool, flaps: usize) {
        let outcome = if passes { Ok(()) } else { Err("no carrier".to_owned()) };
        self.deliver(Event::WeightedCheck(CheckResult {
            is_overload: false,
            group: web(),
            name: name.to_owned(),
            outcome,
            flaps,
            adjustment: 0,
        }));
    }

    fn reload(&mut self, text: &str) {
        self.node.reload(text);
        self.deliver(Event::ConfigChanged);
    }

    /// Adds or removes the node's own address in the VIP's network.
    fn set_own_address(&mut self, change: fn(AssignedAddress) -> watch::Event) {
        let address =
            AssignedAddress { index: 2, ip: [192, 0, 2, 1].into(), prefix: 24, unusable: false, deprecated: false };
        Arc::make_mut(&mut self.node.datapath.network).apply(&change(address));
        self.deliver(Event::NetworkChanged);
    }

    fn await_deadline(&mut self) {
        let actions = self.node.await_deadline(&mut self.scores);
        self.perform(actions);
    }

    /// Returns the weight and the flapping checks that this node reports to the others.
    fn reported(&mut self) -> (i64, Option<String>) {
        let snapshot = self.node.snapshot();
        let report = snapshot.core.report_of(snapshot.me()).unwrap();
        (report.checks.iter().map(|(_, weight)| weight).sum(), report.flapping.first().map(|(_, text)| text.clone()))
    }
}

#[test]
fn the_weights_of_failing_checks_add_up() {
    let mut node = Scored::new();
    for (name, passes, weight) in
        [("uplink", false, -200), ("uplink", false, -200), ("storage", false, -230), ("uplink", true, -30)]
    {
        node.check(name, passes, 0);
        assert_eq!(node.reported(), (weight, None));
    }
    let failed = node.scores.failed_checks(&node.node.active.config.shared.groups[&web()]);
    assert!(matches!(&failed[..], [check] if check.name == "storage" && check.why == "no carrier"), "{failed:?}");
}

#[test]
fn a_flapping_check_is_reported_even_while_it_passes() {
    let mut node = Scored::new();
    node.check("uplink", true, 3);
    let (weight, flapping) = node.reported();
    assert!(weight == 0 && flapping.unwrap().starts_with("uplink failed 3 times"));
    node.check("uplink", true, 0);
    assert_eq!(node.reported(), (0, None));
}

#[test]
fn a_check_that_a_reload_removes_stops_counting_and_its_late_result_is_ignored() {
    let mut node = Scored::new();
    node.check("uplink", false, 3);
    node.check("storage", false, 0);
    node.reload(&(cluster() + STORAGE));
    assert_eq!(node.reported(), (-30, None));
    node.check("uplink", false, 4);
    assert_eq!(node.reported(), (-30, None));
}

#[test]
fn a_reload_changes_the_weight_of_a_failing_check() {
    let mut node = Scored::new();
    node.check("uplink", false, 0);
    node.reload(&(cluster() + &UPLINK.replace("200", "500")));
    assert_eq!(node.reported(), (-500, None));
}

#[test]
fn a_group_that_is_removed_and_added_again_does_not_keep_its_old_score() {
    let mut node = Scored::new();
    node.check("uplink", false, 3);
    node.reload(&cluster().replace("\"web\"", "\"other\""));
    node.reload(&cluster());
    assert_eq!(node.reported(), (0, None));
}

#[test]
fn a_lost_address_lowers_the_score_after_a_grace_period_and_until_a_reload() {
    let mut node = Scored::new();
    node.set_own_address(watch::Event::Address);
    node.set_own_address(watch::Event::AddressRemoved);
    node.set_own_address(watch::Event::Address);
    node.await_deadline();
    assert_eq!(node.reported().0, 0, "the address returned in time");

    node.set_own_address(watch::Event::AddressRemoved);
    assert_eq!(node.reported().0, 0);
    node.await_deadline();
    assert!(node.reported().0 < 0);
    node.reload(&cluster());
    assert_eq!((node.reported().0, node.scores.deadline()), (0, None));
}
