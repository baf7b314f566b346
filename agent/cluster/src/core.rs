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

use super::{
    admin_requests::RequestForwarder,
    command::{ClusterEvent, Command},
    context::Context,
    detector::Detector,
    election::Election,
    entry::Entry,
    handover::Handover,
    ids::{GroupId, Nanos, VoterId},
    leader_duties::{self, LeaderDuties},
    liveness::LivenessTracker,
    message::{AdminRequest, Message, Report},
    pair::{self as pairs, LocalStatus, LoneStart, TwoNode},
    placement::{self, Explanation},
    promises::Promises,
    reporting::{self, Reporter},
    rounds::Rounds,
    state::State,
    step_output::{Proposals, StepOutput},
    storage_requests::StorageRequests,
    transition::Transitions,
    view::{RaftView, View},
};

pub use pair::PairStatus;

pub use super::{
    mutations::Mutations,
    settings::{FAILURE_EXPIRES, GroupSettings, RequestRefused, Settings},
};

mod applied;
mod leaving;
mod pair;
mod reports;
mod requests;
mod storage;
#[cfg(test)]
mod tests;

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
    requests: RequestForwarder,
    election: Election,
    handover: Handover,
    proposals: Proposals,
    /// Commands that resulted from events since the last step.
    outbox: Vec<Command>,
    reporter: Reporter,
    /// The warnings of this node's resources, by subject.
    warnings: BTreeMap<String, String>,
    liveness: LivenessTracker,
    two_node: TwoNode,
    raft: RaftView,
    leaving_since: Option<Nanos>,
    /// Whether the agent is moving its groups away before it stops, and must not be assigned any.
    takes_no_groups: bool,
    /// Whether the agent will restart immediately, and therefore keeps its groups.
    restarting: bool,
    halted: bool,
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
            requests: RequestForwarder::default(),
            election: Election::default(),
            handover: Handover::default(),
            proposals,
            outbox: Vec::new(),
            reporter: Reporter::default(),
            warnings: BTreeMap::new(),
            liveness: LivenessTracker::default(),
            two_node: TwoNode::default(),
            raft: RaftView::default(),
            leaving_since: None,
            takes_no_groups: false,
            restarting: false,
            halted: false,
            now,
            wake: Some(now),
            expiry: None,
        }
    }

    /// Returns the replicated state, as far as it is applied here.
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the latest report of a voter.
    pub fn report_of(&self, voter: VoterId) -> Option<&Report> {
        self.reports.get(&voter)
    }

    /// Whether this machine's barrier is applied. Before that, it makes no promises and runs no
    /// groups (rule 5).
    pub fn is_started(&self) -> bool {
        self.context(self.now).started()
    }

    /// Returns the voters in the log that this machine's configuration omits or gives another role.
    pub fn unconfigured_voters(&self) -> Vec<VoterId> {
        let ctx = self.context(self.now);
        self.state.voters.keys().copied().filter(|voter| !ctx.is_configured(*voter)).collect()
    }

    /// Returns the voters whose hold had expired at the last step, as [`VoterId::bit`]s.
    pub fn unreachable_mask(&self) -> u16 {
        self.context(self.now).unreachable_mask()
    }

    /// Returns the voters whose heartbeats arrive although their messages do not, as
    /// [`VoterId::bit`]s.
    pub fn disconnected_mask(&self) -> u16 {
        self.context(self.now).disconnected_mask()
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
            Message::AdminRequest(request) => {
                // A request is never forwarded a second time. Two voters that each consider the
                // other the leader would pass it back and forth.
                let leads = self.context(now).leads();
                let accepted = match leads {
                    true => leader_duties::validate_request(&self.context(now), &request)
                        .and_then(|()| self.leader_duties.enqueue_request(now, request)),
                    false => Err(RequestRefused::NoLeader),
                };
                if let Err(refused) = accepted {
                    self.enqueue(Command::Record(ClusterEvent::RequestRefused(refused.to_string())));
                }
            }
        }
    }

    /// Handles an operator's request on any voter. The request is validated here, and executed by
    /// the leader.
    pub fn on_request(&mut self, now: Nanos, request: AdminRequest) -> Result<(), RequestRefused> {
        self.wake = Some(now);
        leader_duties::validate_request(&self.context(now), &request)?;
        self.view.raft.leader.ok_or(RequestRefused::NoLeader)?;
        self.requests.enqueue(now, request)
    }

    /// Validates a request against this machine's view, without submitting it.
    pub fn check_request(&self, now: Nanos, request: &AdminRequest) -> Result<(), RequestRefused> {
        leader_duties::validate_request(&self.context(now), request)
    }

    /// Whether the group's open flows would survive a move to `to`. Both nodes must have reported
    /// that they can steer to each other.
    pub fn would_steer(&self, group: &GroupId, to: VoterId) -> bool {
        let Some(owner) = self.state.groups.get(group).and_then(|g| g.owner) else {
            return false;
        };
        let steers = |node: VoterId, peer: VoterId| self.reports.get(&node).is_some_and(|r| r.steers & peer.bit() != 0);
        steers(owner, to) && steers(to, owner)
    }

    /// Returns what a move would do to forwarded connections, if the group's owner routes stateful
    /// flows for it.
    pub fn routing(&self, group: &GroupId) -> Option<crate::message::Routing> {
        let report = self.reports.get(&self.state.groups.get(group)?.owner?)?;
        report.routers.iter().find(|(id, _)| id == group).map(|(_, routing)| *routing)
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

    /// Returns the current length of this machine's holds.
    pub fn hold_ns(&self) -> Nanos {
        self.context(self.now).hold_ns()
    }

    /// Explains the placement of a group from this machine's view. Returns `None` for an unknown
    /// group.
    pub fn explain(&self, group: &GroupId) -> Option<Explanation> {
        placement::explain(&self.context(self.now), group)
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
        let longest_timeout = hold_ns.max(self.settings.timing.wedge_ns).max(reporting::OVERDUE);
        self.detector.stalls.observe(now, view.stalls, longest_timeout);
        self.detector.observe(now, view, &self.state, &self.reports, hold_ns);
        let mut commands = std::mem::take(&mut self.outbox);
        if let Some(why) = self.context(now).contradiction() {
            (self.wake, self.expiry) = (None, None);
            if !std::mem::replace(&mut self.halted, true) {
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
        let leaving = self.leaving_since.is_some();

        let Self { settings, state, view, reports, detector, proposals, .. } = self;
        let mut out = StepOutput::new(now, commands, proposals, view.raft.leader.is_some());
        let ctx = Context { now, settings, state, view, reports, detector };
        self.transitions.step(&ctx, leaving && !self.restarting, &mut out);
        let left = leaving && !self.restarting && self.transitions.idle() && !state.owns_any(settings.me);
        let local_status =
            LocalStatus { left, is_frozen: ctx.pair().is_some_and(|pair| self.storage_requests.waits_for(pair.other)) };
        self.two_node.step(&ctx, local_status, &mut out);
        let promises_to_self = self.promises.step(&ctx, &mut out);
        for peer in ctx.others().filter(|v| !ctx.hold_has_expired(*v)) {
            out.wake_at_expiry(ctx.hold_expires_at(peer));
        }
        self.storage_requests.step(&ctx, |id, epoch| self.transitions.may_use(id, epoch), &mut out);
        self.liveness.step(&ctx, &self.transitions, &mut out);
        let report = reporting::own_report(&ctx, &self.promises, &self.transitions, leaving || self.takes_no_groups);
        let never_fences_early = ctx.pair().is_some() && !self.two_node.may_fence_early();
        let report = Report { never_fences_early, warnings: self.warnings.values().cloned().collect(), ..report };
        let report = self.reporter.step(&ctx, report, &mut out);
        reports.insert(settings.me, report);

        let ctx = Context { now, settings, state, view, reports, detector };
        let may_start = self.two_node.lone_start() == LoneStart::Clear;
        if let Some(me) = state.voters.get(&settings.me)
            && me.incarnation < settings.incarnation
            && may_start
        {
            out.propose(Entry::Barrier { voter: settings.me, incarnation: settings.incarnation });
        }
        for (node, last) in promises_to_self {
            if let Some(event) = self.rounds.on_promise(&ctx, settings.me, node, last, settings.incarnation) {
                out.record(event);
            }
        }
        self.rounds.step(&ctx, &mut self.promises, &mut out);
        self.requests.step(&ctx, &mut self.leader_duties, &mut out);
        self.leader_duties.step(&ctx, self.rounds.any_open(), &mut out);
        let moving = state.groups.values().any(|g| g.movement.is_some());
        // A leader that is not a voter can only hand over the leadership.
        let outside = !ctx.votes(ctx.me());
        let busy = (self.rounds.any_open() || moving) && !outside;
        self.handover.step(&ctx, busy, leaving || outside, &mut out);
        if may_start {
            self.election.step(&ctx, leaving, self.handover.defers_election_until(&ctx), &mut out);
        }
        (self.wake, self.expiry) = (out.wake, out.expiry);
        let mut commands = self.leader_duties.add_successors(&ctx, out.commands);
        commands.retain(|c| !matches!(c, Command::Propose(entry) if !pairs::may_propose(&ctx, entry)));
        commands
    }

    pub(super) fn context(&self, now: Nanos) -> Context<'_> {
        let Self { settings, state, view, reports, detector, .. } = self;
        Context { now, settings, state, view, reports, detector }
    }

    fn enqueue(&mut self, command: Command) {
        if self.outbox.len() < OUTBOX_MAX {
            self.outbox.push(command);
        }
    }
}
