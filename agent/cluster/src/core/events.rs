//! Converts the effects of applied entries to events for the flight recorder.

use crate::{
    command::ClusterEvent,
    ids::GroupId,
    state::{Effect, Movement, State},
};

/// Returns the event for an effect, if it has one. `state` is the state after the entry.
pub(super) fn for_effect(state: &State, effect: Effect) -> Option<ClusterEvent> {
    let epoch_of = |group: &GroupId| state.groups.get(group).map_or(0, |g| g.epoch);
    Some(match effect {
        Effect::Concluded { node, .. } => ClusterEvent::Concluded(node),
        Effect::Owner { group, epoch, from, to, cause } => ClusterEvent::OwnerChanged { group, epoch, from, to, cause },
        Effect::Moving(group) => {
            let Movement { to, ready, steers, reason, .. } = state.groups.get(&group)?.movement?;
            ClusterEvent::Moving { epoch: epoch_of(&group), group, to, ready, steers, reason }
        }
        Effect::Abandoned(group, to, why) => ClusterEvent::Abandoned { epoch: epoch_of(&group), group, to, why },
        Effect::Drained(group, node, summary) => {
            ClusterEvent::Drained { epoch: epoch_of(&group), group, node, summary }
        }
        Effect::Fenced(group, writer, by) => {
            ClusterEvent::Fenced { epoch: epoch_of(&group), group, node: writer.node, by }
        }
        Effect::Outdated(group, node, on) => ClusterEvent::Outdated(group, node, on),
        Effect::AdminFlagChanged(flag, on) => ClusterEvent::AdminFlagChanged(flag, on),
        Effect::Directive(directive) => ClusterEvent::Directive(directive),
        Effect::Standby(node, on) => ClusterEvent::Standby(node, on),
        Effect::Voters(change) => ClusterEvent::Voters(change),
        Effect::TieBreaker(entry) => ClusterEvent::TieBreaker(entry),
        Effect::Formed | Effect::Created(_) | Effect::Removed(_) | Effect::Started(..) => return None,
    })
}
