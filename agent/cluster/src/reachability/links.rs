//! Decides whether a client interface passes packets.
//!
//! Missing heartbeats only raise a doubt, because a firewall may drop them. A [`LinkTest`] settles it
//! with ARP and NDP. A *target* is a machine that stands for the clients' side of the network: a
//! gateway, a BGP neighbor or a configured probe target.

use std::{net::IpAddr, time::Duration};

use super::{
    Evidence, Finding,
    budget::Priority,
    prober::{Answers, Pace, Probe, Question, Subject},
    situation::Situation,
};
use crate::{ids::Role, time::Instant};

/// The usual time between two tests.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time between tests that are not needed to notice a fault. Gateways limit their replies.
const RELAXED_INTERVAL: Duration = Duration::from_secs(10);
/// The time between tests during the first [`URGENT_PERIOD`] of a silence.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);
const URGENT_PERIOD: Duration = Duration::from_secs(3);
/// How long the heartbeats are watched closely after another node has reported a silence.
const ALERT_PERIOD: Duration = Duration::from_millis(200);
const ROUND: Duration = Duration::from_millis(40);
/// A test that takes longer is waiting for the budget. A silent owner does not wait for its result.
const TEST_TIME: Duration = Duration::from_millis(140);

/// A request to find out who answers on an interface. It ends as soon as a target answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkTest {
    pub interface: String,
    /// The BGP neighbors. The host adds the other targets.
    pub routers: Vec<IpAddr>,
    pub scope: Scope,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    Targets,
    /// The interface is in doubt, so these members and some recent neighbors are asked too.
    Everyone {
        members: Vec<IpAddr>,
    },
}

impl LinkTest {
    /// Returns whom to ask. `neighbors` reads the neighbor table.
    pub fn probe(&self, targets: &[IpAddr], neighbors: impl FnOnce() -> Vec<IpAddr>) -> Probe {
        let mut questions = vec![Question::any(Subject::Target, targets.to_vec(), targets.len())];
        let mut priority = Priority::Routine;
        if let Scope::Everyone { members } = &self.scope {
            priority = Priority::Urgent;
            questions.extend(Question::each(Subject::Neighbor, members.iter().copied()));
            questions.push(Question::any(Subject::Neighbor, neighbors(), if members.is_empty() { 2 } else { 1 }));
        }
        Probe { questions, pace: Pace::Eager(ROUND), priority }
    }
}

/// The result of a [`LinkTest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkAnswers {
    pub targets: Vec<IpAddr>,
    pub all: Answers,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LinkState {
    /// There is no evidence either way.
    #[default]
    Unknown,
    /// The interface is down or has no carrier.
    Down,
    Connected,
    /// No machine answers, although one should.
    Silent,
    /// Both the targets and another node are gone. Neighbors that still answer are taken to be on the
    /// same wrong side of a partition.
    Partitioned,
}

impl LinkState {
    pub fn finding(self) -> Finding {
        match self {
            Self::Unknown => Finding::Unverified,
            Self::Connected => Finding::Connected,
            Self::Down | Self::Silent | Self::Partitioned => Finding::Silent,
        }
    }

    pub fn evidence(self, interface: &str) -> Evidence {
        let reason = match self {
            Self::Unknown => String::new(),
            Self::Down => format!("{interface} is down"),
            Self::Connected => format!("other machines answer on {interface}"),
            Self::Silent => format!("{interface} has a carrier, but no machine answers on it"),
            Self::Partitioned => format!("{interface} is cut off from the gateway and from another node"),
        };
        Evidence::new(self.finding(), reason)
    }
}

/// What the tests have shown about an interface's targets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Targets {
    #[default]
    Absent,
    /// Their silence proves nothing.
    NeverAnswered,
    HaveAnswered,
    /// One has answered before, and none answered in the last test.
    Lost,
}

impl Targets {
    /// Returns the state after a test. `answered` is `None` if the test asked no target.
    fn after(self, answered: Option<bool>) -> Self {
        match (self, answered) {
            (_, Some(true)) => Self::HaveAnswered,
            (Self::Absent | Self::NeverAnswered, Some(false)) => Self::NeverAnswered,
            (Self::HaveAnswered | Self::Lost, Some(false)) => Self::Lost,
            // A loss counts only while tests confirm it. The earlier answers are still known.
            (Self::Lost, None) => Self::HaveAnswered,
            (unchanged, None) => unchanged,
        }
    }
}

#[derive(Debug, Default)]
enum Test {
    #[default]
    Due,
    Running {
        began_at: Instant,
        began_in: Situation,
        scope: Scope,
    },
    Scheduled {
        at: Instant,
    },
}

/// The state machine of one client interface.
#[derive(Debug, Default)]
pub(super) struct LinkWatch {
    state: LinkState,
    targets: Targets,
    test: Test,
    situation: Situation,
    /// When the situation or the finding last changed.
    changed_at: Instant,
}

impl LinkWatch {
    pub fn state(&self) -> LinkState {
        self.state
    }

    pub fn has_target(&self) -> bool {
        self.targets != Targets::Absent
    }

    pub fn is_calm(&self) -> bool {
        self.state == LinkState::Connected && !self.is_in_doubt()
    }

    pub fn next_test(&self) -> Option<Instant> {
        match self.test {
            Test::Scheduled { at } if self.situation.is_up => Some(at),
            Test::Scheduled { .. } | Test::Due | Test::Running { .. } => None,
        }
    }

    /// Whether another node has just reported a fault that this one may share.
    pub fn is_alerted(&self, now: Instant) -> bool {
        !self.situation.silent_nodes.is_empty() && now < self.changed_at + ALERT_PERIOD
    }

    /// Records the current situation. Any change makes a test due.
    pub fn observe(&mut self, now: Instant, situation: Situation) {
        if matches!(self.test, Test::Running { began_at, .. } if now >= began_at + TEST_TIME) {
            self.defer_verdict(None);
        }
        if situation == self.situation {
            return;
        }
        if !situation.is_up {
            self.state = LinkState::Down;
        } else if situation.reaches_member && situation.missing.is_empty() {
            self.state = LinkState::Connected;
        } else if self.state == LinkState::Down {
            self.state = LinkState::Unknown;
        }
        self.situation = situation;
        self.changed_at = now;
        if let Test::Scheduled { .. } = self.test {
            self.test = Test::Due;
        }
    }

    /// Begins a test if one is due, and returns whom it asks.
    pub fn begin_test(&mut self, now: Instant) -> Option<Scope> {
        let is_due = match self.test {
            Test::Due => true,
            Test::Running { .. } => false,
            Test::Scheduled { at } => now >= at,
        };
        if !is_due || !self.situation.is_up {
            return None;
        }
        let scope = self.scope();
        self.test = Test::Running { began_at: now, began_in: self.situation.clone(), scope: scope.clone() };
        Some(scope)
    }

    fn scope(&self) -> Scope {
        if self.is_in_doubt() {
            Scope::Everyone { members: self.situation.missing.iter().map(|member| member.address).collect() }
        } else {
            Scope::Targets
        }
    }

    fn is_in_doubt(&self) -> bool {
        let situation = &self.situation;
        if !situation.missing.is_empty() {
            return true;
        }
        if situation.reaches_member {
            return false;
        }
        situation.vips_answer == Some(false) || !situation.silent_nodes.is_empty() || self.targets == Targets::Lost
    }

    /// Records the result of the running test, which is `None` if the interface cannot be tested.
    pub fn finish_test(&mut self, now: Instant, answers: Option<&LinkAnswers>) {
        let Test::Running { began_at, began_in, scope } = std::mem::replace(&mut self.test, Test::Due) else { return };
        let target_answered = answers.and_then(|answers| answers.all.any_of(&answers.targets));
        if self.invalidates(&began_in, &scope) {
            return self.defer_verdict(target_answered);
        }

        let targets_before = self.targets;
        self.targets = targets_before.after(target_answered);
        let has_just_lost_targets = self.targets == Targets::Lost && targets_before != Targets::Lost;
        if has_just_lost_targets && self.situation.missing.is_empty() {
            // Perhaps only the gateway has failed. The next test decides, with the neighbors if needed.
            return self.defer_verdict(target_answered);
        }

        let state = match answers {
            Some(answers) => self.judge(&answers.all),
            None => LinkState::Unknown,
        };
        if state.finding() != self.state.finding() {
            self.changed_at = now;
        }
        self.state = state;
        if began_in == self.situation {
            // An answer to a test that has waited for the budget may be as old as that test.
            let is_stale = state == LinkState::Connected && now > began_at + TEST_TIME;
            self.test = Test::Scheduled { at: if is_stale { began_at } else { now } + self.interval(now) };
        }
    }

    /// Whether the interface has changed during a test, or the test should have asked other machines.
    /// Reports from other nodes are no such change, because a series of them would postpone the verdict.
    fn invalidates(&self, began_in: &Situation, scope: &Scope) -> bool {
        began_in.is_up != self.situation.is_up
            || began_in.reaches_member != self.situation.reaches_member
            || *scope != self.scope()
    }

    /// Leaves the verdict to the next test. A silent owner may hand its group over in the meantime, so
    /// this node must not attract it with a verdict that is now in doubt.
    fn defer_verdict(&mut self, target_answered: Option<bool>) {
        let is_unproven = self.is_in_doubt() && target_answered != Some(true);
        if self.state == LinkState::Connected && is_unproven && !self.situation.silent_nodes.is_empty() {
            self.state = LinkState::Unknown;
        }
    }

    fn judge(&self, answers: &Answers) -> LinkState {
        let situation = &self.situation;
        let has_lost_targets = self.targets == Targets::Lost;
        // A lost node is alive, but neither heartbeats nor ARP reach it on this interface.
        let mut missing_nodes = situation.missing.iter().filter(|member| member.role == Role::Node);
        let has_lost_node = missing_nodes.any(|node| answers.any_of(&[node.address]) == Some(false));

        if has_lost_targets && has_lost_node {
            return LinkState::Partitioned;
        }
        if situation.reaches_member || answers.has_any() {
            return LinkState::Connected;
        }
        if has_lost_node {
            return LinkState::Silent;
        }
        match situation.vips_answer {
            // The probe may be older than the fault that the other node has noticed.
            Some(true) if !situation.silent_nodes.is_empty() => LinkState::Unknown,
            Some(true) => LinkState::Connected,
            Some(false) => LinkState::Silent,
            None if has_lost_targets => LinkState::Silent,
            None => LinkState::Unknown,
        }
    }

    /// Returns the time until the next test.
    fn interval(&self, now: Instant) -> Duration {
        if self.state.finding() == Finding::Silent && now < self.changed_at + URGENT_PERIOD {
            return URGENT_INTERVAL;
        }
        let relies_on_targets = self.has_target() && !self.situation.reaches_member;
        // Probes that are already failing cannot reveal a further fault.
        let relies_on_neighbors = self.situation.vips_answer == Some(false) && !self.situation.reaches_member;
        if relies_on_targets || relies_on_neighbors || !self.situation.missing.is_empty() {
            INTERVAL
        } else {
            RELAXED_INTERVAL
        }
    }
}

#[cfg(test)]
mod tests;
