//! Decides when an owner that clients cannot reach gives up its group.

use super::{Finding, Verdict};
use crate::{
    admin::validation::validate_request,
    backoff::{Backoff, Occurrences},
    entry::{Entry, MoveReason},
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    leader_duties::moves::prepare_entry,
    message::AdminRequest,
    placement,
    state::GroupState,
    step::{context::Context, output::StepOutput},
};

/// How long another node must have been better off. The owner's report makes the other nodes repeat
/// their tests, so a fault that affects them too is known by then.
const DELAY: Nanos = 350 * MILLISECOND;
/// The same for a group with storage or a database, whose move costs more than a brief outage.
const STATEFUL_DELAY: Nanos = 2_500 * MILLISECOND;
/// The same while clients are still served. A routing daemon restarts within this time.
const STALE_ROUTE_DELAY: Nanos = 30_000 * MILLISECOND;
/// The delay grows if this node has to leave the group repeatedly.
const DAMPING: Backoff<Nanos> = Backoff { first: DELAY, longest: 10_000 * MILLISECOND };
const DAMPING_RESET_AFTER: Nanos = 30_000 * MILLISECOND;
/// How long a planned move is tried before the group is released instead.
const MOVE_TIMEOUT: Nanos = 500 * MILLISECOND;

pub(crate) enum Departure {
    /// The node can still send to its clients, so their connections drain.
    Move(Box<Entry>),
    Release,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DepartureTimer {
    /// The epoch and its finding, and when the group leaves if nothing changes.
    due: Option<(Epoch, Finding, Nanos)>,
    last_epoch: Epoch,
    departures: Option<Occurrences>,
}

impl DepartureTimer {
    /// `running` is the group while it runs on this node.
    pub(crate) fn step(
        &mut self,
        ctx: &Context<'_>,
        id: &GroupId,
        running: Option<&GroupState>,
        out: &mut StepOutput<'_>,
    ) -> Option<Departure> {
        let planned = self.due.take();
        let group = running.filter(|_| ctx.holds_lease(ctx.me()))?;
        let own = ctx.evidence(id, ctx.me()).filter(|own| own.epoch.is_none_or(|epoch| epoch == group.epoch))?.finding;
        let to = better_node(ctx, id, group, own).filter(|_| ctx.state.stay_reason(id).is_none())?;
        let due = match planned {
            Some((epoch, finding, due)) if (epoch, finding) == (group.epoch, own) => due,
            _ => ctx.now + self.delay(ctx, id, own),
        };
        self.due = Some((group.epoch, own, due));
        out.wake_at(due);
        out.wake_at(due + MOVE_TIMEOUT);
        if ctx.now < due || group.movement.is_some() {
            return None;
        }
        if std::mem::replace(&mut self.last_epoch, group.epoch) != group.epoch {
            self.departures = Some(Occurrences::record(self.departures, ctx.now, DAMPING_RESET_AFTER));
        }
        let request = AdminRequest::Move { group: id.clone(), to, force: false };
        if own != Finding::Silent && ctx.now < due + MOVE_TIMEOUT && validate_request(ctx, &request).is_ok() {
            return prepare_entry(ctx, id, group, to, MoveReason::Unreachable)
                .map(|entry| Departure::Move(entry.into()));
        }
        (own != Finding::StaleRoute).then_some(Departure::Release)
    }

    fn delay(&self, ctx: &Context<'_>, id: &GroupId, own: Finding) -> Nanos {
        let is_stateful = ctx.settings.group(id).is_some_and(|group| group.storage || !group.replicated.is_empty());
        let least = match own {
            Finding::StaleRoute => STALE_ROUTE_DELAY,
            _ if is_stateful => STATEFUL_DELAY,
            _ => DELAY,
        };
        let recent = self.departures.and_then(|departures| departures.if_recent(ctx.now, DAMPING_RESET_AFTER));
        recent.map_or(0, |departures| departures.delay(DAMPING)).max(least) + 3 * ctx.interval_ns()
    }
}

/// Returns the eligible node at which clients would do best, if they would do better than here.
fn better_node(ctx: &Context<'_>, id: &GroupId, group: &GroupState, own: Finding) -> Option<VoterId> {
    let finding = |node: VoterId| ctx.finding(id, node);
    let is_better = |node: &VoterId| match (own, finding(*node)) {
        (Finding::Silent | Finding::NoRoute, Finding::FailedBefore) => true,
        (Finding::Silent | Finding::StaleRoute, other) => other.verdict() == Verdict::Reachable,
        (Finding::NoRoute, other) => other.verdict() != Verdict::Unreachable,
        // If one move has not helped, the diagnosis is wrong.
        (Finding::NotDelivered, _) if ctx.others().any(|other| finding(other) == Finding::FailedBefore) => false,
        // The previous owner still has the address, even if it cannot call the provider either.
        (Finding::NotDelivered, Finding::ProviderFails) => group.drain == Some(*node),
        (Finding::NotDelivered, other) => other.verdict() != Verdict::Unreachable,
        _ => false,
    };
    let settings = ctx.settings.group(id)?;
    let nodes = ctx.others().filter(is_better).filter(|node| placement::is_eligible(ctx, settings, *node));
    let nodes = nodes.filter(|node| placement::violated_constraints(ctx, settings, *node).is_empty());
    nodes.max_by_key(|node| (group.draining() == Some(*node), finding(*node).verdict(), settings.score(*node)))
}
