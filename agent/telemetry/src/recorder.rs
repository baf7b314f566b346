//! The flight recorder: takes facts and marks without ever waiting, and tells stories on a thread of its own.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel},
    },
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};

use super::{
    history::History,
    mark::Mark,
    notice::{Happened, Notice},
    outage::{Ended, Outages, Service},
    record::{Phase, PhaseName, Record},
    story::{Draft, SETTLE_NS, Step, Story},
};
use baton_cluster::{
    command::Fact,
    entry::{Cause, MoveReason},
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
};
use baton_host::clock;

/// Facts and marks that wait for the thread; more are dropped and counted.
const WAITING_MAX: usize = 8_192;
/// The thread's stack: memory may be locked, so a default of 2 MiB would be resident.
pub(super) const STACK_BYTES: usize = 256 << 10;
/// How often open stories are looked at.
const LOOK: Duration = Duration::from_millis(100);
/// Number of commands that are remembered to attribute moves to operators, and for how long.
const REQUESTS_MAX: usize = 512;
const REQUEST_TIME: Nanos = 60_000 * MILLISECOND;
/// If more groups than this recover together, one event reports all of them.
const OUTAGES_LISTED: usize = 8;

/// An operator's command that may move, stop or start groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRequest {
    /// The user and the member, for example "root on lb1".
    pub operator: String,
    /// The group, if the command is about one group.
    pub group: Option<GroupId>,
    /// The node, if the command puts one on standby.
    pub standby: Option<VoterId>,
}

/// A handle to the recorder; clones feed the same one. The thread ends when the last is dropped.
#[derive(Clone, Debug)]
pub struct Recorder {
    inputs: SyncSender<(Nanos, Input)>,
    dropped: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Input {
    Fact(Fact),
    Mark(Mark),
    Notice(Notice),
    Service(GroupId, Epoch, Service),
    Request(MoveRequest),
}

impl Recorder {
    /// Starts the recorder's thread. `names` are those of all voters; finished records go to `history`.
    ///
    /// Call it from a thread of ordinary priority: a thread inherits the priority of the one that starts it.
    pub fn start(me: VoterId, names: BTreeMap<VoterId, Arc<str>>, history: History) -> io::Result<Self> {
        let (inputs, waiting) = sync_channel(WAITING_MAX);
        let dropped = history.dropped_inputs();
        let teller = RecorderThread {
            story: Story::new(me),
            outages: Outages::default(),
            undecided: Vec::new(),
            requests: VecDeque::new(),
            me,
            names,
            history,
        };
        thread::Builder::new()
            .name("baton-recorder".into())
            .stack_size(STACK_BYTES)
            .spawn(move || teller.run(&waiting))?;
        Ok(Self { inputs, dropped })
    }

    /// A fact of the core, at an instant of CLOCK_BOOTTIME. Never waits.
    pub fn fact(&self, at: Nanos, fact: Fact) {
        self.send(at, Input::Fact(fact));
    }

    /// A mark of the executor, at an instant of CLOCK_BOOTTIME. Never waits.
    pub fn mark(&self, at: Nanos, mark: Mark) {
        self.send(at, Input::Mark(mark));
    }

    /// Something that is told by itself, whoever owns the group afterwards. Never waits.
    pub fn notice(&self, notice: Notice) {
        self.send(clock::now(), Input::Notice(notice));
    }

    /// Reports that a group has been in a state since an instant of CLOCK_BOOTTIME. Never waits.
    pub fn service(&self, since: Nanos, group: GroupId, epoch: Epoch, service: Service) {
        self.send(since, Input::Service(group, epoch, service));
    }

    /// Reports a command, so that the resulting records can name the operator. Never waits.
    pub fn request(&self, request: MoveRequest) {
        self.send(clock::now(), Input::Request(request));
    }

    fn send(&self, at: Nanos, input: Input) {
        match self.inputs.try_send((at, input)) {
            Ok(()) => (),
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                self.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// The thread's own.
struct RecorderThread {
    story: Story,
    outages: Outages,
    /// Finished drafts that wait briefly for the new owner to report that it serves.
    undecided: Vec<Draft>,
    requests: VecDeque<(Nanos, MoveRequest)>,
    me: VoterId,
    names: BTreeMap<VoterId, Arc<str>>,
    history: History,
}

impl RecorderThread {
    fn run(mut self, waiting: &Receiver<(Nanos, Input)>) {
        loop {
            let next = if self.story.is_busy() || self.outages.is_busy() || !self.undecided.is_empty() {
                waiting.recv_timeout(LOOK)
            } else {
                waiting.recv().map_err(|_ended| RecvTimeoutError::Disconnected)
            };
            match next {
                Ok((at, input)) => {
                    self.take(at, &input);
                    // Whatever else waits belongs together: look at the stories once, after all of it.
                    for (at, input) in waiting.try_iter().take(WAITING_MAX) {
                        self.take(at, &input);
                    }
                    self.publish(clock::now());
                }
                Err(RecvTimeoutError::Timeout) => self.publish(clock::now()),
                Err(RecvTimeoutError::Disconnected) => return self.publish(Nanos::MAX),
            }
        }
    }

    fn take(&mut self, at: Nanos, input: &Input) {
        tracing::debug!(target: "baton::fact", at, ?input);
        let names = &self.names;
        match input {
            Input::Fact(Fact::Switched(what, on)) => {
                self.tell(at, Notice::switched(what, *on, |v| name_in(names, v)));
            }
            Input::Fact(Fact::Standing(what)) => self.tell(at, Notice::standing(what, |v| name_in(names, v))),
            Input::Fact(Fact::Standby(node, on)) => self.tell(at, Notice::standby(name_in(names, *node), *on)),
            Input::Fact(Fact::Voters(what)) => {
                if let Some(notice) = Notice::members(what, |v| name_in(names, v)) {
                    self.tell(at, notice);
                }
            }
            Input::Service(group, epoch, service) => {
                let change = self.outages.observe(clock::now(), at, group, *epoch, service.clone());
                self.history.count_downtime(group.clone(), change);
            }
            Input::Request(request) => {
                self.requests.truncate(REQUESTS_MAX - 1);
                self.requests.push_front((at, request.clone()));
            }
            Input::Fact(fact) => {
                if let Some(notice) = Notice::moved(fact, |v| name_in(names, v)) {
                    self.tell(at, notice);
                }
                self.story.fact(at, fact, |v| name_in(names, v));
            }
            Input::Mark(mark) => self.story.mark(at, mark),
            Input::Notice(notice) => self.tell(at, notice.clone()),
        }
    }

    fn tell(&self, at: Nanos, notice: Notice) {
        let notice = Notice { recorded_by: name_in(&self.names, self.me), wall_ns: wall_of(at), ..notice };
        notice.log();
        self.history.add(notice);
    }

    fn publish(&mut self, now: Nanos) {
        let mut drafts = std::mem::take(&mut self.undecided);
        drafts.extend(self.story.settle(now));
        for draft in drafts {
            let is_undecided = |group| draft.to.is_some() && self.outages.is_undecided(group, draft.epoch);
            if now < draft.changed + SETTLE_NS && draft.group.as_ref().is_some_and(is_undecided) {
                self.undecided.push(draft);
                continue;
            }
            let record = self.record(draft);
            record.log();
            self.history.add(record);
        }
        let (story, undecided) = (&self.story, &self.undecided);
        let has_record = |group: &GroupId, epoch| {
            story.is_open(group, epoch) || undecided.iter().any(|draft| draft.is_about(group, epoch))
        };
        let ended = self.outages.unclaimed(now, has_record);
        self.report_outages(&ended);
    }

    fn report_outages(&self, ended: &[Ended]) {
        let notice = |ended: &Ended| Notice {
            downtime_ns: Some(ended.downtime),
            ..Notice::of(
                Happened::OutageEnded,
                &ended.group,
                ended.cause.as_deref().unwrap_or("the group was starting"),
            )
        };
        match ended.iter().max_by_key(|ended| ended.downtime) {
            Some(longest) if ended.len() > OUTAGES_LISTED => {
                let one = notice(longest);
                let text = format!("{} ({} and {} other groups)", one.text, longest.group, ended.len() - 1);
                self.tell(longest.at, Notice { group: None, text, ..one });
            }
            _ => ended.iter().for_each(|ended| self.tell(ended.at, notice(ended))),
        }
    }

    /// The operator whose command caused a change that began at `began`.
    fn operator(&self, draft: &Draft, began: Nanos) -> Option<String> {
        let caused = |request: &MoveRequest| match (draft.cause, request.standby) {
            (Cause::Standby, Some(node)) => draft.from == Some(node),
            (Cause::Order, None) => {
                draft.reason == MoveReason::Order && (request.group.is_none() || request.group == draft.group)
            }
            _ => false,
        };
        let mut recent = self.requests.iter().filter(|(at, _)| *at <= draft.changed && began < at + REQUEST_TIME);
        recent.find(|(_, request)| caused(request)).map(|(_, request)| request.operator.clone())
    }

    fn record(&mut self, mut draft: Draft) -> Record {
        let (mut downtime_ns, mut ongoing, mut error) = (None, false, None);
        if let Some(group) = &draft.group {
            downtime_ns = draft.to.and_then(|_| self.outages.claim(group, draft.epoch));
            if downtime_ns.is_none() {
                downtime_ns = self.outages.ongoing(clock::now(), group);
                ongoing = downtime_ns.is_some();
            }
            if draft.cause == Cause::Resource {
                error = self.outages.error(group, draft.ended).map(str::to_owned);
            }
            // Only the new owner has the mark. The other members know the failure from its report.
            if let Some(error) = draft.to.and_then(|_| self.outages.start_error(group, draft.epoch))
                && draft.steps.iter().all(|step| step.phase != PhaseName::StartFailed)
            {
                let at = draft.steps.last().map_or(0, |step| step.at);
                draft.steps.push(Step { phase: PhaseName::StartFailed, at, detail: error.to_owned() });
            }
        }
        let first = draft.steps.first().map_or(0, |s| s.at);
        let last = draft.steps.iter().rfind(|s| !s.phase.is_afterwards()).map_or(first, |s| s.at);
        let operator = self.operator(&draft, first);
        let mut before = first;
        let mut phases = Vec::with_capacity(draft.steps.len());
        for step in draft.steps {
            phases.push(Phase { phase: step.phase, at_ns: step.at, took_ns: step.at - before, detail: step.detail });
            before = step.at;
        }
        let name = |v: Option<VoterId>| v.map(|v| name_in(&self.names, v));
        Record {
            seq: 0, // the history numbers it
            recorded_by: name_in(&self.names, self.me),
            group: draft.group.map(|g| g.to_string()),
            epoch: draft.epoch,
            cause: draft.cause,
            reason: draft.reason,
            from: name(draft.from),
            to: name(draft.to),
            wall_ns: wall_of(first),
            total_ns: last - first,
            phases,
            downtime_ns,
            ongoing,
            error,
            operator,
        }
    }
}

fn name_in(names: &BTreeMap<VoterId, Arc<str>>, v: VoterId) -> String {
    names.get(&v).map_or_else(|| v.to_string(), |n| n.to_string())
}

/// The wall clock at an instant of CLOCK_BOOTTIME, by what both say now.
fn wall_of(at: Nanos) -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ago = clock::now().saturating_sub(at);
    u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX).saturating_sub(ago)
}

#[cfg(test)]
mod tests;
