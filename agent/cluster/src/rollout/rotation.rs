//! Decides which member takes the next step of a key rotation.
//!
//! Members can communicate as long as their phases differ by at most one. Only a member in the
//! lowest phase advances, and a report that is out of date can only show a phase that is too low.

use super::{Action, KeyPhase};
use crate::{entry::RevisionEntry, step::context::Context};

/// The rotation pauses while a member is away, or while a revision may restart one.
pub(super) fn next(ctx: &Context<'_>) -> Option<Action> {
    let rotation = ctx.state.revisions.rotation.as_ref()?;
    if ctx.state.revisions.is_rolling_out() {
        return None;
    }
    let mut phases = Vec::new();
    for (member, _) in &ctx.settings.voters {
        let report = ctx.reports.get(member)?;
        let has_rejoined = report.ready && ctx.is_reachable(*member);
        if !has_rejoined && ctx.state.voters.contains_key(member) {
            return None;
        }
        phases.push((KeyPhase::of(&report.keys, rotation.key), *member));
    }
    let (lowest, member) = phases.into_iter().min()?;
    if member != ctx.me() {
        return None;
    }
    Some(match lowest {
        KeyPhase::Lacks => Action::Key(rotation.clone(), KeyPhase::Accepts),
        KeyPhase::Accepts => Action::Key(rotation.clone(), KeyPhase::Signs),
        KeyPhase::Signs => Action::Key(rotation.clone(), KeyPhase::Done),
        KeyPhase::Done => Action::Propose(RevisionEntry::Rotated(rotation.key)),
    })
}
