//! The leader's other duties: forming the cluster, giving ownerless groups to nodes, planned moves, operators' orders.

use std::collections::BTreeMap;

use super::{
    command::Command,
    entry::{Entry, Hindrance, MoveReason, StorageEntry, Voucher},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    message::Order,
    orders,
    placement::{
        self, Constraints,
        world::{Failback, Halt},
    },
    protocol::Protocol,
    rounds::SETTLE,
    settings::OrderRefused,
    situation::Situation,
    standing_orders,
    state::{GroupState, Movement},
    step_output::Out,
    voters,
};

mod order_checks;
mod own_moves;
mod placing;
#[cfg(test)]
mod tests;
mod upkeep;

pub(super) use order_checks::check;
use order_checks::vouches;
use own_moves::OwnMoves;

/// A planned move whose target prepares for longer is given up: the owner serves meanwhile, and a busy machine takes its time.
const PREPARE_PATIENCE: Nanos = 10_000 * MILLISECOND;
/// One whose target is ready, and whose owner does not let go, is given up after this.
const MOVE_PATIENCE: Nanos = 2_000 * MILLISECOND;
/// After a planned move ended without effect, the core does not begin another on its own for this long the first time, and for twice
/// as long each time after that.
const MOVE_PAUSE: Nanos = 1_000 * MILLISECOND;
/// And at most.
const MOVE_PAUSE_MAX: Nanos = 16_000 * MILLISECOND;
/// So long must checks have spoken against a node before a group leaves it: what fails there may be about to fail everywhere.
const CHECKED_AFTER: Nanos = 1_000 * MILLISECOND;
/// A drain whose node is not heard for this long is over: its flows are dead.
const DRAIN_PATIENCE: Nanos = 2_000 * MILLISECOND;
/// An order that could not be put into the log for this long is dropped.
const ORDER_PATIENCE: Nanos = 5_000 * MILLISECOND;
/// How many orders may wait.
const ORDERS_MAX: usize = 16;

/// What the leader remembers for these duties.
#[derive(Debug, Default)]
pub(super) struct LeaderDuties {
    /// Operators' orders that are not in the log yet, and until when they are tried.
    orders: Vec<(Order, Nanos)>,
    /// Planned moves: when the present step of each was first seen.
    moves: BTreeMap<GroupId, Watch>,
    /// Groups whose last planned move ended without effect.
    paused: BTreeMap<GroupId, Pause>,
    /// Groups whose drain is on a node that is not heard, and since when.
    unheard: BTreeMap<GroupId, Nanos>,
    /// The better node of a group that may fail back, and since when it has been fit.
    better: BTreeMap<GroupId, (VoterId, Nanos)>,
    /// Groups that have moved by their own rules of late. Every node knows, so that the next leader does too.
    own_moves: OwnMoves,
    /// The next owners named in releases that are not applied yet, with the epoch given up: they count as owners when others are
    /// chosen.
    named: BTreeMap<GroupId, (Epoch, VoterId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Watch {
    id: Index,
    ready: bool,
    since: Nanos,
}

/// No planned move of a group begins on its own before `until`. The next one of the same epoch is longer, unless no move was tried for long.
#[derive(Clone, Copy, Debug)]
struct Pause {
    epoch: Epoch,
    until: Nanos,
    length: Nanos,
}

impl Pause {
    fn is_remembered(&self, now: Nanos) -> bool {
        now < self.until.saturating_add(self.length + 2 * PREPARE_PATIENCE)
    }
}

impl LeaderDuties {
    /// Takes an operator's order; the caller has checked it.
    pub(super) fn order(&mut self, now: Nanos, order: Order) -> Result<(), OrderRefused> {
        if self.orders.iter().any(|(waiting, _)| *waiting == order) {
            return Ok(());
        }
        if self.orders.len() >= ORDERS_MAX {
            return Err(OrderRefused::Busy(ORDERS_MAX));
        }
        self.orders.push((order, now.saturating_add(ORDER_PATIENCE)));
        Ok(())
    }

    /// An entry was applied: an order that it carries out is done.
    pub(super) fn applied(&mut self, now: Nanos, entry: &Entry) {
        self.orders.retain(|(order, _)| !orders::carries_out(entry, order));
        if let Entry::Abandon { group, epoch, .. } = entry {
            let before = self.paused.get(group).filter(|pause| pause.epoch == *epoch);
            let length = before.map_or(MOVE_PAUSE, |pause| MOVE_PAUSE_MAX.min(2 * pause.length));
            self.paused.insert(group.clone(), Pause { epoch: *epoch, until: now.saturating_add(length), length });
        }
    }

    /// A group has changed its owner.
    pub(super) fn moved(&mut self, now: Nanos, group: &GroupId, reason: MoveReason) {
        self.own_moves.note(now, group, reason);
    }

    /// One step of the leader.
    pub(super) fn step(&mut self, situation: &Situation<'_>, rounds_open: bool, out: &mut Out<'_>) {
        if !situation.leads() {
            *self = Self { own_moves: std::mem::take(&mut self.own_moves), ..Self::default() };
            return;
        }
        upkeep::configure(situation, out);
        if !situation.started() {
            return;
        }
        upkeep::note_storage(situation, out);
        voters::pursue(situation, out);
        self.carry_out_orders(situation, out);
        for (id, home) in standing_orders::step(situation, out) {
            // Until it can, it stays where it is.
            let order = Order::Move { group: id.clone(), to: home, force: false };
            let paused = rounds_open || self.paused_until(situation, &id).is_some();
            if let Some(group) = situation.state.groups.get(&id).filter(|_| !paused && check(situation, &order).is_ok())
            {
                prepare(situation, &id, group, home, MoveReason::TimeOver, out);
            }
        }
        for (id, group) in &situation.state.groups {
            self.watch_drain(situation, id, group, out);
            if let (Some(_), Some(movement)) = (group.owner, group.movement) {
                self.watch(situation, id, group, &movement, out);
            }
        }
        if placement::undecided(situation) {
            self.place(situation, rounds_open, out);
        } else {
            // No node has been better since: what was so before does not count for the next time.
            self.better.retain(|id, _| moves(situation, id));
        }
        self.moves.retain(|id, _| moves(situation, id));
        self.better.retain(|id, _| situation.state.groups.contains_key(id));
        // A move that comes to nothing may take minutes until it is given up.
        self.paused.retain(|id, pause| moves(situation, id) || pause.is_remembered(situation.now));
    }

    fn paused_until(&self, situation: &Situation<'_>, id: &GroupId) -> Option<Nanos> {
        self.paused.get(id).map(|pause| pause.until).filter(|until| *until > situation.now)
    }

    /// How many groups each voter owns, or is about to.
    fn load(&mut self, situation: &Situation<'_>) -> BTreeMap<VoterId, usize> {
        let groups = &situation.state.groups;
        self.named.retain(|id, (epoch, _)| groups.get(id).is_some_and(|g| g.epoch == *epoch && g.owner.is_some()));
        let mut load = placement::load(situation);
        self.named.values().for_each(|(_, node)| *load.entry(*node).or_default() += 1);
        load
    }

    /// As [`Self::complete`], for what this machine proposes itself.
    pub(super) fn complete_all(&mut self, situation: &Situation<'_>, mut commands: Vec<Command>) -> Vec<Command> {
        for command in &mut commands {
            if let Command::Propose(entry @ Entry::Release { .. }) = command {
                *entry = self.complete(situation, entry.clone());
            }
        }
        commands
    }

    /// Names the next owner in a release, where this machine leads and would assign the group to one as soon as it is released.
    pub(super) fn complete(&mut self, situation: &Situation<'_>, entry: Entry) -> Entry {
        let Entry::Release { group, epoch, node, incarnation, reason } = &entry else {
            return entry;
        };
        let known = situation.state.groups.get(group).is_some_and(|g| g.epoch == *epoch && g.owner == Some(*node));
        let understood = situation
            .state
            .voters
            .keys()
            .all(|v| situation.report(*v).is_some_and(|r| r.protocol >= Protocol::RELEASED));
        if !situation.leads() || !situation.started() || !known || !understood {
            return entry;
        }
        self.named.remove(group);
        let Some(to) = self.successor(situation, group, *node) else {
            return entry;
        };
        self.named.insert(group.clone(), (*epoch, to));
        Entry::ReleaseTo {
            group: group.clone(),
            epoch: *epoch,
            node: *node,
            incarnation: *incarnation,
            reason: *reason,
            to,
        }
    }

    /// Who shall have a group that its owner gives up now. Where anything binds it to others or to a node's room, the leader_duties
    /// decides when it is released: several releases may be on their way.
    fn successor(&mut self, situation: &Situation<'_>, id: &GroupId, owner: VoterId) -> Option<VoterId> {
        let settings = situation.settings.group(id).filter(|g| g.constraints == Constraints::default())?;
        let load = self.load(situation);
        let others = |other: &GroupId, _: &GroupState| (other != id).then_some(Halt::Round);
        let mut world = placement::gather(situation, Some(owner), others, |_| Failback::Off);
        for (node, seen) in &mut world.nodes {
            seen.load = load.get(node).copied().unwrap_or(0);
        }
        let step = placement::plan(&world).steps.into_iter().find(|s| s.group == *id && s.waits.is_empty())?;
        let settled = situation.now >= situation.detector.start + SETTLE;
        step.to.filter(|to| settled || !placement::awaits_better(situation, settings, *to, &load))
    }

    fn carry_out_orders(&mut self, situation: &Situation<'_>, out: &mut Out<'_>) {
        self.orders.retain(|(_, until)| *until > situation.now);
        for (order, until) in &self.orders {
            out.wake_at(*until);
            match order {
                Order::Standby { node, on } => {
                    out.propose(Entry::Standby { node: *node, on: *on });
                }
                Order::Standing(what) if standing_orders::understood(situation, what) => {
                    out.propose(Entry::Standing(what.clone()));
                }
                // A voter has come back with an earlier program.
                Order::Standing(_) => {}
                Order::Switch { what, on } => {
                    out.propose(Entry::Switch { what: what.clone(), on: *on });
                }
                Order::Voter { voter, on } => voters::carry_out(situation, *voter, *on, out),
                Order::Off { group, node } => {
                    let writer = situation
                        .state
                        .unfenced(group)
                        .filter(|w| w.node == *node && !vouches(situation, group, *node));
                    if let (Some(writer), Some(incarnation)) = (writer, situation.state.incarnation(*node)) {
                        let what = StorageEntry::Fenced { writer, by: Voucher::Operator(incarnation) };
                        out.propose(Entry::Storage { group: group.clone(), what });
                    }
                }
                Order::Accept { group, node } => {
                    if let Some(since) = situation.state.outdated_since(group, *node) {
                        let what = StorageEntry::Accept { replica: *node, since };
                        out.propose(Entry::Storage { group: group.clone(), what });
                    }
                }
                Order::Move { group, to, force } => {
                    let state = situation.state.groups.get(group).filter(|_| situation.state.held(group).is_none());
                    if let Some(g) = state.filter(|g| g.movement.is_none() && g.owner.is_some_and(|o| o != *to)) {
                        match g.drain.filter(|node| node != to) {
                            Some(node) if *force => drained(group, g, node, out),
                            Some(_) => {}
                            None => prepare(situation, group, g, *to, MoveReason::Order, out),
                        }
                    }
                }
            }
        }
    }

    /// Gives up a planned move that cannot go on, or does not.
    fn watch(&mut self, situation: &Situation<'_>, id: &GroupId, group: &GroupState, m: &Movement, out: &mut Out<'_>) {
        let now = Watch { id: m.id, ready: m.ready, since: situation.now };
        let watch = self.moves.entry(id.clone()).or_insert(now);
        if (watch.id, watch.ready) != (m.id, m.ready) {
            *watch = now;
        }
        // The owner of what must not run twice stops it first.
        let patience = if m.ready { MOVE_PATIENCE } else { PREPARE_PATIENCE };
        let gives_up = watch.since + patience + situation.settings.stops_first(id).unwrap_or(0);
        out.wake_at(gives_up);
        let target = situation.report(m.to);
        let why = if situation.state.incarnation(m.to) != Some(m.to_incarnation)
            || situation.state.incarnation(m.from) != Some(m.from_incarnation)
            || target.is_some_and(|r| !r.ready)
        {
            Hindrance::Restart
        } else if !situation.heard(m.to) {
            Hindrance::Silent
        } else if target.is_some_and(|r| r.lacks_front(id)) {
            Hindrance::FrontDown
        } else if target.is_some_and(|r| r.refuses(id)) {
            Hindrance::Unfit
        } else if situation.now >= gives_up {
            Hindrance::Late
        } else {
            return;
        };
        out.propose(Entry::Abandon { group: id.clone(), epoch: group.epoch, movement: m.id, why });
    }

    /// Ends a drain whose node has been silent for long: nobody serves those flows any more.
    fn watch_drain(&mut self, situation: &Situation<'_>, id: &GroupId, group: &GroupState, out: &mut Out<'_>) {
        let Some(node) = group.drain.filter(|node| !situation.heard(*node)) else {
            self.unheard.remove(id);
            return;
        };
        let over = *self.unheard.entry(id.clone()).or_insert(situation.now) + DRAIN_PATIENCE;
        out.wake_at(over);
        if situation.now >= over {
            drained(id, group, node, out);
        }
    }
}

fn moves(situation: &Situation<'_>, id: &GroupId) -> bool {
    situation.state.groups.get(id).is_some_and(|group| group.movement.is_some())
}

fn drained(id: &GroupId, group: &GroupState, node: VoterId, out: &mut Out<'_>) {
    out.propose(Entry::Drained { group: id.clone(), epoch: group.epoch, node, summary: None });
}

/// Begins a planned move, unless the log would refuse it now: proposed again and again, it would keep up the voters' leases for this
/// leader, and nobody could take over from it.
fn prepare(
    situation: &Situation<'_>,
    id: &GroupId,
    group: &GroupState,
    to: VoterId,
    reason: MoveReason,
    out: &mut Out<'_>,
) {
    if let Some(to_incarnation) =
        situation.state.incarnation(to).filter(|_| situation.state.check_taker(id, to).is_ok())
    {
        out.propose(Entry::Prepare { group: id.clone(), epoch: group.epoch, to, to_incarnation, reason });
    }
}
