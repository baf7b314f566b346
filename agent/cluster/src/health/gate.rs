//! What this node's conditions mean for the health gate, which decides whether a rollout keeps a
//! new configuration. The caller ignores what was already wrong before the change.

use super::{Effect, eligibility::Ineligibility};
use crate::{core::Core, ids::GroupId, rollout::Fitness};

/// How a group was doing on this node before a change.
#[derive(Clone, Copy, Debug, Default)]
pub struct Before {
    pub was_running: bool,
    /// What the conditions added to the node's score. It is `None` if the change may have altered
    /// the weights, so that the scores cannot be compared.
    pub score: Option<i64>,
}

/// Judges whether this node can still run a group.
pub fn eligibility(core: &Core, group: &GroupId, before: Before) -> Fitness {
    let ctx = core.context(core.stepped_at());
    let (Some(settings), Some(_)) = (ctx.settings.group(group), ctx.report(ctx.me())) else {
        return Fitness::Pending("is not known yet".to_owned());
    };
    let obstacles = super::eligibility::obstacles(&ctx, settings, ctx.me());
    let has_lower_score = before.score.is_some_and(|score| core.own_score(group) < score);
    if before.was_running && obstacles.contains(&Ineligibility::NotPrimary) {
        Fitness::Failed("no longer finds its primary on this node".to_owned())
    } else if obstacles.contains(&Ineligibility::InterfaceDown) {
        Fitness::Failed("needs an interface that is down".to_owned())
    } else if has_lower_score {
        Fitness::Failed("has a weighted check that fails".to_owned())
    } else if obstacles.contains(&Ineligibility::Refuses) {
        Fitness::Pending("has failed on this node, or is stopping".to_owned())
    } else {
        Fitness::Healthy
    }
}

/// Judges each condition that makes this node a worse owner of a group. Returns their codes with
/// the results.
pub fn conditions(core: &Core, group: &GroupId) -> Vec<(String, Fitness)> {
    let mut results = Vec::new();
    for condition in core.condition_table().affecting(group) {
        if condition.declaration().is_retested_by_gate {
            continue;
        }
        let reason = format!("has a problem: {}", condition.cause);
        let fitness = match condition.effect {
            Effect::Note => continue,
            Effect::Score if condition.score >= 0 => continue,
            // These are normal for a moment after a reload.
            Effect::Pending | Effect::Degraded | Effect::NoPlannedMove => Fitness::Pending(reason),
            Effect::Score | Effect::LastChoice | Effect::Ineligible | Effect::Release => Fitness::Failed(reason),
        };
        results.push((condition.code.to_string(), fitness));
    }
    results
}
