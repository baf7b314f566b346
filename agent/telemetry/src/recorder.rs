//! The flight recorder, which accepts facts and marks without blocking and assembles them into
//! records on a dedicated thread.

mod assembler;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};

use self::assembler::{Draft, RecordAssembler, SETTLE_NS, Step};
use super::{
    downtime,
    history::History,
    mark::Mark,
    notice::{Notice, NoticeKind},
    outage::{Ended, OutageTracker},
    record::{FailoverRecord, Phase, PhaseName, SIMULATED},
};
use baton_host::{clock, workers};
use baton_protocol::{
    entry::{Cause, MoveReason},
    event::ClusterEvent,
    service::{Change, Downtime, Standing},
};
use baton_types::{
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    time::Instant,
};

/// The capacity of the input queue. Further inputs are dropped and counted.
const INPUT_QUEUE_MAX: usize = 8_192;
/// How often unfinished records are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of commands that are remembered to attribute moves to operators, and for how long.
const REQUESTS_MAX: usize = 512;
const REQUEST_RETENTION: Nanos = 60_000 * MILLISECOND;
/// If more groups than this recover together, one event reports all of them.
const OUTAGES_LISTED_MAX: usize = 8;

/// An operator's command that may move, stop or start groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRequest {
    /// The user and the member, for example "root on lb1".
    pub operator: String,
    /// The group, if the command is about one group.
    pub group: Option<GroupId>,
    /// The node, if the command puts one in standby mode.
    pub standby: Option<VoterId>,
}

/// A handle to the recorder. Clones share the same thread, which exits when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct Recorder {
    inputs: SyncSender<(Nanos, Input)>,
    dropped: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Input {
    Fact(ClusterEvent),
    Mark(Mark),
    Notice(Notice),
    Service(GroupId, Change),
    Request(MoveRequest),
}

impl Recorder {
    /// Starts the recorder thread. `names` contains all voters, and finished records are added to
    /// `history`.
    ///
    /// Call this from a thread with normal priority, because the new thread inherits the priority.
    pub fn start(
        me: VoterId,
        names: BTreeMap<VoterId, Arc<str>>,
        history: History,
        is_trial: bool,
    ) -> io::Result<Self> {
        let (inputs, waiting) = sync_channel(INPUT_QUEUE_MAX);
        let dropped = history.dropped_inputs();
        let mut worker = RecorderThread {
            assembler: RecordAssembler::new(me),
            outages: OutageTracker::default(),
            undecided: Vec::new(),
            requests: VecDeque::new(),
            me,
            names,
            history,
            is_trial,
        };
        workers::RECORDER.spawn(move || worker.run(&waiting))?;
        Ok(Self { inputs, dropped })
    }

    /// Reports a fact from the core, with its time on `CLOCK_BOOTTIME`. Never waits.
    pub fn fact(&self, at: Nanos, fact: ClusterEvent) {
        self.send(at, Input::Fact(fact));
    }

    /// Reports a mark from the executor, with its time on `CLOCK_BOOTTIME`. Never waits.
    pub fn mark(&self, at: Nanos, mark: Mark) {
        self.send(at, Input::Mark(mark));
    }

    /// Reports an event that is independent of any change of owner. Never waits.
    pub fn notice(&self, notice: Notice) {
        self.send(clock::now(), Input::Notice(notice));
    }

    /// Reports a result of the downtime accounting. Never waits.
    pub fn service(&self, group: GroupId, change: Change) {
        self.send(clock::now(), Input::Service(group, change));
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

/// The state of the recorder thread.
struct RecorderThread {
    assembler: RecordAssembler,
    outages: OutageTracker,
    /// Finished drafts that wait briefly for the new owner to report that it serves.
    undecided: Vec<Draft>,
    requests: VecDeque<(Nanos, MoveRequest)>,
    me: VoterId,
    names: BTreeMap<VoterId, Arc<str>>,
    history: History,
    is_trial: bool,
}

impl RecorderThread {
    fn run(&mut self, waiting: &Receiver<(Nanos, Input)>) {
        loop {
            let has_pending = self.assembler.has_pending() || self.outages.has_pending() || !self.undecided.is_empty();
            match workers::receive(waiting, has_pending.then_some(POLL_INTERVAL)) {
                Ok((at, input)) => {
                    self.handle_input(at, &input);
                    // Queued inputs usually belong together, so handle all of them before checking
                    // the records.
                    for (at, input) in waiting.try_iter().take(INPUT_QUEUE_MAX) {
                        self.handle_input(at, &input);
                    }
                    self.publish(clock::now());
                }
                Err(RecvTimeoutError::Timeout) => self.publish(clock::now()),
                Err(RecvTimeoutError::Disconnected) => return self.publish(Nanos::MAX),
            }
        }
    }

    fn handle_input(&mut self, at: Nanos, input: &Input) {
        tracing::debug!(target: "baton::fact", at, ?input);
        let names = &self.names;
        match input {
            Input::Fact(ClusterEvent::AdminFlagChanged(what, on)) => {
                self.record_notice(at, Notice::from_admin_flag(what, *on, |v| member_name(names, v)));
            }
            Input::Fact(ClusterEvent::Directive(what)) => {
                self.record_notice(at, Notice::from_directive(what, |v| member_name(names, v)))
            }
            Input::Fact(ClusterEvent::Standby(node, on)) => {
                self.record_notice(at, Notice::standby(member_name(names, *node), *on))
            }
            Input::Fact(ClusterEvent::Voters(what)) => {
                if let Some(notice) = Notice::from_membership_change(what, |v| member_name(names, v)) {
                    self.record_notice(at, notice);
                }
            }
            Input::Fact(ClusterEvent::LeaseAdapted { lease_ns, failover_ns, reason }) => {
                let reason = reason.map(|delay| delay.describe(&member_name(names, delay.node)));
                self.record_notice(at, Notice::lease_adapted(*lease_ns, *failover_ns, reason));
            }
            Input::Service(group, change) => {
                self.history.count_downtime(Instant::from_nanos(at), group.clone(), change);
                self.outages.observe(Instant::from_nanos(at), group, change.clone());
            }
            Input::Request(request) => {
                self.requests.truncate(REQUESTS_MAX - 1);
                self.requests.push_front((at, request.clone()));
            }
            Input::Fact(fact) => {
                if let Some(notice) = Notice::from_move(fact, |v| member_name(names, v)) {
                    self.record_notice(at, notice);
                }
                self.assembler.add_fact(at, fact, |v| member_name(names, v));
            }
            Input::Mark(mark) => self.assembler.add_mark(at, mark),
            Input::Notice(notice) => self.record_notice(at, notice.clone()),
        }
    }

    fn record_notice(&self, at: Nanos, mut notice: Notice) {
        if self.is_trial && notice.kind == NoticeKind::OutageEnded {
            notice.text = format!("{}; {SIMULATED}", notice.text);
            notice.trial = true;
        }
        let notice = Notice { recorded_by: member_name(&self.names, self.me), wall_ns: to_wall_clock(at), ..notice };
        notice.log();
        self.history.add(notice);
    }

    fn publish(&mut self, now: Nanos) {
        let mut drafts = std::mem::take(&mut self.undecided);
        drafts.extend(self.assembler.take_finished(now));
        for draft in drafts {
            let is_undecided = |group| draft.to.is_some() && self.outages.is_undecided(group, draft.epoch);
            if now < draft.changed_at + SETTLE_NS && draft.group.as_ref().is_some_and(is_undecided) {
                self.undecided.push(draft);
                continue;
            }
            let record = self.finish_record(draft);
            record.log();
            self.history.add(record);
        }
        let (assembler, undecided) = (&self.assembler, &self.undecided);
        let has_record = |group: &GroupId, epoch| {
            assembler.is_open(group, epoch) || undecided.iter().any(|draft| draft.is_about(group, epoch))
        };
        let ended = self.outages.take_unclaimed(Instant::from_nanos(now), has_record);
        self.report_outages(&ended);
    }

    fn report_outages(&self, ended: &[Ended]) {
        match ended.iter().max_by_key(|ended| ended.outage.downtime.at_least()) {
            Some(longest) if ended.len() > OUTAGES_LISTED_MAX => {
                let one = outage_notice(longest);
                let text = format!("{} ({} and {} other groups)", one.text, longest.group, ended.len() - 1);
                self.record_notice(longest.at.as_nanos(), Notice { group: None, text, ..one });
            }
            _ => ended.iter().for_each(|ended| self.record_notice(ended.at.as_nanos(), outage_notice(ended))),
        }
    }

    /// The operator whose command caused a change that began at `began`.
    fn operator(&self, draft: &Draft, began: Nanos) -> Option<String> {
        let caused = |request: &MoveRequest| match (draft.cause, request.standby) {
            (Cause::Standby, Some(node)) => draft.from == Some(node),
            (Cause::Request, None) => {
                draft.reason == MoveReason::Requested && (request.group.is_none() || request.group == draft.group)
            }
            _ => false,
        };
        let recent = || self.requests.iter().filter(|(at, request)| began < at + REQUEST_RETENTION && caused(request));
        // The log can overtake another member's message about the request.
        let request = recent().find(|(at, _)| *at <= draft.changed_at).or_else(|| recent().next_back());
        request.map(|(_, request)| request.operator.clone())
    }

    fn take_impact(&mut self, draft: &Draft) -> Impact {
        let Some(group) = &draft.group else { return Impact::NoOutage };
        if draft.to.is_some()
            && let Some(downtime) = self.outages.claim(group, draft.epoch)
        {
            return Impact::Ended(downtime);
        }
        let standing = self.outages.standing(group);
        let has_failed = draft.to.is_none() || self.outages.start_error(group, draft.epoch).is_some();
        let so_far = standing.downtime_so_far(Instant::from_nanos(clock::now()));
        match standing {
            Standing::Down { .. } => Impact::Ongoing(so_far),
            Standing::Uncertain { .. } if has_failed => Impact::Ongoing(so_far),
            _ if draft.from.is_some() && draft.to.is_some() => Impact::Ended(Downtime::UNKNOWN),
            _ => Impact::NoOutage,
        }
    }

    fn finish_record(&mut self, mut draft: Draft) -> FailoverRecord {
        let impact = self.take_impact(&draft);
        let (downtime_ns, downtime_bounds) = match impact {
            Impact::NoOutage => (None, None),
            Impact::Ongoing(so_far) => downtime::to_fields(Downtime::SinceDetection(so_far)),
            Impact::Ended(downtime) => downtime::to_fields(downtime),
        };
        let mut error = None;
        if let Some(group) = &draft.group {
            if draft.cause == Cause::Resource || draft.reason == MoveReason::Checks {
                error = self.outages.error(group, draft.previous_epoch).map(str::to_owned);
            }
            // Only the new owner has the mark. The other members know the failure from its report.
            if draft.to.is_some()
                && let Some(error) = self.outages.start_error(group, draft.epoch)
                && draft.steps.iter().all(|step| step.phase != PhaseName::StartFailed)
            {
                let at = draft.steps.last().map_or(0, |step| step.at);
                draft.steps.push(Step { phase: PhaseName::StartFailed, at, detail: error.to_owned() });
            }
        }
        let first = draft.steps.first().map_or(0, |s| s.at);
        let last = draft.steps.iter().rfind(|s| !s.phase.is_probe_result()).map_or(first, |s| s.at);
        let operator = self.operator(&draft, first);
        let mut before = first;
        let mut phases = Vec::with_capacity(draft.steps.len());
        for step in draft.steps {
            phases.push(Phase { phase: step.phase, at_ns: step.at, took_ns: step.at - before, detail: step.detail });
            before = step.at;
        }
        let name = |v: Option<VoterId>| v.map(|v| member_name(&self.names, v));
        FailoverRecord {
            seq: 0, // The history assigns this.
            recorded_by: member_name(&self.names, self.me),
            group: draft.group.map(|g| g.to_string()),
            epoch: draft.epoch,
            cause: draft.cause,
            reason: draft.reason,
            from: name(draft.from),
            to: name(draft.to),
            wall_ns: to_wall_clock(first),
            total_ns: last - first,
            phases,
            downtime_ns,
            downtime_bounds,
            ongoing: matches!(impact, Impact::Ongoing(_)),
            error,
            operator,
            old_owner: None,
            trial: self.is_trial,
        }
    }
}

/// What a change of owner has meant for clients by the time that its record is written.
#[derive(Clone, Copy, Debug)]
enum Impact {
    /// This is a first start, or a start or stop by an operator.
    NoOutage,
    Ongoing(Duration),
    Ended(Downtime),
}

fn outage_notice(ended: &Ended) -> Notice {
    let (downtime_ns, downtime_bounds) = downtime::to_fields(ended.outage.downtime);
    let cause = ended.outage.cause.as_deref().unwrap_or("the group was starting");
    Notice { downtime_ns, downtime_bounds, ..Notice::for_group(NoticeKind::OutageEnded, &ended.group, cause) }
}

fn member_name(names: &BTreeMap<VoterId, Arc<str>>, v: VoterId) -> String {
    names.get(&v).map_or_else(|| v.to_string(), |n| n.to_string())
}

/// Converts a time on `CLOCK_BOOTTIME` to wall-clock time, using the current offset between the
/// clocks.
fn to_wall_clock(at: Nanos) -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ago = clock::now().saturating_sub(at);
    u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX).saturating_sub(ago)
}

#[cfg(test)]
mod tests;
