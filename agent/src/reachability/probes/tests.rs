use super::*;
use crate::components::testing::{B, C, Fixture, OWN_MAC, VIP, add_key, cluster, sent, three_nodes, web};

const OTHER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 9];

/// A node that has just started its group.
struct Owner {
    node: Fixture,
    probes: Probes,
}

impl Owner {
    fn new(text: &str) -> Self {
        let (mut node, mut probes) = (Fixture::new(text), Probes::default());
        assert!(node.deliver(&mut probes, Event::GroupStarted(web(), 1)).is_empty());
        Self { node, probes }
    }

    fn next_request(&mut self) -> (VoterId, ProbeRequest) {
        match &sent(self.node.await_deadline(&mut self.probes))[..] {
            [(to, PeerMessage::ProbeRequest(request))] => (*to, request.clone()),
            other => panic!("expected one probe request: {other:?}"),
        }
    }

    fn reply(&mut self, (by, request): (VoterId, ProbeRequest), macs: &[[u8; 6]], ping: Option<bool>) -> Vec<Action> {
        let ProbeRequest { group, epoch, number, .. } = request;
        let (found, pinged) = (vec![(VIP, macs.to_vec())], Vec::from_iter(ping.map(|answered| (VIP, answered))));
        self.node.receive(
            &mut self.probes,
            by,
            PeerMessage::ProbeReply(ProbeReply {
                group,
                epoch,
                number,
                found,
                pinged,
                no_route: Vec::new(),
                known_to_answer: Vec::new(),
            }),
        )
    }

    /// Answers the next probe.
    fn probe(&mut self, macs: &[[u8; 6]], ping: Option<bool>) -> Vec<Action> {
        let request = self.next_request();
        self.reply(request, macs, ping)
    }

    fn problems(&mut self) -> Option<Vec<String>> {
        self.probes.status(&self.node.snapshot(), &web()).map(|status| status.problems)
    }

    fn next_probe_in(&self) -> Nanos {
        self.probes.deadline().unwrap() - self.node.now
    }
}

fn announces(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Job(Job::Announce(_))))
}

#[test]
fn a_reachable_vip_is_probed_at_once_then_with_a_ping_and_then_regularly() {
    let mut owner = Owner::new(&cluster());
    assert_eq!((owner.next_probe_in(), owner.problems()), (FIRST_DELAY, None));
    let first = owner.next_request();
    assert_eq!((first.0, first.1.ping, &first.1.addresses), (B, false, &vec![VIP]));
    let actions = owner.reply(first, &[OWN_MAC], None);
    assert!(matches!(&actions[..], [Action::Mark(_, Mark::ProbeSucceeded { by, .. })] if by == "b"), "{actions:?}");
    assert_eq!((owner.next_probe_in(), owner.problems()), (FIRST_PING_DELAY, Some(Vec::new())));

    let second = owner.next_request();
    assert!(second.1.ping);
    assert!(owner.reply(second, &[OWN_MAC], Some(true)).is_empty());
    assert_eq!(owner.next_probe_in(), HEALTHY_INTERVAL);
}

#[test]
fn a_missing_or_foreign_answer_is_reported_and_causes_an_announcement() {
    for (macs, problem) in [
        (&[][..], "no ARP or NDP reply for 192.0.2.10"),
        (&[OTHER_MAC], "02:00:00:00:00:09 answers for 192.0.2.10"),
        (&[OWN_MAC, OTHER_MAC], "02:00:00:00:00:09 answers for 192.0.2.10, in addition to this node"),
    ] {
        let mut owner = Owner::new(&cluster());
        let actions = owner.probe(macs, None);
        assert!(matches!(actions[0], Action::Mark(_, Mark::ProbeFailed { .. })) && announces(&actions), "{actions:?}");
        assert_eq!(owner.problems().unwrap(), [problem]);
        assert_eq!(owner.next_probe_in(), FAILING_INTERVAL);
    }
}

#[test]
fn announcements_slow_down_during_a_long_failure_and_the_recovery_causes_one_more() {
    let mut owner = Owner::new(&cluster());
    let announced: Vec<u32> = (0..70).filter(|_| announces(&owner.probe(&[], None))).collect();
    assert_eq!(announced, Vec::from_iter((0..ANNOUNCEMENTS).chain([60])));
    assert!(announces(&owner.probe(&[OWN_MAC], None)));
    assert!(!announces(&owner.probe(&[OWN_MAC], None)));
}

#[test]
fn an_unanswered_ping_is_a_problem_only_after_an_answered_one() {
    let mut owner = Owner::new(&cluster());
    for (answered, problems) in [(false, 0), (true, 0), (false, 1), (true, 0)] {
        owner.probe(&[OWN_MAC], Some(answered));
        assert_eq!(owner.problems().unwrap().len(), problems);
    }
}

#[test]
fn only_the_virtual_mac_may_answer_for_a_group_that_has_one() {
    let mut owner = Owner::new(&add_key(&cluster(), "web", "virtual_mac = \"02:00:00:00:00:09\""));
    assert!(!announces(&owner.probe(&[OTHER_MAC], None)));
    assert!(announces(&owner.probe(&[OWN_MAC], None)));
}

#[test]
fn another_machine_may_answer_for_a_withheld_vip() {
    let mut owner = Owner::new(&cluster());
    owner.node.active.withheld.moved.insert(VIP);
    assert!(!announces(&owner.probe(&[OTHER_MAC], None)));
    assert_eq!(owner.problems(), Some(Vec::new()));
}

#[test]
fn after_a_timeout_the_next_member_is_asked_and_the_late_reply_is_ignored() {
    let mut owner = Owner::new(&three_nodes());
    let first = owner.next_request();
    assert_eq!(owner.next_probe_in(), REPLY_TIMEOUT);
    assert_eq!([first.0, owner.next_request().0, owner.next_request().0], [B, C, B]);
    assert!(owner.reply(first, &[OTHER_MAC], None).is_empty());
    assert_eq!(owner.problems(), None);
}

#[test]
fn members_that_cannot_probe_are_not_asked() {
    let faults: [fn(&mut Fixture); 3] = [
        |node| node.disconnect(B),
        |node| node.reports.get_mut(&B).unwrap().interfaces_up = false,
        |node| node.reports.get_mut(&B).unwrap().protocol = Protocol::default(),
    ];
    for fault in faults {
        // The arbiter is not on the client network either.
        let mut owner = Owner::new(&cluster());
        fault(&mut owner.node);
        assert!(owner.node.await_deadline(&mut owner.probes).is_empty());
        assert_eq!(owner.next_probe_in(), NO_PROBER_INTERVAL);
    }
}

#[test]
fn a_network_change_brings_the_next_probe_forward_but_does_not_flood() {
    let mut owner = Owner::new(&cluster());
    owner.probe(&[OWN_MAC], None);
    owner.node.deliver(&mut owner.probes, Event::NetworkChanged);
    assert_eq!(owner.next_probe_in(), FAILING_INTERVAL);
}

#[test]
fn probes_end_when_the_group_is_lost() {
    let mut owner = Owner::new(&cluster());
    owner.probe(&[OWN_MAC], None);
    owner.node.hand_over(B);
    assert_eq!(owner.problems(), None);
    assert!(owner.node.await_deadline(&mut owner.probes).is_empty());
    assert_eq!(owner.probes.deadline(), None);
}

#[test]
fn the_request_of_another_owner_goes_to_the_listener() {
    let request = ProbeRequest { group: web(), epoch: 2, number: 7, ping: true, addresses: vec![VIP], routed: false };
    let actions =
        Fixture::new(&cluster()).receive(&mut Probes::default(), B, PeerMessage::ProbeRequest(request.clone()));
    assert!(matches!(&actions[..], [Action::Probe(B, passed)] if *passed == request), "{actions:?}");
}
