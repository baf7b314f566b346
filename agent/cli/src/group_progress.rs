//! The progress of a group, for commands that wait until it has started or stopped.

use baton_api::status::{GroupStatus, NodeRun};
use baton_telemetry::run::RunState;

/// Returns whether the group is fully started on its owner. An owner that has not reported its
/// resources is assumed to be running them.
pub(super) fn is_up(group: &GroupStatus) -> bool {
    let Some(owner) = &group.owner else { return false };
    group.runs.iter().find(|r| r.node == *owner).is_none_or(|r| r.run.epoch == Some(group.epoch))
}

/// Returns whether the group has no owner, is not draining, and has no resource that is reported as
/// running. Replicas do not count.
pub(super) fn is_down(group: &GroupStatus) -> bool {
    let mut resources = group.runs.iter().flat_map(|r| &r.run.resources);
    let down = [RunState::Stopped, RunState::Replica, RunState::Unmanaged, RunState::Failed];
    group.owner.is_none() && group.draining_on.is_none() && resources.all(|r| down.contains(&r.state))
}

/// Describes the pending fence and the resources that are starting, stopping or failed, if there
/// are any.
pub(super) fn progress(group: &GroupStatus) -> Option<String> {
    let name = &group.name;
    let resources = group.runs.iter().flat_map(|r| r.run.resources.iter().map(move |resource| (&r.node, resource)));
    let lines = resources.filter_map(|(node, r)| match r.state {
        // Both nodes ran it during the drain, and a load balancer also keeps running afterward.
        RunState::Stopping if is_up(group) && group.owner.as_ref() != Some(node) => {
            Some(format!("releasing {name}/{} on {node}", r.name))
        }
        RunState::Starting | RunState::Stopping => Some(format!("{} {name}/{} on {node}", r.state.as_str(), r.name)),
        RunState::Failed => Some(format!(
            "{name}/{} failed on {node}: {}",
            r.name,
            r.last_error.as_deref().unwrap_or("see the agent log on that node")
        )),
        _ => None,
    });
    let fence = group.fence.iter().map(|fence| format!("waiting until {} is fenced", fence.node));
    let text = fence.chain(lines).collect::<Vec<_>>().join(", ");
    (!text.is_empty()).then_some(text)
}

/// Returns the cause and the remedy if the group is blocked because it cannot be stopped.
pub(super) fn blocked_reason(group: &GroupStatus) -> Option<String> {
    let (node, reason) = group.blocked().next()?;
    let name = &group.name;
    Some(format!(
        "{name} is blocked on {node}: {reason}. Baton keeps retrying; run `baton group cleanup {name}` to retry \
         now"
    ))
}

/// Returns the failure that `node` reports for the group.
pub(super) fn failure(group: &GroupStatus, node: &str) -> Option<String> {
    let run = group.runs.iter().find(|r| r.node == node);
    run.and_then(|NodeRun { run, .. }| run.failure()).or_else(|| Some(group.cut_off(node)?.reason.clone()))
}
