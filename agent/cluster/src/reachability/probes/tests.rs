use super::{schedule::*, *};
use crate::{
    reachability::testing::*,
    test_bench::{A, ARBITER, B, web},
};

/// A node that has just started its group.
struct Owner {
    host: FakeHost,
    layout: Layout,
    probes: Probes,
}

impl Owner {
    fn new(group: GroupLayout) -> Self {
        let mut probes = Probes::default();
        probes.start(at(0), &group, 1);
        Self { host: FakeHost::new(A), layout: layout(group), probes }
    }

    fn await_deadline(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.host.now = self.probes.deadline().unwrap();
        self.probes.send_due(self.host.now, &self.host, &self.layout, &mut actions);
        actions
    }

    fn next_request(&mut self) -> (VoterId, ProbeRequest) {
        match &self.await_deadline()[..] {
            [Action::RequestProbe(to, request)] => (*to, request.clone()),
            other => panic!("expected one probe request: {other:?}"),
        }
    }

    fn reply(
        &mut self,
        (by, request): (VoterId, ProbeRequest),
        macs: &[MacAddress],
        ping: Option<bool>,
    ) -> Vec<Action> {
        let mut reply = ProbeReply::new(&request, vec![(VIP, macs.to_vec())]);
        reply.pinged.extend(ping.map(|is_answered| (VIP, is_answered)));
        self.probes.on_reply(self.host.now, &self.host, by, &reply)
    }

    /// Answers the next probe.
    fn probe(&mut self, macs: &[MacAddress], ping: Option<bool>) -> Vec<Action> {
        let request = self.next_request();
        self.reply(request, macs, ping)
    }

    /// Answers the next probe of a routed VIP with a missed ping.
    fn miss_ping(&mut self, change: fn(&mut ProbeReply)) -> Pings {
        let (by, request) = self.next_request();
        let mut reply = ProbeReply { pinged: vec![(VIP, false)], ..ProbeReply::new(&request, Vec::new()) };
        change(&mut reply);
        self.probes.on_reply(self.host.now, &self.host, by, &reply);
        self.probes.summary(&self.host, &web()).pings
    }

    fn problems(&self) -> Option<Vec<String>> {
        self.probes.last_result(&web(), 1).map(|result| result.problems.clone())
    }

    fn next_probe_in(&self) -> Duration {
        self.probes.deadline().unwrap().since(self.host.now)
    }
}

fn announces(actions: &[Action]) -> bool {
    actions.contains(&Action::Announce(web()))
}

#[test]
fn a_reachable_vip_is_probed_at_once_then_with_a_ping_and_then_regularly() {
    let mut owner = Owner::new(arp_group());
    assert_eq!((owner.next_probe_in(), owner.problems()), (FIRST_DELAY, None));
    let first = owner.next_request();
    assert_eq!((first.0, first.1.ping, &first.1.addresses), (B, false, &vec![VIP]));
    let actions = owner.reply(first, &[OWN_MAC], None);
    assert!(
        matches!(&actions[..], [Action::RecordProbe(note)] if note.by == B && note.problems.is_empty()),
        "{actions:?}"
    );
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
        let mut owner = Owner::new(arp_group());
        let actions = owner.probe(macs, None);
        assert!(
            matches!(actions[..], [Action::LogProbe(_), Action::RecordProbe(_), Action::Announce(_)]),
            "{actions:?}"
        );
        assert_eq!(owner.problems().unwrap(), [problem]);
        assert_eq!(owner.next_probe_in(), FAILING_INTERVAL);
    }
}

#[test]
fn announcements_slow_down_during_a_long_failure_and_the_recovery_causes_one_more() {
    let mut owner = Owner::new(arp_group());
    let announced: Vec<u32> = (0..70).filter(|_| announces(&owner.probe(&[], None))).collect();
    assert_eq!(announced, Vec::from_iter((0..ANNOUNCEMENTS).chain([60])));
    assert!(announces(&owner.probe(&[OWN_MAC], None)));
    assert!(!announces(&owner.probe(&[OWN_MAC], None)));
}

#[test]
fn an_unanswered_ping_is_a_problem_only_after_an_answered_one() {
    let mut owner = Owner::new(arp_group());
    for (answered, problems) in [(false, 0), (true, 0), (false, 1), (true, 0)] {
        owner.probe(&[OWN_MAC], Some(answered));
        assert_eq!(owner.problems().unwrap().len(), problems);
    }
}

#[test]
fn after_a_timeout_the_next_member_is_asked_and_the_late_reply_is_ignored() {
    let mut owner = Owner::new(GroupLayout { probers: vec![B, ARBITER], ..arp_group() });
    let first = owner.next_request();
    assert_eq!(owner.next_probe_in(), REPLY_TIMEOUT);
    assert_eq!([first.0, owner.next_request().0, owner.next_request().0], [B, ARBITER, B]);
    assert!(owner.reply(first, &[OTHER_MAC], None).is_empty());
    assert_eq!(owner.problems(), None);
}

#[test]
fn no_probe_is_sent_if_it_could_not_succeed() {
    let faults: [fn(&mut FakeHost); 5] = [
        |host| {
            host.bench.sending.remove(&B);
            host.bench.pass_ms(100);
        },
        |host| host.bench.report(B, |report| report.interfaces_up = false),
        |host| host.bench.report(B, |report| report.protocol = Protocol::default()),
        |host| host.holds_lease = false,
        |host| host.run = Run::VipsDown,
    ];
    for fault in faults {
        let mut owner = Owner::new(arp_group());
        fault(&mut owner.host);
        assert!(owner.await_deadline().is_empty());
        assert_eq!(owner.next_probe_in(), NO_PROBER_INTERVAL);
        assert!(!owner.probes.summary(&owner.host, &web()).awaits_first);
    }
}

#[test]
fn a_network_change_brings_the_next_probe_forward_but_does_not_flood() {
    let mut owner = Owner::new(arp_group());
    owner.probe(&[OWN_MAC], None);
    owner.probes.repeat_soon(owner.host.now);
    assert_eq!(owner.next_probe_in(), FAILING_INTERVAL);
}

#[test]
fn probes_end_when_the_epoch_is_over() {
    let mut owner = Owner::new(arp_group());
    owner.probes.start(at(0), &arp_group(), 0);
    assert!(owner.await_deadline().is_empty());
    assert_eq!(owner.probes.deadline(), None);
}

#[test]
fn a_waiting_decision_brings_the_probe_forward_unless_one_is_running() {
    let urgent = Advice { clients: Clients::Absent, is_urgent: true };
    let mut owner = Owner::new(bgp_group());
    assert_eq!(owner.next_probe_in(), FIRST_PING_DELAY);
    owner.probes.advise(&web(), urgent);
    assert_eq!(owner.next_probe_in(), URGENT_INTERVAL);
    owner.next_request();
    owner.probes.advise(&web(), urgent);
    assert_eq!(owner.next_probe_in(), REPLY_TIMEOUT);
}

#[test]
fn the_failure_of_a_prober_with_a_silent_link_is_discarded() {
    let mut owner = Owner::new(arp_group());
    owner.probe(&[], None);
    owner.host.receive_finding(B, Finding::Silent, None);
    assert!(owner.probe(&[], None).is_empty());
    assert_eq!(owner.problems(), None);
}

#[test]
fn pings_that_worked_under_another_owner_are_expected_until_clients_reveal_a_firewall() {
    let mut owner = Owner::new(bgp_group());
    assert_eq!(owner.miss_ping(|_| {}), Pings::Unknown);
    for (clients, expected) in
        [(Clients::Absent, Pings::Missed), (Clients::ServedNow, Pings::Unknown), (Clients::Absent, Pings::Unknown)]
    {
        owner.probes.advise(&web(), Advice { clients, is_urgent: false });
        assert_eq!(owner.miss_ping(|reply| reply.known_to_answer.push(VIP)), expected);
    }
}

#[test]
fn a_loss_just_before_a_probe_is_not_mistaken_for_a_firewall() {
    let mut owner = Owner::new(bgp_group());
    owner.probe(&[OWN_MAC], Some(true));
    for (clients, expected) in [(Clients::ServedRecently, Pings::Unknown), (Clients::Absent, Pings::Missed)] {
        owner.probes.advise(&web(), Advice { clients, is_urgent: false });
        assert_eq!(owner.miss_ping(|_| {}), expected);
    }
}

#[test]
fn a_router_without_a_route_is_not_mistaken_for_a_firewall() {
    let mut owner = Owner::new(bgp_group());
    owner.probe(&[OWN_MAC], Some(true));
    owner.probes.advise(&web(), Advice { clients: Clients::ServedNow, is_urgent: false });
    assert_eq!(owner.miss_ping(|reply| reply.no_route.push(VIP)), Pings::NoRoute);
    assert_eq!(owner.miss_ping(|_| {}), Pings::Missed);
}

#[test]
fn a_prober_remembers_its_results_while_the_group_is_served() {
    let (_, request) = Owner::new(arp_group()).next_request();
    let mut host = FakeHost::new(B);
    let mut probes = Probes::default();
    let answered = ProbeReply { pinged: vec![(VIP, true)], ..ProbeReply::new(&request, vec![(VIP, vec![OWN_MAC])]) };
    probes.on_probed(at(0), &host, answered);
    host.peer_failed_at = Some(at(1));
    let silent = ProbeReply { pinged: vec![(VIP, false)], ..ProbeReply::new(&request, vec![(VIP, Vec::new())]) };
    assert_eq!(probes.on_probed(at(2), &host, silent).known_to_answer, [VIP]);
    assert_eq!(probes.vips_answer(at(6_999), [arp_group()].iter()), Some(true));
    assert_eq!(probes.vips_answer(at(7_000), [arp_group()].iter()), None);
}
