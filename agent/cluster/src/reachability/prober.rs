//! Finds out who answers on the client network.
//!
//! The test of an interface, the probe of another node's VIPs, and the probe before a pair's takeover
//! all use this prober. Its caller has the sockets: it performs each [`Step`], and passes on what it
//! receives.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use super::host::MacAddress;

/// The most requests for each address. A single one may be lost.
pub const ROUNDS: u32 = 3;

/// The length of a round, and when the answers are evaluated.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// After an eighth of each round and at its end, because most replies arrive immediately.
    Eager(Duration),
    /// Only at the end of each round, so that a second machine with the same address is noticed.
    Thorough(Duration),
}

/// The caller sends a request to each address, and then collects replies for this long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub ask: Vec<IpAddr>,
    pub wait: Duration,
}

/// Something that another machine has sent from an address.
#[derive(Clone, Copy, Debug)]
pub enum Packet {
    /// A reply to an ARP request or to a neighbor solicitation.
    NeighborReply(MacAddress),
    /// An ARP packet or a neighbor advertisement that was not requested.
    Unsolicited,
    EchoReply,
}

/// The result of a probe. Addresses that could not be asked are not in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answers {
    silent: BTreeSet<IpAddr>,
    /// The MAC addresses that have replied. An echo reply adds none.
    answered: BTreeMap<IpAddr, BTreeSet<MacAddress>>,
}

impl Answers {
    /// Returns whether any of the addresses has answered, or `None` if none of them was asked.
    pub fn any_of(&self, addresses: &[IpAddr]) -> Option<bool> {
        if addresses.iter().any(|address| self.answered.contains_key(address)) {
            Some(true)
        } else if addresses.iter().any(|address| self.silent.contains(address)) {
            Some(false)
        } else {
            None
        }
    }

    pub fn has_any(&self) -> bool {
        !self.answered.is_empty()
    }

    pub fn is_complete(&self) -> bool {
        self.silent.is_empty()
    }

    /// Returns each address that was asked, with the MAC addresses that have replied for it.
    pub fn responders(&self) -> Vec<(IpAddr, Vec<MacAddress>)> {
        let mut all: Vec<_> = self.silent.iter().map(|address| (*address, Vec::new())).collect();
        all.extend(self.answered.iter().map(|(address, macs)| (*address, macs.iter().copied().collect())));
        all.sort();
        all
    }
}

/// What the caller is waiting for. Rounds are counted from 1.
#[derive(Clone, Copy, Debug)]
enum Stage {
    NotStarted,
    EarlyReplies { round: u32, rest: Duration },
    EndOfRound { round: u32 },
}

#[derive(Clone, Debug)]
pub struct Prober {
    pace: Pace,
    stage: Stage,
    answers: Answers,
}

impl Prober {
    pub fn new(addresses: impl IntoIterator<Item = IpAddr>, pace: Pace) -> Self {
        let answers = Answers { silent: addresses.into_iter().collect(), answered: BTreeMap::new() };
        Self { pace, stage: Stage::NotStarted, answers }
    }

    pub fn answers(&self) -> &Answers {
        &self.answers
    }

    pub fn observe(&mut self, from: IpAddr, packet: Packet) {
        let mac = match packet {
            Packet::NeighborReply(mac) => Some(mac),
            Packet::EchoReply => None,
            // It does not prove that this machine's packets arrive.
            Packet::Unsolicited => return,
        };
        let was_silent = self.answers.silent.remove(&from);
        if was_silent || self.answers.answered.contains_key(&from) {
            self.answers.answered.entry(from).or_default().extend(mac);
        }
    }

    /// Returns the next step, or `None` if `is_enough` accepts the answers or the last round is over.
    pub fn next_step(&mut self, is_enough: impl Fn(&Answers) -> bool) -> Option<Step> {
        match self.stage {
            Stage::NotStarted => Some(self.begin_round(1)),
            _ if is_enough(&self.answers) => None,
            Stage::EarlyReplies { round, rest } => {
                self.stage = Stage::EndOfRound { round };
                Some(Step { ask: Vec::new(), wait: rest })
            }
            Stage::EndOfRound { round: ROUNDS } => None,
            Stage::EndOfRound { round } => Some(self.begin_round(round + 1)),
        }
    }

    fn begin_round(&mut self, round: u32) -> Step {
        let ask = self.answers.silent.iter().copied().collect();
        match self.pace {
            Pace::Eager(length) => {
                let wait = length / 8;
                self.stage = Stage::EarlyReplies { round, rest: length - wait };
                Step { ask, wait }
            }
            Pace::Thorough(length) => {
                self.stage = Stage::EndOfRound { round };
                Step { ask, wait: length }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reachability::testing::{GATEWAY, OTHER_MAC, OWN_MAC, VIP, ms};

    #[test]
    fn silence_is_concluded_only_after_three_full_rounds() {
        for pace in [Pace::Eager(ms(15)), Pace::Thorough(ms(15))] {
            let mut prober = Prober::new([VIP], pace);
            let steps: Vec<Step> = std::iter::from_fn(|| prober.next_step(Answers::is_complete)).collect();
            assert_eq!(steps.iter().map(|step| step.wait).sum::<Duration>(), ms(45));
            assert_eq!(steps.iter().filter(|step| step.ask == [VIP]).count(), 3);
            assert_eq!(prober.answers().any_of(&[VIP]), Some(false));
        }
    }

    #[test]
    fn an_eager_probe_ends_early_when_the_answers_are_enough() {
        let mut prober = Prober::new([VIP, GATEWAY], Pace::Eager(ms(40)));
        assert_eq!(prober.next_step(Answers::has_any).unwrap().wait, ms(5));
        prober.observe(GATEWAY, Packet::EchoReply);
        assert_eq!(prober.next_step(Answers::has_any), None);
        assert_eq!(prober.answers().any_of(&[VIP, GATEWAY]), Some(true));
    }

    #[test]
    fn every_responder_is_recorded_and_only_silent_addresses_are_asked_again() {
        let mut prober = Prober::new([VIP, GATEWAY], Pace::Thorough(ms(100)));
        prober.next_step(Answers::is_complete);
        prober.observe(VIP, Packet::NeighborReply(OWN_MAC));
        prober.observe(VIP, Packet::NeighborReply(OTHER_MAC));
        assert_eq!(prober.next_step(Answers::is_complete).unwrap().ask, [GATEWAY]);
        assert_eq!(prober.answers().responders(), [(GATEWAY, vec![]), (VIP, vec![OWN_MAC, OTHER_MAC])]);
    }

    #[test]
    fn announcements_and_addresses_that_were_not_asked_do_not_count() {
        let mut prober = Prober::new([VIP], Pace::Eager(ms(40)));
        prober.observe(VIP, Packet::Unsolicited);
        prober.observe(GATEWAY, Packet::NeighborReply(OTHER_MAC));
        assert!(!prober.answers().has_any());
        assert_eq!(prober.answers().any_of(&[GATEWAY]), None);
    }
}
