//! Collects the output of one step: the ordered commands, the proposals that are not already in
//! flight, and the next wake-up.

use std::collections::BTreeMap;

use crate::{
    command::{ClusterEvent, Command},
    entry::{AdminFlag, Attribute, Directive, Entry, StorageEntry, TieBreakerEntry, Verdict, VotersEntry},
    ids::{GroupId, Index, MILLISECOND, Nanos, VoterId},
    timing::Timing,
};

/// The driver reports a proposal that has failed or timed out, so this is only a backstop. Repeating one
/// that is still on its way would cost another write, and delay it further.
const IN_FLIGHT_MAX: Nanos = 12_000 * MILLISECOND;
/// The minimum delay after a failed proposal.
const FAILURE_DELAY_MIN: Nanos = 5 * MILLISECOND;

/// What a proposal is about. At most one proposal per subject is in flight.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Configure,
    Barrier(VoterId),
    Conclude {
        node: VoterId,
        lost: bool,
    },
    Standby(VoterId),
    AdminFlag(AdminFlag),
    Directive(Directive),
    Attribute(Attribute),
    Revision,
    ResourceCommand,
    Group(GroupId, Step),
    Voters(Index, VotersEntry),
    Alone,
    Pair,
    /// A node's storage request, with its number.
    StorageRequest(VoterId, u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Release,
    Assign,
    Prepare,
    Ready,
    Diverted,
    Drained,
    Grace,
    Abandon,
    Storage,
    Fenced,
    UpToDate(VoterId),
    Replication,
}

impl Subject {
    fn of(entry: &Entry) -> Self {
        let group = |id: &GroupId, step| Self::Group(id.clone(), step);
        match entry {
            Entry::Command { entry, .. } => Self::of(entry),
            Entry::Configure { .. } => Self::Configure,
            Entry::Barrier { voter, .. } => Self::Barrier(*voter),
            Entry::Conclude { node, verdict, .. } => {
                Self::Conclude { node: *node, lost: matches!(verdict, Verdict::Lost { .. }) }
            }
            Entry::Voters { last, what, .. } => Self::Voters(*last, *what),
            Entry::TieBreaker(TieBreakerEntry::Pair) => Self::Pair,
            Entry::TieBreaker(_) => Self::Alone,
            Entry::Revision(_) => Self::Revision,
            Entry::ResourceCommand { .. } => Self::ResourceCommand,
            Entry::Standby { node, .. } => Self::Standby(*node),
            Entry::AdminFlag { what, .. } => Self::AdminFlag(what.clone()),
            Entry::Directive(what) => Self::Directive(what.clone()),
            Entry::Attribute(what) => Self::Attribute(what.clone()),
            Entry::Release { group: id, .. } | Entry::ReleaseTo { group: id, .. } => group(id, Step::Release),
            Entry::Replication { group: id, .. } => group(id, Step::Replication),
            Entry::Assign { group: id, .. } => group(id, Step::Assign),
            Entry::Prepare { group: id, .. } => group(id, Step::Prepare),
            Entry::Ready { group: id, .. } => group(id, Step::Ready),
            Entry::Diverted { group: id, .. } => group(id, Step::Diverted),
            Entry::Drained { group: id, .. } => group(id, Step::Drained),
            Entry::Grace { group: id, .. } => group(id, Step::Grace),
            Entry::Abandon { group: id, .. } => group(id, Step::Abandon),
            Entry::Storage { group: id, what } => match what {
                StorageEntry::NeedsFence { .. } => group(id, Step::Storage),
                StorageEntry::Disown(_) => group(id, Step::Release),
                StorageEntry::Fenced { .. } => group(id, Step::Fenced),
                StorageEntry::UpToDate { replica, .. } | StorageEntry::Accept { replica, .. } => {
                    group(id, Step::UpToDate(*replica))
                }
                StorageEntry::Claim { by, number, .. } | StorageEntry::Outdate { by, number, .. } => {
                    Self::StorageRequest(by.node, *number)
                }
            },
        }
    }
}

/// The proposals in flight, which keep the level-triggered core from repeating itself at every
/// step.
#[derive(Clone, Debug)]
pub(crate) struct Proposals {
    in_flight: BTreeMap<Subject, Nanos>,
    failure_delay_ns: Nanos,
}

impl Proposals {
    pub(crate) fn new(timing: &Timing) -> Self {
        Self { in_flight: BTreeMap::new(), failure_delay_ns: FAILURE_DELAY_MIN.max(2 * timing.interval_ns) }
    }

    /// Records an applied entry. The next proposal about its subject may be sent immediately.
    pub(crate) fn applied(&mut self, entry: &Entry) {
        self.in_flight.remove(&Subject::of(entry));
    }

    /// Records that there was no leader or that the outcome is unknown. The proposal may be
    /// repeated after a delay.
    pub(crate) fn failed(&mut self, now: Nanos, entry: &Entry) {
        if let Some(retry_at) = self.in_flight.get_mut(&Subject::of(entry)) {
            *retry_at = now + self.failure_delay_ns;
        }
    }

    /// Records a rejected entry. The next proposal about its subject is delayed, so that the log
    /// does not fill up if that is rejected too.
    pub(crate) fn refused(&mut self, now: Nanos, entry: &Entry) {
        self.in_flight.insert(Subject::of(entry), now + self.failure_delay_ns);
    }

    /// Allows every proposal to be repeated, after a change of leader or a snapshot.
    pub(crate) fn clear(&mut self) {
        self.in_flight.clear();
    }

    /// Removes the proposals that may be repeated anyway, which keeps the table small.
    fn expire(&mut self, now: Nanos) {
        self.in_flight.retain(|_, retry_at| *retry_at > now);
    }
}

/// The output of one step.
pub(crate) struct StepOutput<'a> {
    pub(crate) now: Nanos,
    pub(crate) commands: Vec<Command>,
    pub(crate) wake: Option<Nanos>,
    /// The earliest of the deadlines that every acknowledged heartbeat postpones.
    pub(crate) expiry: Option<Nanos>,
    proposals: &'a mut Proposals,
    has_leader: bool,
}

impl<'a> StepOutput<'a> {
    pub(crate) fn new(now: Nanos, commands: Vec<Command>, proposals: &'a mut Proposals, has_leader: bool) -> Self {
        proposals.expire(now);
        Self { now, commands, wake: None, expiry: None, proposals, has_leader }
    }

    pub(crate) fn push(&mut self, command: Command) {
        self.commands.push(command);
    }

    pub(crate) fn record(&mut self, event: ClusterEvent) {
        self.push(Command::Record(event));
    }

    /// Requests a step at `at`. A time in the past is ignored, because the current step handles
    /// what was due then.
    pub(crate) fn wake_at(&mut self, at: Nanos) {
        if at > self.now {
            self.wake = Some(self.wake.map_or(at, |w| w.min(at)));
        }
    }

    /// Returns whether a deadline has been reached. If not, requests a step at that time.
    pub(crate) fn wait_until(&mut self, deadline: Nanos) -> bool {
        self.wake_at(deadline);
        self.now >= deadline
    }

    /// Like [`Self::wake_at`], for the expiry of a hold or of the local lease, which is reached
    /// only if heartbeats stop.
    pub(crate) fn wake_at_expiry(&mut self, at: Nanos) {
        if at > self.now {
            self.expiry = Some(self.expiry.map_or(at, |expiry| expiry.min(at)));
        }
    }

    /// Takes back the proposals of this step that must not be sent now.
    pub(crate) fn withhold_proposals(&mut self, must_wait: impl Fn(&Entry) -> bool) {
        let is_withheld = |command: &mut Command| matches!(command, Command::Propose(entry) if must_wait(entry));
        for command in self.commands.extract_if(.., is_withheld).collect::<Vec<_>>() {
            if let Command::Propose(entry) = command {
                self.proposals.failed(self.now, &entry);
                self.wake_at(self.now + self.proposals.failure_delay_ns);
            }
        }
    }

    /// Proposes an entry, unless one about the same subject is in flight. Returns whether it was
    /// sent now.
    pub(crate) fn propose(&mut self, entry: Entry) -> bool {
        let subject = Subject::of(&entry);
        if let Some(retry_at) = self.proposals.in_flight.get(&subject).copied() {
            self.wake_at(retry_at);
            return false;
        }
        if !self.has_leader {
            // The driver steps the core when it learns of a leader. This wake-up covers a missed
            // notification.
            self.wake_at(self.now + self.proposals.failure_delay_ns);
            return false;
        }
        let retry_at = self.now + IN_FLIGHT_MAX;
        self.proposals.in_flight.insert(subject, retry_at);
        self.wake_at(retry_at);
        self.push(Command::Propose(entry));
        true
    }
}
