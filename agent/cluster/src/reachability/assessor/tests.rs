use super::*;
use crate::{
    reachability::{
        Finding,
        host::{Confirmation, RoutingFault, Run},
        testing::*,
    },
    test_bench::{A, B, web},
};

/// A node whose tests complete immediately.
struct Node {
    host: FakeHost,
    assessor: Assessor,
    provider: Result<(), String>,
    has_clients: bool,
    actions: Vec<Action>,
}

impl Node {
    fn new(me: VoterId, group: GroupLayout) -> Self {
        let mut assessor = Assessor::default();
        assessor.on_configured(at(0), layout(group));
        let mut node =
            Self { host: FakeHost::new(me), assessor, provider: Ok(()), has_clients: false, actions: Vec::new() };
        node.after(100);
        node
    }

    /// Lets this many milliseconds pass, and returns the finding.
    fn after(&mut self, milliseconds: u64) -> Finding {
        for _ in 0..milliseconds / 20 {
            self.host.now += ms(20);
            if self.has_clients {
                self.host.traffic.client_at = Some(self.host.now);
            }
            for action in self.assessor.update(self.host.now, &self.host) {
                if let Action::Examine(examination) = &action {
                    self.examine(examination);
                }
                self.actions.push(action);
            }
        }
        self.assessor.reported.of(&web()).finding
    }

    fn examine(&mut self, examination: &Examination) {
        let now = self.host.now;
        match examination {
            Examination::Link(LinkTest { interface, .. }) => {
                let answers = answers_from(if self.host.silent == Some(interface) { &[] } else { &[GATEWAY] });
                self.assessor.on_link_tested(now, interface, Some(&answers));
            }
            Examination::RoutingDaemon => self.assessor.on_daemon_queried(now),
            Examination::Providers(id, _) => self.assessor.on_providers_tested(now, id, self.provider.clone()),
        }
    }

    fn count(&self, wanted: Action) -> usize {
        self.actions.iter().filter(|action| **action == wanted).count()
    }
}

#[test]
fn a_silent_interface_and_its_repair_are_each_reported_once() {
    let mut node = Node::new(A, arp_group());
    node.actions.clear();
    node.host.silent = Some("eth0");
    assert_eq!(node.after(200), Finding::Silent);
    node.host.silent = None;
    assert_eq!(node.after(200), Finding::Connected);
    node.actions.retain(|action| !matches!(action, Action::Examine(_)));
    assert!(matches!(
        node.actions[..],
        [Action::LogChange(..), Action::Report(_), Action::LogChange(..), Action::Report(_)]
    ));
}

#[test]
fn a_member_that_is_down_or_has_no_carrier_is_not_missing() {
    let missing = |node: &mut Node| {
        node.host.silent = Some("eth0");
        node.after(200);
        node.assessor.paths.situation(&node.host, &node.host.heartbeats(), "eth0", None).missing.len()
    };
    let mut node = Node::new(A, arp_group());
    assert_eq!(missing(&mut node), 1);
    node.host.bench.report(B, |report| report.interfaces_up = false);
    assert_eq!(missing(&mut node), 0);
    node.host.bench.report(B, |_| {});
    node.host.peer_failed_at = Some(node.host.now);
    assert_eq!(missing(&mut node), 0);
}

#[test]
fn a_lost_carrier_counts_only_on_an_interface_with_vips_or_routes() {
    let with_route = GroupLayout { route_interfaces: ["eth1".to_owned()].into(), ..arp_group() };
    for (group, interface, expected) in [
        (arp_group(), "eth0", Finding::Silent),
        (arp_group(), "eth1", Finding::Connected),
        (with_route, "eth1", Finding::Silent),
    ] {
        let mut node = Node::new(A, group);
        node.host.down = Some(interface);
        assert_eq!(node.after(20), expected);
    }
}

#[test]
fn a_silent_secondary_interface_counts_only_while_another_node_is_better_off() {
    let mut nodes = [Node::new(A, arp_group()), Node::new(B, GroupLayout { other_nodes: vec![A], ..arp_group() })];
    for (second_is_silent, expected) in [(false, Finding::Silent), (true, Finding::Connected), (false, Finding::Silent)]
    {
        let [a, b] = &mut nodes;
        a.host.silent = Some("eth1");
        b.host.silent = if second_is_silent { Some("eth1") } else { None };
        for _ in 0..3 {
            b.host.bench.report(A, |report| report.reachability = a.assessor.reported.clone());
            assert_eq!(b.after(200), Finding::Connected);
            a.host.bench.report(B, |report| report.reachability = b.assessor.reported.clone());
            assert_eq!(a.after(200), expected);
            assert_eq!(a.assessor.reported.of(&crate::test_bench::web()).is_secondary, expected == Finding::Silent);
        }
    }
}

#[test]
fn an_interface_that_is_not_required_or_has_a_substitute_does_not_count() {
    let independent = GroupLayout { required_interfaces: arp_group().vip_interfaces, ..arp_group() };
    for (group, interface) in [(independent, "eth1"), (bgp_group(), "eth0")] {
        let mut node = Node::new(B, group);
        node.host.silent = Some(interface);
        assert_eq!(node.after(200), Finding::Connected);
    }
}

#[test]
fn a_standby_needs_a_session_but_no_export() {
    let mut node = Node::new(B, bgp_group());
    node.host.routing = Some(RoutingFault::NoSession("idle".into()));
    assert_eq!(node.after(20), Finding::NoRoute);
    node.host.routing = Some(RoutingFault::NotExported("nothing".into()));
    assert_eq!(node.after(2_880), Finding::Connected);
    assert_eq!(node.count(Action::Examine(Examination::RoutingDaemon)), 15);
}

#[test]
fn an_owner_without_a_session_has_a_stale_route_while_traffic_arrives() {
    let mut node = Node::new(A, bgp_group());
    node.host.routing = Some(RoutingFault::NoSession("idle".into()));
    assert_eq!(node.after(140), Finding::StaleRoute);
    assert_eq!(node.after(40), Finding::NoRoute);
    node.has_clients = true;
    assert_eq!(node.after(5_000), Finding::StaleRoute);
    node.host.routing = None;
    assert_eq!(node.after(20), Finding::Confirming);
    assert_eq!(node.after(2_000), Finding::Delivered);
    assert_eq!(node.assessor.reported.of(&web()).epoch, Some(1));
}

#[test]
fn a_failed_takeover_is_remembered_until_the_owner_has_been_reachable_for_five_minutes() {
    let mut node = Node::new(A, bgp_group());
    node.host.routing = Some(RoutingFault::NotExported("filtered".into()));
    assert_eq!(node.after(1_800), Finding::Confirming);
    assert_eq!(node.after(300), Finding::NotDelivered);
    node.host.run = Run::Stopped;
    let mut state = node.host.bench.core.state().clone();
    state.groups.get_mut(&web()).unwrap().owner = Some(B);
    state.applied += 1;
    node.host.bench.core.restore(node.host.bench.now, state);
    node.host.receive_finding(B, Finding::NotDelivered, Some(1));
    assert_eq!(node.after(400_000), Finding::FailedBefore);
    node.host.receive_finding(B, Finding::Delivered, Some(1));
    assert_eq!(node.after(299_000), Finding::FailedBefore);
    assert_eq!(node.after(1_000), Finding::Connected);
}

#[test]
fn the_word_of_a_provider_is_no_evidence_of_delivery() {
    let mut node = Node::new(A, cloud_group());
    assert_eq!(node.after(20), Finding::Confirming);
    assert_eq!(node.after(15_000), Finding::Unverified);
    node.has_clients = true;
    assert_eq!(node.after(20), Finding::Delivered);
}

#[test]
fn an_owner_tolerates_the_failure_of_its_provider_while_clients_arrive() {
    let mut node = Node::new(A, cloud_group());
    node.host.run = Run::Running(1, Confirmation::Pending);
    assert_eq!(node.after(5_000), Finding::Confirming);
    node.host.run = Run::Running(1, Confirmation::Failed("denied".into()));
    assert_eq!(node.after(2_000), Finding::Confirming);
    assert_eq!(node.after(20), Finding::NotDelivered);
    node.has_clients = true;
    assert_eq!(node.after(20), Finding::Confirming);
    node.host.run = Run::VipsDown;
    assert_eq!(node.after(20), Finding::Connected);
}

#[test]
fn a_standby_is_rejected_after_two_failed_calls_until_a_success_or_a_reload() {
    let mut node = Node::new(B, cloud_group());
    node.provider = Err("denied".into());
    assert_eq!(node.after(11_000), Finding::Connected);
    assert_eq!(node.after(1_000), Finding::ProviderFails);
    node.assessor.on_configured(node.host.now, layout(cloud_group()));
    assert_eq!(node.after(100), Finding::Connected);
    assert_eq!(node.after(2_000), Finding::ProviderFails);
    node.provider = Ok(());
    assert_eq!(node.after(10_000), Finding::Connected);
}

#[test]
fn a_route_is_uncontested_once_the_other_node_has_a_session_or_is_long_gone() {
    let has_session: fn(&mut FakeHost) = |host| host.receive_finding(B, Finding::Connected, None);
    let fails: fn(&mut FakeHost) = |host| host.peer_failed_at = Some(host.now);
    for (change, delay) in [(has_session, 400), (fails, 5_400)] {
        let mut node = Node::new(A, bgp_group());
        node.host.receive_finding(B, Finding::NoRoute, None);
        node.after(10_000);
        change(&mut node.host);
        node.after(delay - 20);
        assert_eq!(node.count(Action::Uncontested(web(), 1)), 0);
        node.after(100);
        assert_eq!(node.count(Action::Uncontested(web(), 1)), 1);
    }
}

#[test]
fn a_standby_reports_once_that_the_owner_has_confirmed_this_epoch() {
    let mut node = Node::new(B, bgp_group());
    for (finding, epoch, count) in [(Finding::Delivered, 0, 0), (Finding::Confirming, 1, 0), (Finding::Delivered, 1, 1)]
    {
        node.host.receive_finding(A, finding, Some(epoch));
        node.after(100);
        assert_eq!(node.count(Action::ServedElsewhere(web(), 1)), count);
    }
}

#[test]
fn a_change_brings_the_next_assessment_forward() {
    assert_eq!(Assessor::default().deadline(), None);
    let mut node = Node::new(A, arp_group());
    assert_eq!(node.assessor.deadline(), Some(node.host.now + CALM_INTERVAL));
    node.assessor.update(node.host.now, &node.host);
    assert_eq!(node.assessor.deadline(), Some(node.host.now + INTERVAL_MIN));
}

#[test]
fn an_interface_without_heartbeats_is_assessed_only_as_often_as_its_tests_need() {
    let mut node = Node::new(A, arp_group());
    node.host.links = ["eth8", "eth9"];
    node.after(2_000);
    node.actions.clear();
    let (end, mut assessments) = (node.host.now + ms(10_000), 0);
    while node.host.now < end {
        node.host.now = node.assessor.deadline().unwrap().saturating_sub(ms(20));
        node.after(20);
        assessments += 1;
    }
    let is_test = |action: &&Action| matches!(action, Action::Examine(Examination::Link(it)) if it.interface == "eth0");
    let tests = node.actions.iter().filter(is_test).count();
    assert!((10..=11).contains(&tests), "{tests} tests");
    assert!(assessments <= 32, "{assessments} assessments");
}
