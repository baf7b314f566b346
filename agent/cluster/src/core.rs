//! The state machine of one member. It receives events and views, and returns commands. The rule
//! numbers refer to docs/internals/safety.md.
//!
//! The core is level-triggered. [`Core::step`] derives everything again from the state, the view
//! and the reports, so a missed event only causes a delay. The driver must step the core:
//!
//! - after each message, applied entry, admin request and executor report;
//! - at [`Core::next_deadline`];
//! - when a peer becomes reachable or unreachable, or its heartbeats show another incarnation,
//!   lease, leader, term or log index;
//! - when the local lease begins or expires;
//! - when Raft's leader, term or log index changes.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    admin::queue::CommandQueue,
    command::{ClusterEvent, Command},
    entry::{Entry, VotersEntry},
    failover::{detector::Detector, liveness::LivenessTracker, promises::Promises, rounds::Rounds},
    health::table::Table,
    ids::{Index, Nanos, VoterId},
    leader_duties::LeaderDuties,
    leadership::{election::Election, handover::Handover},
    message::{Message, Report},
    mutations::Mutation,
    pair::{self, LocalStatus, LoneStart, NetworkEvent, TwoNode},
    reporting::{self, Reporter},
    state::{Effect, State},
    step::{
        context::Context,
        output::{Proposals, StepOutput},
    },
    storage_requests::StorageRequests,
    transition::Transitions,
    view::{RaftView, View},
};

use shutdown::Shutdown;

pub use self::{conditions::FailingCheck, timing::IDLE_STEP_MAX};
pub use super::{
    failover::crash::CrashEvidence,
    mutations::Mutations,
    pair::PairStatus,
    settings::{FAILURE_EXPIRES, GroupSettings, RequestRefused, Settings},
};

mod admin_requests;
mod conditions;
mod events;
mod local_groups;
mod pair_events;
mod queries;
mod shutdown;
#[cfg(test)]
mod tests;
mod timing;

/// The maximum number of commands that are queued between two steps. Further ones are dropped. They
/// only record events, so no decision depends on them.
const OUTBOX_MAX: usize = 1024;
/// The state machine of one member.
#[derive(Clone, Debug)]
pub struct Core {
    /// Shared with the clones that the agent publishes as snapshots.
    settings: Arc<Settings>,
    state: State,
    view: View,
    reports: BTreeMap<VoterId, Report>,
    detector: Detector,
    promises: Promises,
    rounds: Rounds,
    transitions: Transitions,
    storage_requests: StorageRequests,
    leader_duties: LeaderDuties,
    requests: CommandQueue,
    election: Election,
    handover: Handover,
    proposals: Proposals,
    /// Commands that resulted from events since the last step.
    outbox: Vec<Command>,
    reporter: Reporter,
    /// Shared with the snapshots, because it changes rarely.
    conditions: Arc<Table>,
    liveness: LivenessTracker,
    two_node: TwoNode,
    raft: RaftView,
    shutdown: Shutdown,
    aborted: bool,
    now: Nanos,
    wake: Option<Nanos>,
    expiry: Option<Nanos>,
}

impl Core {
    /// Creates the core of an agent that has just started. All gates must be closed, except for
    /// those in [`Settings::adopted`]. All floors must be infinite, or as the pinned maps have
    /// them.
    pub fn new(settings: Settings, now: Nanos) -> Self {
        let proposals = Proposals::new(&settings.timing);
        let transitions = Transitions::new(settings.adopted.clone());
        let two_node = TwoNode::new(settings.pair);
        Self {
            settings: Arc::new(settings),
            state: State::default(),
            view: View::default(),
            reports: BTreeMap::new(),
            detector: Detector::new(now),
            promises: Promises::default(),
            rounds: Rounds::default(),
            transitions,
            storage_requests: StorageRequests::default(),
            leader_duties: LeaderDuties::default(),
            requests: CommandQueue::default(),
            election: Election::default(),
            handover: Handover::default(),
            proposals,
            outbox: Vec::new(),
            reporter: Reporter::default(),
            conditions: Arc::default(),
            liveness: LivenessTracker::default(),
            two_node,
            raft: RaftView::default(),
            shutdown: Shutdown::default(),
            aborted: false,
            now,
            wake: Some(now),
            expiry: None,
        }
    }

    /// Runs one step. Call it repeatedly, each time with a fresh view, until it returns no
    /// commands. Any event takes only a few steps.
    ///
    /// The commands must be executed in order. After a [`Command::SetFloor`], a full memory fence
    /// must precede the next view.
    pub fn step(&mut self, now: Nanos, view: &View) -> Vec<Command> {
        self.now = now;
        self.view.clone_from(view);
        let hold_ns = self.context(now).hold_ns();
        let hang_timeout_ns = self.context(now).hang_timeout_ns();
        let longest_timeout = hold_ns.max(hang_timeout_ns).max(reporting::OVERDUE);
        self.detector.stalls.observe(now, view.stalls, longest_timeout);
        self.detector.observe(now, view, &self.state, &self.reports, hold_ns);
        self.detector.observe_absences(now, view, hold_ns, hang_timeout_ns);
        if let Some(partner) = self.settings.pair.and_then(|pair| view.peers.get(&pair.other)) {
            self.detector.agreed_lease.observe(now, &self.state, partner);
        }
        let mut commands = std::mem::take(&mut self.outbox);
        if let Some(why) = self.context(now).contradiction() {
            (self.wake, self.expiry) = (None, None);
            if !std::mem::replace(&mut self.aborted, true) {
                commands.extend(self.transitions.close_all());
                commands.push(Command::Abort(why));
            }
            return commands;
        }
        let (was, is) = (std::mem::replace(&mut self.raft, view.raft), view.raft);
        if (was.leader, was.term) != (is.leader, is.term) {
            // Proposals may have been lost with the previous leader. If one was not, its duplicate
            // is rejected.
            self.proposals.clear();
        }
        let (leaving, releases_groups) = (self.shutdown.has_begun(), self.shutdown.releases_groups());

        let Self { settings, state, view, reports, detector, proposals, .. } = self;
        let mut out = StepOutput::new(now, commands, proposals, view.raft.leader.is_some());
        let ctx = Context { now, settings, state, view, reports, detector };
        let assessments = self.transitions.assess(&ctx, &self.conditions);
        self.transitions.step(&ctx, &assessments, releases_groups, &mut out);
        let left = releases_groups && self.transitions.idle() && !state.owns_any(settings.me);
        let local_status = LocalStatus {
            left,
            is_frozen: ctx.pair().is_some_and(|pair| self.storage_requests.waits_for(pair.other)),
            has_unserved_group: self.transitions.has_unserved_group(&ctx),
        };
        self.two_node.step(&ctx, local_status, &mut out);
        self.promises.withheld = self.two_node.withheld(&ctx);
        let promises_to_self = self.promises.step(&ctx, &mut out);
        for peer in ctx.others().filter(|v| !ctx.hold_has_expired(*v)) {
            out.wake_at_expiry(ctx.hold_expires_at(peer));
        }
        self.storage_requests.step(&ctx, |id, epoch| self.transitions.may_use(id, epoch), &mut out);
        self.liveness.step(&ctx, &self.transitions, &mut out);
        let report = reporting::own_report(
            &ctx,
            &self.promises,
            &self.transitions,
            &self.conditions,
            &assessments,
            self.shutdown.refuses_groups(),
        );
        let never_fences_early = ctx.pair().is_some() && !self.two_node.may_fence_early();
        let stopped = report.stopped | if releases_groups { settings.me.bit() } else { 0 };
        let report = Report {
            never_fences_early,
            stopped,
            cannot_fence: report.cannot_fence | self.two_node.without_target_mask(),
            ..report
        };
        let report = self.reporter.step(&ctx, report, &mut out);
        detector.delays.observe(now, settings.me, &report);
        reports.insert(settings.me, report);

        let ctx = Context { now, settings, state, view, reports, detector };
        let may_start = self.two_node.lone_start() == LoneStart::Clear;
        if let Some(me) = state.voters.get(&settings.me)
            && me.incarnation < settings.incarnation
            && may_start
            && !self.two_node.delays_barrier
        {
            out.propose(Entry::Barrier { voter: settings.me, incarnation: settings.incarnation });
        }
        for (node, last) in promises_to_self {
            if let Some(event) = self.rounds.on_promise(&ctx, settings.me, node, last, settings.incarnation) {
                out.record(event);
            }
        }
        self.rounds.step(&ctx, &mut self.promises, &mut out);
        self.requests.step(&ctx, &mut out);
        self.leader_duties.step(&ctx, self.rounds.any_open(), &mut out);
        let moving = state.groups.values().any(|g| g.movement.is_some());
        // A leader that is not a voter can only hand over the leadership.
        let outside = !ctx.votes(ctx.me());
        let busy = (self.rounds.any_open() || moving) && !outside;
        self.handover.step(&ctx, busy, leaving || outside, &mut out);
        if may_start {
            self.election.step(&ctx, leaving, self.handover.defers_election_until(&ctx), &mut out);
        }
        let is_overruled = self.two_node.is_overruled(&ctx);
        out.withhold_proposals(|entry| {
            !pair::may_propose(&ctx, entry) || (is_overruled && matches!(entry, Entry::Assign { .. }))
        });
        (self.wake, self.expiry) = (out.wake, out.expiry);
        self.leader_duties.add_successors(&ctx, out.commands)
    }

    /// Applies a committed entry. `entry` is `None` for Raft's blank and membership entries.
    /// Entries must arrive in order, and those that are already applied are ignored.
    pub fn on_applied(&mut self, now: Nanos, index: Index, entry: Option<&Entry>) {
        self.wake = Some(now);
        if index <= self.state.applied {
            return;
        }
        let Some(entry) = entry else {
            return self.state.skip(index);
        };
        let outcome = self.state.apply_with(index, entry, self.settings.mutations);
        self.requests.committed(entry, outcome.is_ok());
        let entry = entry.action();
        if let Entry::Storage { what, .. } = entry {
            let me = (self.settings.me, self.settings.incarnation);
            self.storage_requests.applied(me, what, outcome.as_ref().map(drop));
        }
        match outcome {
            Ok(effects) => {
                self.proposals.applied(entry);
                self.leader_duties.applied(now, entry);

                effects.into_iter().for_each(|e| self.on_effect(now, e));
            }
            Err(refusal) => {
                self.proposals.refused(now, entry);
                self.enqueue(Command::Record(ClusterEvent::EntryRejected(refusal.name())));
            }
        }
        self.record_barrier(now);
    }

    /// Replaces the state with a snapshot, unless the snapshot is older.
    pub fn restore(&mut self, now: Nanos, state: State) {
        if state.applied < self.state.applied {
            return;
        }
        for (&id, voter) in &state.voters {
            if self.state.concluded(id).unwrap_or(0) != voter.concluded {
                self.detector.record_conclusion(now, id);
            }
        }
        self.state = state;
        self.proposals.clear();
        self.record_barrier(now);
        self.wake = Some(now);
    }

    /// Returns the replicated state, as far as it is applied here.
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Replaces the group settings after a reload (rule 10). The next step releases the groups that
    /// this node may no longer run.
    pub fn reconfigure(&mut self, now: Nanos, groups: Vec<GroupSettings>) {
        self.wake = Some(now);
        for (id, group) in &self.state.groups {
            let was_unconfigured = group.owner == Some(self.settings.me) && !self.settings.may_run(id);
            if was_unconfigured && !self.context(now).mutated(Mutation::ReopenAfterReload) {
                self.transitions.keep_released(id, group.epoch);
            }
        }
        for old in &self.settings.groups {
            if !groups.iter().any(|new| new.id == old.id) {
                Arc::make_mut(&mut self.conditions).forget_group(&old.id);
            }
        }
        Arc::make_mut(&mut self.settings).groups = groups;
    }

    /// Whether this machine's barrier is applied. Before that, it makes no promises and runs no
    /// groups (rule 5).
    pub fn is_started(&self) -> bool {
        self.context(self.now).started()
    }

    /// Handles a message from another voter's core. The channel has authenticated the sender.
    pub fn on_message(&mut self, now: Nanos, from: VoterId, message: Message) {
        self.wake = Some(now);
        if from == self.settings.me || !self.settings.voters.iter().any(|(v, _)| *v == from) {
            return;
        }
        match message {
            Message::Report(report) => {
                self.detector.record_report(now, from);
                reporting::keep_newest(&mut self.reports, from, report);
                if let Some(newest) = self.reports.get(&from) {
                    self.detector.delays.observe(now, from, newest);
                }
            }
            Message::RequestPromise { node, last } => self.promises.request(from, node, last),
            Message::Promise { node, last, incarnation } => {
                let Self { settings, state, view, reports, detector, rounds, .. } = self;
                let ctx = Context { now, settings, state, view, reports, detector };
                if let Some(event) = rounds.on_promise(&ctx, from, node, last, incarnation) {
                    self.enqueue(Command::Record(event));
                }
            }
            Message::TakeLeadership { term } => self.handover.on_take_leadership(from, term),
            Message::Beacon(beacon) => {
                self.on_network_event(now, NetworkEvent::Beacon { beacon, covers_all_networks: false })
            }
            // If the queue is full, the sender repeats the request.
            Message::AdminRequest(request) => self.requests.push(now, None, request).unwrap_or(()),
        }
    }

    /// Adds the next owner to a release that this machine is about to append as the leader (rule
    /// 6).
    ///
    /// Other entries are returned unchanged. So is a release for which no successor can be named
    /// now. An assignment then follows once the release is applied.
    pub fn add_successor(&mut self, now: Nanos, entry: Entry) -> Entry {
        let Self { settings, state, view, reports, detector, leader_duties, .. } = self;
        leader_duties.add_successor(&Context { now, settings, state, view, reports, detector }, entry)
    }

    /// Handles a proposal whose outcome is unknown, because there was no leader or the leader was
    /// deposed. The core proposes the entry again if it is still needed.
    pub fn on_proposal_failed(&mut self, now: Nanos, entry: &Entry) {
        self.wake = Some(now);
        self.proposals.failed(now, entry);
    }

    /// Returns the latest time for the next step, or `None` if the core is only waiting for events.
    pub fn next_deadline(&self) -> Option<Nanos> {
        self.wake.into_iter().chain(self.expiry).min()
    }

    /// Like [`Core::next_deadline`], but ignores the expiry of holds and of the local lease. A
    /// driver may use this if it steps the core anyway before one of these expires, and before it
    /// delivers an event after sleeping.
    pub fn next_deadline_except_expiries(&self) -> Option<Nanos> {
        self.wake
    }

    /// Returns the `now` of the last step. Events are evaluated against the view of that step.
    pub fn stepped_at(&self) -> Nanos {
        self.now
    }

    pub(super) fn context(&self, now: Nanos) -> Context<'_> {
        let Self { settings, state, view, reports, detector, .. } = self;
        Context { now, settings, state, view, reports, detector }
    }

    fn on_effect(&mut self, now: Nanos, effect: Effect) {
        // Entries before this machine's barrier are being replayed, so their effects are not new.
        let is_new = self.is_started();
        match &effect {
            Effect::Concluded { node, .. } => self.detector.record_conclusion(now, *node),
            Effect::Voters(VotersEntry::Lease(_) | VotersEntry::Vacate(_)) => {
                self.state.voters.keys().for_each(|v| self.detector.record_conclusion(now, *v));
            }
            Effect::Owner { group, .. } if is_new => {
                let reason = self.state.groups.get(group).map(|g| g.reason).unwrap_or_default();
                self.leader_duties.record_owner_change(now, group, reason);
            }
            _ => {}
        }
        if let Effect::Voters(VotersEntry::Lease(lease_ns)) = effect {
            self.detector.delays.lease_changed_at = now;
            if is_new && self.adapts_lease() {
                let failover_ns = self.failover_time();
                let event = ClusterEvent::LeaseAdapted { lease_ns, failover_ns, reason: self.state.lease_reason };
                return self.enqueue(Command::Record(event));
            }
        }
        if (is_new || matches!(effect, Effect::Concluded { .. }))
            && let Some(event) = events::for_effect(&self.state, effect)
        {
            self.enqueue(Command::Record(event));
        }
    }

    fn record_barrier(&mut self, now: Nanos) {
        let on_record = self.state.incarnation(self.settings.me);
        if on_record == Some(self.settings.incarnation) && self.detector.barrier_at.is_none() {
            self.detector.barrier_at = Some(now);
        }
    }

    fn enqueue(&mut self, command: Command) {
        if self.outbox.len() < OUTBOX_MAX {
            self.outbox.push(command);
        }
    }
}
