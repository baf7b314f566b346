//! The leader's handling of directives. It ends expired bans, and reverts expired temporary moves.

use crate::{
    entry::{Directive, Entry},
    ids::{GroupId, Nanos, VoterId},
    protocol::Protocol,
    step::{context::Context, output::StepOutput},
    time::{WallTime, nanos},
};

/// The longest sleep before the wall clock is checked again, because that clock may be set at any
/// moment.
const CLOCK_POLL_INTERVAL: Nanos = 60_000_000_000;

/// Whether every voter has reported that it supports the entry. An earlier version could not read
/// the log.
///
/// An entry that ends a directive may be proposed even if a voter has not reported since this
/// leader started. Otherwise, a stopped cluster could not be started without that voter. The entry
/// is nothing new to that voter, because the directive that it ends is earlier in the log, and
/// every voter supported it then. A voter that returns with an earlier version rejects both
/// entries, and stays behind without acknowledging either.
pub(crate) fn is_supported(ctx: &Context<'_>, directive: &Directive) -> bool {
    let ends = matches!(
        directive,
        Directive::Unban { .. }
            | Directive::EndTemporaryMove { .. }
            | Directive::Clear { .. }
            | Directive::StopCluster(false)
    );
    let without_report = ends && !ctx.state.directives.is_empty();
    ctx.state.voters.keys().all(|v| ctx.report(*v).map_or(without_report, |r| r.protocol >= Protocol::RELEASED))
}

/// Ends expired directives. Returns the groups that must now move back, each with its origin.
pub(crate) fn step(ctx: &Context<'_>, out: &mut StepOutput<'_>) -> Vec<(GroupId, VoterId)> {
    let directives = &ctx.state.directives;
    if directives.bans.is_empty() && directives.temporary_moves.is_empty() {
        return Vec::new();
    }
    let wall_clock = ctx.view.wall_clock;
    let mut due = |until: WallTime| {
        let left = nanos(until.since(wall_clock));
        if left > 0 {
            out.wake_at(ctx.now.saturating_add(left.min(CLOCK_POLL_INTERVAL)));
        }
        left == 0
    };
    let mut expired = Vec::new();
    for (group, nodes) in &directives.bans {
        let ended = nodes.iter().filter(|(_, until)| until.is_some_and(&mut due));
        expired.extend(ended.map(|(node, _)| Directive::Unban { group: group.clone(), node: *node }));
    }
    let mut returning = Vec::new();
    for (group, temporary) in directives.temporary_moves.iter().filter(|(_, temporary)| due(temporary.until)) {
        match ctx.state.groups.get(group).and_then(|g| g.owner) {
            Some(owner) if owner != temporary.origin => returning.push((group.clone(), temporary.origin)),
            // The group is back, or has no owner and is placed as usual.
            _ => expired.push(Directive::EndTemporaryMove { group: group.clone() }),
        }
    }
    for directive in expired.into_iter().filter(|directive| is_supported(ctx, directive)) {
        out.propose(Entry::Directive(directive));
    }
    returning
}
