//! Decides when the VIPs of one group are probed, and how their owner responds to a result.

use std::{net::IpAddr, time::Duration};

use super::{
    ProbeFailure, ProbeSummary,
    pings::{Clients, PingContext, PingVerdict, Pings},
};
use crate::{
    ids::{Epoch, VoterId},
    reachability::host::{GroupLayout, Host},
    time::Instant,
};

/// The delay of the first probe, which lets the announcements arrive everywhere.
pub(super) const FIRST_DELAY: Duration = Duration::from_millis(20);
/// The delay of the first probe with echo requests.
pub(super) const FIRST_PING_DELAY: Duration = Duration::from_secs(3);
/// The interval while a decision waits for the result.
pub(super) const URGENT_INTERVAL: Duration = Duration::from_millis(150);
pub(super) const FAILING_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const NO_PROBER_INTERVAL: Duration = Duration::from_secs(1);
/// How long a result is evidence about the network between the two members.
pub(super) const RESULT_LIFETIME: Duration = Duration::from_secs(7);
/// The number of consecutive failures that each cause an announcement. After that, the VIPs are
/// announced once per [`LOG_INTERVAL`].
pub(super) const ANNOUNCEMENTS: u32 = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The most routed VIPs of a group that are pinged.
const ROUTED_MAX: usize = 16;

/// A conclusive probe.
#[derive(Clone, Debug)]
pub struct ProbeResult {
    pub by: VoterId,
    pub at: Instant,
    /// Empty if the probe has succeeded.
    pub problems: Vec<String>,
    pub(super) pings: Pings,
    pub(super) answers_arp: Option<bool>,
    pub(super) asked_at: Instant,
}

/// What the assessment of a group tells its probes.
#[derive(Clone, Copy, Debug)]
pub struct Advice {
    pub clients: Clients,
    /// Whether a decision waits for the next probe.
    pub is_urgent: bool,
}

/// What the owner does about a result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Response {
    pub record: bool,
    pub log: bool,
    pub announce: bool,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Idle { due: Instant },
    AwaitingReply,
}

/// What the probes of this ownership have shown so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum History {
    NotTried,
    /// No member could be asked, or the replies proved nothing.
    Inconclusive,
    Passing,
    Failing {
        count: u32,
        logged_at: Instant,
    },
}

#[derive(Debug)]
pub(super) struct Schedule {
    pub epoch: Epoch,
    is_on_one_segment: bool,
    /// The number of successful probes, which selects the VIPs of the next one.
    successes: usize,
    stage: Stage,
    history: History,
    /// When the last probe was requested or skipped.
    asked_at: Instant,
    last_prober: Option<VoterId>,
    last_result: Option<ProbeResult>,
    /// See [`PingContext`].
    knows_filters: bool,
    clients: Clients,
}

impl Schedule {
    pub fn new(now: Instant, group: &GroupLayout, epoch: Epoch) -> Self {
        // Without ARP, the first probe is already a ping.
        let delay = if group.is_on_one_segment() { FIRST_DELAY } else { FIRST_PING_DELAY };
        Self {
            epoch,
            is_on_one_segment: group.is_on_one_segment(),
            successes: 0,
            stage: Stage::Idle { due: now + delay },
            history: History::NotTried,
            asked_at: now,
            last_prober: None,
            last_result: None,
            knows_filters: false,
            clients: Clients::Absent,
        }
    }

    pub fn due_at(&self) -> Option<Instant> {
        match self.stage {
            Stage::Idle { due } => Some(due),
            Stage::AwaitingReply => None,
        }
    }

    /// Returns when the next probe begins, if ARP and NDP have to wait until `free_at`.
    pub fn begins_at(&self, free_at: Instant) -> Option<Instant> {
        let due = self.due_at()?;
        Some(if self.is_on_one_segment { due.max(free_at) } else { due })
    }

    /// Returns the VIPs of the next probe: the first, and the others in turn. One that fails stays in it.
    pub fn sample(&self, vips: &[IpAddr]) -> Vec<IpAddr> {
        match vips {
            [first, others @ ..] if self.is_on_one_segment && !others.is_empty() => {
                vec![*first, others[self.successes % others.len()]]
            }
            _ => vips.iter().copied().take(ROUTED_MAX).collect(),
        }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.due_at().is_some_and(|due| now >= due)
    }

    pub fn asked_at(&self) -> Instant {
        self.asked_at
    }

    pub fn last_prober(&self) -> Option<VoterId> {
        self.last_prober
    }

    pub fn last_result(&self) -> Option<&ProbeResult> {
        self.last_result.as_ref()
    }

    /// Whether the failover record has the result of a probe.
    pub fn is_recorded(&self) -> bool {
        matches!(self.history, History::Passing | History::Failing { .. })
    }

    pub fn ping_context(&self) -> PingContext {
        let previous = self.last_result().map_or(Pings::Unknown, |last| last.pings);
        PingContext { clients: self.clients, knows_filters: self.knows_filters, previous }
    }

    pub fn summary(&self, host: &dyn Host) -> ProbeSummary {
        let Some(last) = &self.last_result else {
            return ProbeSummary { awaits_first: self.history == History::NotTried, ..ProbeSummary::default() };
        };
        let failure = match (self.history, last.problems.first()) {
            (History::Failing { count, .. }, Some(problem)) => {
                let reason = format!("{} reports that {problem}", host.name(last.by));
                Some(ProbeFailure { reason, count, asked_at: last.asked_at })
            }
            _ => None,
        };
        ProbeSummary {
            awaits_first: false,
            pings: last.pings,
            asked_at: last.asked_at,
            answers_arp: last.answers_arp,
            failure,
        }
    }

    pub fn advise(&mut self, advice: Advice) {
        self.clients = advice.clients;
        if advice.is_urgent {
            self.bring_forward(self.asked_at + URGENT_INTERVAL);
        }
    }

    /// Brings the next probe forward, without letting a stream of changes flood the network.
    pub fn repeat_soon(&mut self, now: Instant) {
        let soon = now + FIRST_DELAY;
        match &self.last_result {
            Some(last) => self.bring_forward(soon.max(last.at + FAILING_INTERVAL)),
            None => self.bring_forward(soon),
        }
    }

    fn bring_forward(&mut self, to: Instant) {
        if let Stage::Idle { due } = self.stage {
            self.stage = Stage::Idle { due: due.min(to) };
        }
    }

    pub fn on_sent(&mut self, now: Instant, prober: VoterId) {
        self.stage = Stage::AwaitingReply;
        self.asked_at = now;
        self.last_prober = Some(prober);
    }

    pub fn on_timeout(&mut self, now: Instant) {
        self.stage = Stage::Idle { due: now };
    }

    /// A probe was due, but is not possible now.
    pub fn on_skipped(&mut self, now: Instant) {
        self.asked_at = now;
        self.last_prober = None;
        self.last_result = None;
        self.retry_at(now + NO_PROBER_INTERVAL);
    }

    pub fn on_pings(&mut self, verdict: &PingVerdict) {
        self.knows_filters |= verdict.reveals_filters;
    }

    /// A reply proves nothing. Only a recent result from another member remains valid.
    pub fn on_inconclusive(&mut self, now: Instant, by: VoterId, healthy_interval: Duration) {
        if self.last_result().is_some_and(|last| last.by == by || now >= last.at + RESULT_LIFETIME) {
            self.last_result = None;
        }
        self.retry_at(now + healthy_interval / 2);
    }

    fn retry_at(&mut self, due: Instant) {
        self.stage = Stage::Idle { due };
        if self.history == History::NotTried {
            self.history = History::Inconclusive;
        }
    }

    pub fn on_result(&mut self, result: ProbeResult, healthy_interval: Duration) -> Response {
        let response = if result.problems.is_empty() {
            self.on_success(result.at, healthy_interval)
        } else {
            self.on_failure(result.at)
        };
        self.last_result = Some(result);
        response
    }

    fn on_success(&mut self, now: Instant, healthy_interval: Duration) -> Response {
        let is_first = !self.is_recorded();
        let has_recovered = matches!(self.history, History::Failing { .. });
        let delay = if is_first { FIRST_PING_DELAY } else { healthy_interval };
        self.history = History::Passing;
        self.successes += 1;
        self.stage = Stage::Idle { due: now + delay };
        // Clients that missed the announcements during the fault may still send to another machine.
        Response { record: is_first, log: has_recovered, announce: has_recovered }
    }

    fn on_failure(&mut self, now: Instant) -> Response {
        let is_first = !self.is_recorded();
        let count = match self.history {
            History::Failing { count, .. } => count.saturating_add(1),
            _ => 1,
        };
        self.stage = Stage::Idle { due: now + FAILING_INTERVAL };
        match self.history {
            History::Failing { logged_at, .. } if now < logged_at + LOG_INTERVAL => {
                self.history = History::Failing { count, logged_at };
                Response { record: false, log: false, announce: count <= ANNOUNCEMENTS }
            }
            _ => {
                self.history = History::Failing { count, logged_at: now };
                Response { record: is_first, log: true, announce: true }
            }
        }
    }
}
