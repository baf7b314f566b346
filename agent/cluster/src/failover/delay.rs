//! The failover delay, which lets an expensive group wait for an owner that may only be paused
//! (docs/internals/safety.md, rule 17).

use std::collections::BTreeMap;

use super::{crash, grace::REJOIN_TIMEOUT};
use crate::{
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
    step::context::Context,
};

#[cfg(test)]
mod tests;

/// A node that has served for this long gets the whole delay again.
const RECOVERED_AFTER: Nanos = 1_000 * MILLISECOND;

/// Adds up the time in which a node could not serve, so that one that returns for moments cannot keep
/// a group forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Absence {
    #[default]
    None,
    /// `since` is moved back by the absences that came just before this one.
    Away {
        since: Nanos,
    },
    Returned {
        at: Nanos,
        away_for: Nanos,
    },
}

impl Absence {
    /// `served_until` is `None` while the node can serve.
    pub(crate) fn observe(&mut self, now: Nanos, served_until: Option<Nanos>) {
        *self = match (*self, served_until) {
            (Self::Away { since }, None) => Self::Returned { at: now, away_for: now.saturating_sub(since) },
            (Self::Returned { at, away_for }, Some(until)) if until < at + RECOVERED_AFTER => {
                Self::Away { since: until.max(at).saturating_sub(away_for) }
            }
            (Self::None | Self::Returned { .. }, Some(until)) => Self::Away { since: until },
            (unchanged, _) => unchanged,
        };
    }
}

/// Returns the groups that stay with `node` although it cannot serve, each with the end of its wait.
pub(crate) fn waiting_groups(ctx: &Context<'_>, node: VoterId) -> BTreeMap<GroupId, Nanos> {
    let mut waiting = BTreeMap::new();
    let Some(since) = wait_began(ctx, node) else { return waiting };
    for settings in ctx.settings.groups.iter().filter(|group| group.failover_delay > 0) {
        let Some(group) = ctx.state.groups.get(&settings.id) else { continue };
        let until = since + settings.failover_delay;
        // A group that was moving away has no sessions to keep.
        if group.owner == Some(node) && group.movement.is_none() && ctx.now < until {
            waiting.insert(settings.id.clone(), until);
        }
    }
    if waiting.is_empty() {
        return waiting;
    }
    let is_gone = crash::evidence(ctx, node).is_some() || crash::has_agent_exited(ctx, node);
    let needs_partial_conclusion = waiting.len() < ctx.state.owned(node);
    if is_gone || (needs_partial_conclusion && !supports_partial_conclusions(ctx)) {
        waiting.clear();
    }
    waiting
}

fn wait_began(ctx: &Context<'_>, node: VoterId) -> Option<Nanos> {
    let history = ctx.detector.history(node);
    let Absence::Away { since } = history.absence else { return None };
    // A node that is back in time must still apply the conclusion that moved its other groups.
    let is_rejoining = ctx.is_reachable(node) && !ctx.is_hung(node) && history.resumed_at > since;
    // After an outage of the whole network, the owner need not be the first to return.
    let since = since.max(ctx.detector.outage_ended_at);
    Some(if is_rejoining { since + ctx.with_commits(REJOIN_TIMEOUT, 2) } else { since })
}

fn supports_partial_conclusions(ctx: &Context<'_>) -> bool {
    let supports = |member| ctx.reports.get(member).is_some_and(|report| report.protocol >= Protocol::FAILOVER_DELAY);
    ctx.state.voters.keys().all(supports)
}
