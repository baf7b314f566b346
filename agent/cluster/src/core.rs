//! The core of one machine: events and views go in, commands come out (docs/internals/safety.md has the rules by number).
//!
//! Level-triggered: [`Core::step`] derives everything anew from the state, the view and the reports, so a missed event only
//! delays. The shell steps it after each message, applied entry, order and report of the executor, at
//! [`Core::next_deadline`], and at news: a peer is heard again or no more, its beats name another incarnation, lease, leader,
//! term or log index, the own lease begins or ends, or raft has another leader, term or log index. The simulation does the same.

use std::collections::BTreeMap;

use super::{
    command::{Command, Fact},
    detector::Detector,
    election::Election,
    entry::Entry,
    handover::Handover,
    ids::{GroupId, Nanos, VoterId},
    leader_duties::{self, LeaderDuties},
    message::{Message, Order, Report},
    notices::Notices,
    orders::Orders,
    pair::{self as pairs, Here, LoneStart, Pairing},
    placement::{self, Explanation},
    promises::Promises,
    reporting::{self, Reporter},
    rounds::Rounds,
    situation::Situation,
    state::State,
    step_output::{Out, Proposals},
    storage_questions::Asking,
    transition::Transitions,
    view::{RaftView, View},
};

pub use pair::PairStatus;

pub use super::{
    mutations::Mutations,
    settings::{FAILURE_EXPIRES, GroupSettings, OrderRefused, Settings},
};

mod applied;
mod leaving;
mod pair;
mod reports;
mod requests;
mod storage;
#[cfg(test)]
mod tests;

/// Facts and messages that wait for the next step; more are dropped, the core finds its way from the level.
const OUTBOX_MAX: usize = 1024;
/// The core.
#[derive(Debug)]
pub struct Core {
    settings: Settings,
    state: State,
    view: View,
    reports: BTreeMap<VoterId, Report>,
    detector: Detector,
    promises: Promises,
    rounds: Rounds,
    transitions: Transitions,
    asking: Asking,
    leader_duties: LeaderDuties,
    orders: Orders,
    election: Election,
    handover: Handover,
    proposals: Proposals,
    /// What the events between two steps want to say.
    outbox: Vec<Command>,
    reporter: Reporter,
    /// The warnings of this node's resources, by subject.
    warnings: BTreeMap<String, String>,
    notices: Notices,
    pairing: Pairing,
    raft: RaftView,
    leaving_since: Option<Nanos>,
    /// Whether the agent drains its groups before it stops.
    takes_no_groups: bool,
    /// Whether it comes back at once: the groups are kept then.
    restarting: bool,
    halted: bool,
    now: Nanos,
    wake: Option<Nanos>,
    expiry: Option<Nanos>,
}

impl Core {
    /// A core that has just started. All gates are closed but those of [`Settings::adopted`], and all floors infinite or as the
    /// pinned maps have them.
    pub fn new(settings: Settings, now: Nanos) -> Self {
        let proposals = Proposals::new(&settings.timing);
        let transitions = Transitions::new(settings.adopted.clone());
        Self {
            settings,
            state: State::default(),
            view: View::default(),
            reports: BTreeMap::new(),
            detector: Detector::new(now),
            promises: Promises::default(),
            rounds: Rounds::default(),
            transitions,
            asking: Asking::default(),
            leader_duties: LeaderDuties::default(),
            orders: Orders::default(),
            election: Election::default(),
            handover: Handover::default(),
            proposals,
            outbox: Vec::new(),
            reporter: Reporter::default(),
            warnings: BTreeMap::new(),
            notices: Notices::default(),
            pairing: Pairing::default(),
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

    /// What the log says, as far as it is applied here.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// What this core knows from its configuration.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// What another voter last reported, if it has.
    pub fn report_of(&self, voter: VoterId) -> Option<&Report> {
        self.reports.get(&voter)
    }

    /// Whether this machine's barrier is applied: only then does it promise and own (rule 5).
    pub fn is_started(&self) -> bool {
        self.situation(self.now).started()
    }

    /// Those who vote, and are not in this machine's configuration, or in another role.
    pub fn unnamed_voters(&self) -> Vec<VoterId> {
        let situation = self.situation(self.now);
        self.state.voters.keys().copied().filter(|voter| !situation.names(*voter)).collect()
    }

    /// The voters that this machine finds silent, as [`VoterId::bit`]s, at the last step.
    pub fn silent(&self) -> u16 {
        self.situation(self.now).silent_mask()
    }

    /// The voters whose heartbeats arrive although their messages do not, as [`VoterId::bit`]s.
    pub fn disconnected(&self) -> u16 {
        self.situation(self.now).disconnected_mask()
    }

    /// A message of another voter's core; the channel vouches for the sender.
    pub fn on_message(&mut self, now: Nanos, from: VoterId, message: Message) {
        self.wake = Some(now);
        if from == self.settings.me || !self.settings.voters.iter().any(|(v, _)| *v == from) {
            return;
        }
        match message {
            Message::Report(report) => {
                self.detector.reported(now, from);
                reporting::keep(&mut self.reports, from, report);
            }
            Message::AskPromise { node, last } => self.promises.ask(from, node, last),
            Message::Promise { node, last, incarnation } => {
                let Self { settings, state, view, reports, detector, rounds, .. } = self;
                let situation = Situation { now, settings, state, view, reports, detector };
                if let Some(fact) = rounds.promise(&situation, from, node, last, incarnation) {
                    self.say(Command::Record(fact));
                }
            }
            Message::TakeLeadership { term } => self.handover.take(from, term),
            Message::Order(order) => {
                // Never passed on once more: two voters that each think the other leads would play ball.
                let leads = self.situation(now).leads();
                let accepted = match leads {
                    true => leader_duties::check(&self.situation(now), &order)
                        .and_then(|()| self.leader_duties.order(now, order)),
                    false => Err(OrderRefused::NoLeader),
                };
                if let Err(refused) = accepted {
                    self.say(Command::Record(Fact::OrderRefused(refused.to_string())));
                }
            }
        }
    }

    /// An operator's order, on any voter. Checked here; carried out by the leader.
    pub fn on_order(&mut self, now: Nanos, order: Order) -> Result<(), OrderRefused> {
        self.wake = Some(now);
        leader_duties::check(&self.situation(now), &order)?;
        self.view.raft.leader.ok_or(OrderRefused::NoLeader)?;
        self.orders.take(now, order)
    }

    /// Whether an order could be carried out now, as far as this machine sees; changes nothing.
    pub fn check_order(&self, now: Nanos, order: &Order) -> Result<(), OrderRefused> {
        leader_duties::check(&self.situation(now), order)
    }

    /// Whether open flows of a group would go on when it moved to `to`: both ends can steer to each other, as they reported.
    pub fn would_steer(&self, group: &GroupId, to: VoterId) -> bool {
        let Some(owner) = self.state.groups.get(group).and_then(|g| g.owner) else {
            return false;
        };
        let steers = |node: VoterId, peer: VoterId| self.reports.get(&node).is_some_and(|r| r.steers & peer.bit() != 0);
        steers(owner, to) && steers(to, owner)
    }

    /// Whether the group's owner forwards stateful flows for it, and what a move would do to them.
    pub fn routing(&self, group: &GroupId) -> Option<crate::message::Routing> {
        let report = self.reports.get(&self.state.groups.get(group)?.owner?)?;
        report.routers.iter().find(|(id, _)| id == group).map(|(_, routing)| *routing)
    }

    /// A release that goes into the log on this machine, or an entry of another kind: if this machine leads and can name the next
    /// owner now, the release names it (rule 6). Else it is as it was, and an assignment follows once it is applied.
    pub fn complete(&mut self, now: Nanos, entry: Entry) -> Entry {
        let Self { settings, state, view, reports, detector, leader_duties, .. } = self;
        leader_duties.complete(&Situation { now, settings, state, view, reports, detector }, entry)
    }

    /// A proposal found no leader, or its leader was deposed: its fate is unknown. The core proposes again from the level.
    pub fn on_proposal_failed(&mut self, now: Nanos, entry: &Entry) {
        self.wake = Some(now);
        self.proposals.failed(now, entry);
    }

    /// When to step next at the latest, on the clock of the last `now`; `None` if nothing is awaited but events.
    pub fn next_deadline(&self) -> Option<Nanos> {
        self.wake.into_iter().chain(self.expiry).min()
    }

    /// The same without the ends of holds and of the own lease: for a shell that steps the core anyway before one of these comes, and
    /// before it hands in an event after a sleep.
    pub fn next_deadline_while_beats_come(&self) -> Option<Nanos> {
        self.wake
    }

    /// The `now` of the last step. Events are judged by the view of that step.
    pub fn stepped_at(&self) -> Nanos {
        self.now
    }

    /// How long this machine's holds are at present.
    pub fn hold_ns(&self) -> Nanos {
        self.situation(self.now).hold_ns()
    }

    /// Why the group is where it is, or nowhere, as this machine sees it; `None` for an unknown group.
    pub fn explain(&self, group: &GroupId) -> Option<Explanation> {
        placement::explain(&self.situation(self.now), group)
    }

    /// One step. Call it again, each time with a fresh view, until it returns nothing; a handful of steps settle any event.
    ///
    /// The commands are to be carried out in order. After a [`Command::SetFloor`] comes a full fence before the next view.
    pub fn step(&mut self, now: Nanos, view: &View) -> Vec<Command> {
        self.now = now;
        self.view.clone_from(view);
        let hold_ns = self.situation(now).hold_ns();
        let longest_timeout = hold_ns.max(self.settings.timing.wedge_ns).max(reporting::OVERDUE);
        self.detector.stalls.observe(now, view.stalls, longest_timeout);
        self.detector.observe(now, view, &self.state, &self.reports, hold_ns);
        let mut commands = std::mem::take(&mut self.outbox);
        if let Some(why) = self.situation(now).contradiction() {
            (self.wake, self.expiry) = (None, None);
            if !std::mem::replace(&mut self.halted, true) {
                commands.extend(self.transitions.close_all());
                commands.push(Command::Halt(why));
            }
            return commands;
        }
        let (was, is) = (std::mem::replace(&mut self.raft, view.raft), view.raft);
        if (was.leader, was.term) != (is.leader, is.term) {
            // What went to another leader may be lost with it; what was not lost is refused the second time.
            self.proposals.forget();
        }
        let leaving = self.leaving_since.is_some();

        let Self { settings, state, view, reports, detector, proposals, .. } = self;
        let mut out = Out::new(now, commands, proposals, view.raft.leader.is_some());
        let situation = Situation { now, settings, state, view, reports, detector };
        self.transitions.step(&situation, leaving && !self.restarting, &mut out);
        let left = leaving && !self.restarting && self.transitions.idle() && !state.owns_any(settings.me);
        let here = Here { left, is_frozen: situation.pair().is_some_and(|pair| self.asking.waits_for(pair.other)) };
        self.pairing.step(&situation, here, &mut out);
        let own_promises = self.promises.step(&situation, &mut out);
        for peer in situation.others().filter(|v| !situation.silent(*v)) {
            out.wake_at_expiry(situation.silent_at(peer));
        }
        self.asking.step(&situation, |id, epoch| self.transitions.may_use(id, epoch), &mut out);
        self.notices.step(&situation, &self.transitions, &mut out);
        let report = reporting::own(&situation, &self.promises, &self.transitions, leaving || self.takes_no_groups);
        let never_fences_early = situation.pair().is_some() && !self.pairing.may_be_early();
        let report = Report { never_fences_early, warnings: self.warnings.values().cloned().collect(), ..report };
        let report = self.reporter.step(&situation, report, &mut out);
        reports.insert(settings.me, report);

        let situation = Situation { now, settings, state, view, reports, detector };
        let may_start = self.pairing.lone_start() == LoneStart::Clear;
        if let Some(me) = state.voters.get(&settings.me)
            && me.incarnation < settings.incarnation
            && may_start
        {
            out.propose(Entry::Barrier { voter: settings.me, incarnation: settings.incarnation });
        }
        for (node, last) in own_promises {
            if let Some(fact) = self.rounds.promise(&situation, settings.me, node, last, settings.incarnation) {
                out.record(fact);
            }
        }
        self.rounds.step(&situation, &mut self.promises, &mut out);
        self.orders.step(&situation, &mut self.leader_duties, &mut out);
        self.leader_duties.step(&situation, self.rounds.any(), &mut out);
        let moving = state.groups.values().any(|g| g.movement.is_some());
        // A leader that does not vote can do nothing but hand over.
        let outside = !situation.votes(situation.me());
        let busy = (self.rounds.any() || moving) && !outside;
        self.handover.step(&situation, busy, leaving || outside, &mut out);
        if may_start {
            self.election.step(&situation, leaving, self.handover.waits_until(&situation), &mut out);
        }
        (self.wake, self.expiry) = (out.wake, out.expiry);
        let mut commands = self.leader_duties.complete_all(&situation, out.commands);
        commands.retain(|c| !matches!(c, Command::Propose(entry) if !pairs::may_propose(&situation, entry)));
        commands
    }

    pub(super) fn situation(&self, now: Nanos) -> Situation<'_> {
        let Self { settings, state, view, reports, detector, .. } = self;
        Situation { now, settings, state, view, reports, detector }
    }

    fn say(&mut self, command: Command) {
        if self.outbox.len() < OUTBOX_MAX {
            self.outbox.push(command);
        }
    }
}
