//! Finds out who answers on the client network.
//!
//! The tests of interfaces and of new VIPs, the probe of another node's VIPs, and the probe before a
//! pair's fence all use this prober. Its caller has the sockets: it performs each [`Step`], and passes
//! on what it receives.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    time::Duration,
};

pub use super::budget::{ROUNDS, Request, Subject};
use super::{
    budget::{Admission, Budget, Priority},
    host::MacAddress,
};
use crate::time::Instant;

/// The length of a round, and when the answers are evaluated.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// After an eighth of each round and at its end, because most replies arrive immediately.
    Eager(Duration),
    /// Only at the end of each round, so that a second machine with the same address is noticed.
    Thorough(Duration),
}

/// Addresses of which one has to answer.
#[derive(Clone, Debug)]
pub struct Question {
    pub subject: Subject,
    pub addresses: Vec<IpAddr>,
    /// How many of them each round asks. The next round continues with the following ones.
    per_round: usize,
}

impl Question {
    pub fn any(subject: Subject, addresses: Vec<IpAddr>, per_round: usize) -> Self {
        Self { subject, addresses, per_round }
    }

    /// Returns one question for each address.
    pub fn each(subject: Subject, addresses: impl IntoIterator<Item = IpAddr>) -> Vec<Self> {
        addresses.into_iter().map(|address| Self::any(subject, vec![address], 1)).collect()
    }
}

#[derive(Clone, Debug)]
pub struct Probe {
    pub questions: Vec<Question>,
    pub pace: Pace,
    pub priority: Priority,
}

impl Probe {
    /// Returns the probe that finds all machines that answer for each of these addresses.
    pub fn who_has(subject: Subject, addresses: Vec<IpAddr>) -> Self {
        let pace = Pace::Thorough(Duration::from_millis(100));
        Self { questions: Question::each(subject, addresses), pace, priority: Priority::Routine }
    }
}

/// The caller sends the requests, and then collects replies for this long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub ask: Vec<Request>,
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

    /// Returns each address that was asked, with the MAC addresses that have replied for it.
    pub fn responders(&self) -> Vec<(IpAddr, Vec<MacAddress>)> {
        let mut all: Vec<_> = self.silent.iter().map(|address| (*address, Vec::new())).collect();
        all.extend(self.answered.iter().map(|(address, macs)| (*address, macs.iter().copied().collect())));
        all.sort();
        all
    }
}

/// What the caller is waiting for.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Some requests of this round have not been sent.
    Budget,
    EarlyReplies {
        rest: Duration,
    },
    EndOfRound,
}

#[derive(Clone, Debug)]
pub struct Prober {
    interface: u32,
    /// The probe, without the questions that have been answered.
    open: Probe,
    stage: Stage,
    /// Rounds are counted from 1.
    round: u32,
    unsent: VecDeque<(IpAddr, Subject)>,
    answers: Answers,
}

impl Prober {
    /// Begins a probe on the interface with this index.
    pub fn new(interface: u32, mut probe: Probe) -> Self {
        let mut answers = Answers::default();
        for question in &mut probe.questions {
            question.addresses.retain(|address| !answers.silent.contains(address));
            question.addresses.truncate(question.per_round * ROUNDS as usize);
            answers.silent.extend(&question.addresses);
        }
        probe.questions.retain(|question| !question.addresses.is_empty());
        Self { interface, open: probe, stage: Stage::EndOfRound, round: 0, unsent: VecDeque::new(), answers }
    }

    pub fn answers(&self) -> &Answers {
        &self.answers
    }

    /// Whether an echo reply is a useful answer. It does not show which machine has sent it.
    pub fn accepts_pings(&self) -> bool {
        !matches!(self.open.pace, Pace::Thorough(_))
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

    /// Returns the next step, or `None` if all questions are answered, `is_enough` accepts the answers, or
    /// the last round is over.
    pub fn next_step(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        is_enough: impl Fn(&Answers) -> bool,
    ) -> Option<Step> {
        self.close_answered_questions(budget);
        if self.open.questions.is_empty() || is_enough(&self.answers) {
            return None;
        }
        match self.stage {
            Stage::Budget => {}
            Stage::EarlyReplies { rest } => {
                self.stage = Stage::EndOfRound;
                return Some(Step { ask: Vec::new(), wait: rest });
            }
            Stage::EndOfRound if self.round >= ROUNDS => return None,
            Stage::EndOfRound => self.begin_round(),
        }
        Some(self.send(now, budget))
    }

    fn close_answered_questions(&mut self, budget: &mut Budget) {
        let answered = &self.answers.answered;
        let is_answered = |question: &mut Question| question.addresses.iter().any(|it| answered.contains_key(it));
        for question in self.open.questions.extract_if(.., is_answered) {
            for address in question.addresses.iter().filter(|address| answered.contains_key(address)) {
                budget.on_answer(self.interface, *address);
            }
        }
    }

    fn begin_round(&mut self) {
        for Question { subject, addresses, per_round } in &self.open.questions {
            let in_turn = addresses.iter().cycle().skip(self.round as usize * per_round);
            self.unsent.extend(in_turn.take(addresses.len().min(*per_round)).map(|address| (*address, *subject)));
        }
        self.round += 1;
    }

    /// Sends as much of the round as the budget allows. The wait for replies begins after its last request.
    fn send(&mut self, now: Instant, budget: &mut Budget) -> Step {
        let mut ask = Vec::new();
        while let Some(&(address, subject)) = self.unsent.front() {
            match budget.admit(now, self.interface, address, subject, self.open.priority) {
                Admission::Send(request) => ask.push(request),
                Admission::Skip => {}
                Admission::WaitUntil(_)
                    if self.open.priority == Priority::Urgent && self.round > 1 && subject == Subject::Neighbor => {}
                Admission::WaitUntil(due) => {
                    self.stage = Stage::Budget;
                    // The requests that were sent may already settle the probe.
                    let (Pace::Eager(length) | Pace::Thorough(length)) = self.open.pace;
                    return Step { ask, wait: due.since(now).min(length) };
                }
            }
            self.unsent.pop_front();
        }
        match self.open.pace {
            Pace::Eager(length) => {
                let wait = length / 8;
                self.stage = Stage::EarlyReplies { rest: length - wait };
                Step { ask, wait }
            }
            Pace::Thorough(length) => {
                self.stage = Stage::EndOfRound;
                Step { ask, wait: length }
            }
        }
    }
}

#[cfg(test)]
mod tests;
