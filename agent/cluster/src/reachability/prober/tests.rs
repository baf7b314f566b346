use proptest::prelude::*;

use super::*;
use crate::reachability::{
    budget::LIMIT,
    testing::{GATEWAY, OTHER_MAC, OWN_MAC, VIP, at, ms},
};

fn host(number: u8) -> IpAddr {
    [198, 51, 100, number].into()
}

fn pair_probe(vips: Vec<IpAddr>) -> Probe {
    let questions = vec![Question::any(Subject::Target, vec![GATEWAY], 1), Question::any(Subject::Vip, vips, 1)];
    Probe { questions, pace: Pace::Eager(ms(15)), priority: Priority::Decisive }
}

/// A port, and the requests that have left it.
#[derive(Default)]
struct Port {
    budget: Budget,
    now: Instant,
    sent: Vec<(Instant, Request)>,
}

impl Port {
    /// Runs a probe, in which these addresses answer after their delays. Returns how long it took.
    fn run(&mut self, probe: Probe, responders: &[(IpAddr, u64)]) -> (Answers, Duration) {
        let began = self.now;
        let mut prober = Prober::new(1, probe);
        while let Some(step) = prober.next_step(self.now, &mut self.budget, |_| false) {
            self.sent.extend(step.ask.iter().map(|request| (self.now, *request)));
            self.now += step.wait;
            for (sent, request) in self.sent.iter().filter(|(sent, _)| *sent >= began) {
                if responders
                    .iter()
                    .any(|(address, delay)| *address == request.address && *sent + ms(*delay) <= self.now)
                {
                    prober.observe(request.address, Packet::NeighborReply(OTHER_MAC));
                }
            }
        }
        (prober.answers().clone(), self.now.since(began))
    }

    fn requests_for(&self, address: IpAddr) -> Vec<Request> {
        self.sent.iter().map(|(_, request)| *request).filter(|request| request.address == address).collect()
    }

    fn most_in_one_second(&self) -> usize {
        let from =
            |start: Instant| self.sent.iter().filter(|(sent, _)| (start..start + ms(1_000)).contains(sent)).count();
        self.sent.iter().map(|(start, _)| from(*start)).max().unwrap_or(0)
    }
}

#[test]
fn a_vip_is_silent_only_after_three_requests_of_the_same_probe() {
    let mut port = Port::default();
    for probes in 1..=8 {
        let (answers, took) = port.run(pair_probe(vec![VIP]), &[(GATEWAY, 0)]);
        assert_eq!(answers.any_of(&[VIP]), Some(false));
        assert!(took == ms(45) || 4 * probes > LIMIT, "{took:?}");
        assert_eq!(port.requests_for(VIP).len(), 3 * probes);
    }
}

#[test]
fn alternatives_are_asked_in_turn_until_one_answers() {
    let mut port = Port::default();
    let (answers, _) = port.run(pair_probe((1..=16).map(host).collect()), &[(GATEWAY, 0), (host(2), 0)]);
    assert_eq!(answers.any_of(&[host(2)]), Some(true));
    assert_eq!(port.sent.iter().map(|(_, request)| request.address).collect::<Vec<_>>(), [GATEWAY, host(1), host(2)]);
}

#[test]
fn a_dead_target_is_asked_less_often_and_found_when_it_returns() {
    let mut port = Port::default();
    while port.now < at(5_000) {
        port.run(pair_probe(Vec::new()), &[]);
    }
    assert!(port.most_in_one_second() <= 8, "{}", port.most_in_one_second());
    let returned = port.now;
    while !port.run(pair_probe(Vec::new()), &[(GATEWAY, 0)]).0.has_any() {
        assert!(port.now < returned + ms(300));
    }
}

#[test]
fn an_address_that_has_answered_this_machine_is_never_suspected_of_ignoring_it() {
    let mut port = Port::default();
    for responders in [&[][..], &[(VIP, 0)], &[]] {
        port.run(pair_probe(vec![VIP]), responders);
    }
    let suspected: Vec<bool> = port.requests_for(VIP).iter().map(|request| request.may_ignore_own_address).collect();
    assert_eq!(suspected, [false, true, true, false, false, false, false]);
}

#[test]
fn every_responder_is_recorded_but_no_announcement_and_no_stranger() {
    let mut prober = Prober::new(1, Probe::who_has(Subject::Vip, vec![VIP, GATEWAY]));
    prober.observe(VIP, Packet::NeighborReply(OWN_MAC));
    prober.observe(VIP, Packet::NeighborReply(OTHER_MAC));
    prober.observe(GATEWAY, Packet::Unsolicited);
    prober.observe(host(1), Packet::NeighborReply(OTHER_MAC));
    assert_eq!(prober.answers().responders(), [(GATEWAY, vec![]), (VIP, vec![OWN_MAC, OTHER_MAC])]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(63), ..ProptestConfig::default() })]

    #[test]
    fn no_series_of_probes_exceeds_the_limit(probes in prop::collection::vec((0..3usize, 1..20u8, any::<bool>()), 1..20)) {
        let mut port = Port::default();
        for (subject, count, is_urgent) in probes {
            let subject = [Subject::Target, Subject::Neighbor, Subject::Vip][subject];
            let priority = if is_urgent { Priority::Urgent } else { Priority::Routine };
            let questions = Question::each(subject, (1..=count).map(host));
            let (answers, _) = port.run(Probe { questions, pace: Pace::Eager(ms(40)), priority }, &[(host(3), 0)]);
            prop_assert_eq!(answers.has_any(), count >= 3);
        }
        prop_assert!(port.most_in_one_second() <= LIMIT);
    }
}
