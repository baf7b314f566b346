//! What the leader does besides rounds: it forms the cluster, assigns groups, supervises planned
//! moves, and executes admin requests.

use std::collections::BTreeMap;

use super::{
    admin_requests,
    command::Command,
    context::Context,
    directives,
    entry::{AbortReason, Entry, FenceProof, MoveReason, StorageEntry},
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    message::AdminRequest,
    placement::{
        self, Constraints,
        input::{Failback, PinReason},
    },
    protocol::Protocol,
    rounds::STARTUP_GRACE,
    settings::RequestRefused,
    state::{GroupState, Movement},
    step_output::StepOutput,
    voters,
};

mod automatic_moves;
mod config_sync;
mod placing;
#[cfg(test)]
mod tests;
mod validation;

use automatic_moves::AutomaticMoves;
use validation::can_report_itself_fenced;
pub(super) use validation::validate_request;

/// A planned move is aborted if its target takes longer than this to prepare. The timeout is
/// generous, because the owner keeps serving and the target may be busy.
const PREPARE_TIMEOUT: Nanos = 10_000 * MILLISECOND;
/// A planned move is aborted if its owner has not diverted this long after the target became ready.
const MOVE_TIMEOUT: Nanos = 2_000 * MILLISECOND;
/// After an aborted move, the leader begins no automatic move of the group for this long. The pause
/// doubles with each further abort.
const MOVE_PAUSE: Nanos = 1_000 * MILLISECOND;
/// The longest pause after an aborted move.
const MOVE_PAUSE_MAX: Nanos = 16_000 * MILLISECOND;
/// How long weighted checks must have favored another node before a group moves. A check that fails
/// on the owner may be about to fail everywhere.
const CHECK_MOVE_DELAY: Nanos = 1_000 * MILLISECOND;
/// A drain ends once its node has been unreachable for this long, because its flows are dead.
const DRAIN_TIMEOUT: Nanos = 2_000 * MILLISECOND;
/// An admin request is dropped if it is not in the log after this long.
const REQUEST_TIMEOUT: Nanos = 5_000 * MILLISECOND;
/// The maximum number of pending admin requests.
const REQUESTS_MAX: usize = 16;

/// The leader's state for these duties.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaderDuties {
    /// The admin requests that are not in the log yet, each with its deadline.
    requests: Vec<(AdminRequest, Nanos)>,
    /// When the current step of each planned move was first seen.
    moves: BTreeMap<GroupId, MoveProgress>,
    /// The groups whose last planned move was aborted.
    paused: BTreeMap<GroupId, MoveBackoff>,
    /// The groups whose draining node is unreachable, and since when.
    drain_unreachable_since: BTreeMap<GroupId, Nanos>,
    /// For each group that may fail back, the better node and since when it has been better.
    better: BTreeMap<GroupId, (VoterId, Nanos)>,
    /// The recent automatic moves. Every member records them, so that the next leader knows them
    /// too.
    automatic_moves: AutomaticMoves,
    /// The successors named in releases that are not applied yet, each with the released epoch.
    /// They count as owners when other groups are placed.
    pending_successors: BTreeMap<GroupId, (Epoch, VoterId)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MoveProgress {
    id: Index,
    ready: bool,
    since: Nanos,
}

/// No automatic move of the group begins before `until`. The next pause in the same epoch is
/// longer, unless no move was attempted for a long time.
#[derive(Clone, Copy, Debug)]
struct MoveBackoff {
    epoch: Epoch,
    until: Nanos,
    length: Nanos,
}

impl MoveBackoff {
    fn is_remembered(&self, now: Nanos) -> bool {
        now < self.until.saturating_add(self.length + 2 * PREPARE_TIMEOUT)
    }
}

impl LeaderDuties {
    /// Queues an admin request that the caller has validated.
    pub(super) fn enqueue_request(&mut self, now: Nanos, request: AdminRequest) -> Result<(), RequestRefused> {
        if self.requests.iter().any(|(waiting, _)| *waiting == request) {
            return Ok(());
        }
        if self.requests.len() >= REQUESTS_MAX {
            return Err(RequestRefused::Busy(REQUESTS_MAX));
        }
        self.requests.push((request, now.saturating_add(REQUEST_TIMEOUT)));
        Ok(())
    }

    /// Removes the requests that an applied entry fulfills, and starts a pause if the entry aborts
    /// a move.
    pub(super) fn applied(&mut self, now: Nanos, entry: &Entry) {
        self.requests.retain(|(request, _)| !admin_requests::fulfills(entry, request));
        if let Entry::Abandon { group, epoch, .. } = entry {
            let before = self.paused.get(group).filter(|pause| pause.epoch == *epoch);
            let length = before.map_or(MOVE_PAUSE, |pause| MOVE_PAUSE_MAX.min(2 * pause.length));
            self.paused.insert(group.clone(), MoveBackoff { epoch: *epoch, until: now.saturating_add(length), length });
        }
    }

    pub(super) fn record_owner_change(&mut self, now: Nanos, group: &GroupId, reason: MoveReason) {
        self.automatic_moves.record(now, group, reason);
    }

    pub(super) fn step(&mut self, ctx: &Context<'_>, rounds_open: bool, out: &mut StepOutput<'_>) {
        if !ctx.leads() {
            *self = Self { automatic_moves: std::mem::take(&mut self.automatic_moves), ..Self::default() };
            return;
        }
        config_sync::sync_groups(ctx, out);
        if !ctx.started() {
            return;
        }
        config_sync::sync_fenced_groups(ctx, out);
        voters::advance_change(ctx, out);
        self.propose_requests(ctx, out);
        for (id, origin) in directives::step(ctx, out) {
            // The group stays where it is until it can move back.
            let request = AdminRequest::Move { group: id.clone(), to: origin, force: false };
            let paused = rounds_open || self.paused_until(ctx, &id).is_some();
            if let Some(group) =
                ctx.state.groups.get(&id).filter(|_| !paused && validate_request(ctx, &request).is_ok())
            {
                propose_prepare(ctx, &id, group, origin, MoveReason::Expired, out);
            }
        }
        for (id, group) in &ctx.state.groups {
            self.end_drain_if_unreachable(ctx, id, group, out);
            if let (Some(_), Some(movement)) = (group.owner, group.movement) {
                self.abort_move_if_stuck(ctx, id, group, &movement, out);
            }
        }
        if placement::needs_plan(ctx) {
            self.place(ctx, rounds_open, out);
        } else {
            // No node is better now, so the time for which one was better must not count later.
            self.better.retain(|id, _| moves(ctx, id));
        }
        self.moves.retain(|id, _| moves(ctx, id));
        self.better.retain(|id, _| ctx.state.groups.contains_key(id));
        // A failing move may take minutes to be aborted, and its pause must be remembered until
        // then.
        self.paused.retain(|id, pause| moves(ctx, id) || pause.is_remembered(ctx.now));
    }

    fn paused_until(&self, ctx: &Context<'_>, id: &GroupId) -> Option<Nanos> {
        self.paused.get(id).map(|pause| pause.until).filter(|until| *until > ctx.now)
    }

    /// Returns how many groups each voter owns or is about to own.
    fn load(&mut self, ctx: &Context<'_>) -> BTreeMap<VoterId, usize> {
        let groups = &ctx.state.groups;
        self.pending_successors
            .retain(|id, (epoch, _)| groups.get(id).is_some_and(|g| g.epoch == *epoch && g.owner.is_some()));
        let mut load = placement::load(ctx);
        self.pending_successors.values().for_each(|(_, node)| *load.entry(*node).or_default() += 1);
        load
    }

    /// Applies [`Self::add_successor`] to the releases that this machine proposes itself.
    pub(super) fn add_successors(&mut self, ctx: &Context<'_>, mut commands: Vec<Command>) -> Vec<Command> {
        for command in &mut commands {
            if let Command::Propose(entry @ Entry::Release { .. }) = command {
                *entry = self.add_successor(ctx, entry.clone());
            }
        }
        commands
    }

    /// Names the next owner in a release, if this machine is the leader and would assign the group
    /// as soon as it is released.
    pub(super) fn add_successor(&mut self, ctx: &Context<'_>, entry: Entry) -> Entry {
        let Entry::Release { group, epoch, node, incarnation, reason } = &entry else {
            return entry;
        };
        let known = ctx.state.groups.get(group).is_some_and(|g| g.epoch == *epoch && g.owner == Some(*node));
        let supported =
            ctx.state.voters.keys().all(|v| ctx.report(*v).is_some_and(|r| r.protocol >= Protocol::RELEASED));
        if !ctx.leads() || !ctx.started() || !known || !supported {
            return entry;
        }
        self.pending_successors.remove(group);
        let Some(to) = self.successor(ctx, group, *node) else {
            return entry;
        };
        self.pending_successors.insert(group.clone(), (*epoch, to));
        Entry::ReleaseTo {
            group: group.clone(),
            epoch: *epoch,
            node: *node,
            incarnation: *incarnation,
            reason: *reason,
            to,
        }
    }

    /// Chooses the next owner of a group that is being released. A group with constraints gets none
    /// here and is placed after its release, because several releases may be in flight.
    fn successor(&mut self, ctx: &Context<'_>, id: &GroupId, owner: VoterId) -> Option<VoterId> {
        let settings = ctx.settings.group(id).filter(|g| g.constraints == Constraints::default())?;
        let load = self.load(ctx);
        let others = |other: &GroupId, _: &GroupState| (other != id).then_some(PinReason::Round);
        let mut world = placement::plan_input(ctx, Some(owner), others, |_| Failback::Off);
        for (node, seen) in &mut world.nodes {
            seen.load = load.get(node).copied().unwrap_or(0);
        }
        let step = placement::plan(&world).steps.into_iter().find(|s| s.group == *id && s.waits.is_empty())?;
        let settled = ctx.now >= ctx.detector.start + STARTUP_GRACE;
        step.to.filter(|to| settled || !placement::awaits_better(ctx, settings, *to, &load))
    }

    fn propose_requests(&mut self, ctx: &Context<'_>, out: &mut StepOutput<'_>) {
        self.requests.retain(|(_, until)| *until > ctx.now);
        for (request, until) in &self.requests {
            out.wake_at(*until);
            match request {
                AdminRequest::Standby { node, on } => {
                    out.propose(Entry::Standby { node: *node, on: *on });
                }
                AdminRequest::Directive(what) if directives::is_supported(ctx, what) => {
                    out.propose(Entry::Directive(what.clone()));
                }
                // A voter has restarted with an earlier version.
                AdminRequest::Directive(_) => {}
                AdminRequest::SetFlag { what, on } => {
                    out.propose(Entry::AdminFlag { what: what.clone(), on: *on });
                }
                AdminRequest::Voter { voter, on } => voters::propose_change(ctx, *voter, *on, out),
                AdminRequest::ConfirmOff { group, node } => {
                    let writer = ctx
                        .state
                        .unfenced(group)
                        .filter(|w| w.node == *node && !can_report_itself_fenced(ctx, group, *node));
                    if let (Some(writer), Some(incarnation)) = (writer, ctx.state.incarnation(*node)) {
                        let what = StorageEntry::Fenced { writer, by: FenceProof::Operator(incarnation) };
                        out.propose(Entry::Storage { group: group.clone(), what });
                    }
                }
                AdminRequest::AcceptOutdated { group, node } => {
                    if let Some(since) = ctx.state.outdated_since(group, *node) {
                        let what = StorageEntry::Accept { replica: *node, since };
                        out.propose(Entry::Storage { group: group.clone(), what });
                    }
                }
                AdminRequest::Move { group, to, force } => {
                    let state = ctx.state.groups.get(group).filter(|_| ctx.state.stay_reason(group).is_none());
                    if let Some(g) = state.filter(|g| g.movement.is_none() && g.owner.is_some_and(|o| o != *to)) {
                        match g.drain.filter(|node| node != to) {
                            Some(node) if *force => propose_drained(group, g, node, out),
                            Some(_) => {}
                            None => propose_prepare(ctx, group, g, *to, MoveReason::Requested, out),
                        }
                    }
                }
            }
        }
    }

    /// Aborts a planned move that cannot continue or has timed out.
    fn abort_move_if_stuck(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        group: &GroupState,
        m: &Movement,
        out: &mut StepOutput<'_>,
    ) {
        let now = MoveProgress { id: m.id, ready: m.ready, since: ctx.now };
        let watch = self.moves.entry(id.clone()).or_insert(now);
        if (watch.id, watch.ready) != (m.id, m.ready) {
            *watch = now;
        }
        // The owner must stop exclusive resources first, which extends the timeout.
        let timeout = if m.ready { MOVE_TIMEOUT } else { PREPARE_TIMEOUT };
        let deadline = watch.since + timeout + ctx.settings.exclusive_stop_timeout(id).unwrap_or(0);
        out.wake_at(deadline);
        let target = ctx.report(m.to);
        let why = if ctx.state.incarnation(m.to) != Some(m.to_incarnation)
            || ctx.state.incarnation(m.from) != Some(m.from_incarnation)
            || target.is_some_and(|r| !r.ready)
        {
            AbortReason::Restart
        } else if !ctx.is_reachable(m.to) {
            AbortReason::Unreachable
        } else if target.is_some_and(|r| r.has_interface_down(id)) {
            AbortReason::InterfaceDown
        } else if target.is_some_and(|r| r.refuses(id)) {
            AbortReason::Ineligible
        } else if ctx.now >= deadline {
            AbortReason::TimedOut
        } else {
            return;
        };
        out.propose(Entry::Abandon { group: id.clone(), epoch: group.epoch, movement: m.id, why });
    }

    /// Ends a drain whose node has been unreachable for a long time, because nothing serves its
    /// flows any longer.
    fn end_drain_if_unreachable(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        group: &GroupState,
        out: &mut StepOutput<'_>,
    ) {
        let Some(node) = group.drain.filter(|node| !ctx.is_reachable(*node)) else {
            self.drain_unreachable_since.remove(id);
            return;
        };
        let over = *self.drain_unreachable_since.entry(id.clone()).or_insert(ctx.now) + DRAIN_TIMEOUT;
        out.wake_at(over);
        if ctx.now >= over {
            propose_drained(id, group, node, out);
        }
    }
}

fn moves(ctx: &Context<'_>, id: &GroupId) -> bool {
    ctx.state.groups.get(id).is_some_and(|group| group.movement.is_some())
}

fn propose_drained(id: &GroupId, group: &GroupState, node: VoterId, out: &mut StepOutput<'_>) {
    out.propose(Entry::Drained { group: id.clone(), epoch: group.epoch, node, summary: None });
}

/// Begins a planned move, unless the state would reject it now. Proposing it repeatedly would keep
/// renewing the voters' Raft leases for this leader, so that no other voter could replace it.
fn propose_prepare(
    ctx: &Context<'_>,
    id: &GroupId,
    group: &GroupState,
    to: VoterId,
    reason: MoveReason,
    out: &mut StepOutput<'_>,
) {
    if let Some(to_incarnation) = ctx.state.incarnation(to).filter(|_| ctx.state.check_assignable(id, to).is_ok()) {
        out.propose(Entry::Prepare { group: id.clone(), epoch: group.epoch, to, to_incarnation, reason });
    }
}
