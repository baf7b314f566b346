//! How far a group is, for commands that wait until it runs, or is stopped.

use baton_api::status::{GroupStatus, NodeRun};
use baton_telemetry::run::RunState;

/// Whether somebody owns the group, and all of it runs there. An owner of which nothing can be had is believed.
pub(super) fn is_up(group: &GroupStatus) -> bool {
    let Some(owner) = &group.owner else { return false };
    group.runs.iter().find(|r| r.node == *owner).is_none_or(|r| r.run.epoch == Some(group.epoch))
}

/// Whether nobody owns it, and nothing of it runs where that is known, but for replicas.
pub(super) fn is_down(group: &GroupStatus) -> bool {
    let mut resources = group.runs.iter().flat_map(|r| &r.run.resources);
    let down = [RunState::Stopped, RunState::Replica, RunState::Unmanaged, RunState::Failed];
    group.owner.is_none() && group.draining_on.is_none() && resources.all(|r| down.contains(&r.state))
}

/// What starts or stops now, and what it waits for; none if nothing of that is known.
pub(super) fn progress(group: &GroupStatus) -> Option<String> {
    let name = &group.name;
    let under_way = group.runs.iter().flat_map(|r| r.run.resources.iter().map(move |resource| (&r.node, resource)));
    let lines = under_way.filter_map(|(node, r)| match r.state {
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

/// Why it can be neither stopped nor given up, and what to do; none if it can.
pub(super) fn blocked(group: &GroupStatus) -> Option<String> {
    let (node, why) = group.blocked().next()?;
    let name = &group.name;
    Some(format!(
        "{name} is blocked on {node}: {why}. Baton keeps retrying; run `baton group cleanup {name}` to retry \
         now"
    ))
}

/// What failed of the group on a node, as that node tells it.
pub(super) fn failure(group: &GroupStatus, node: &str) -> Option<String> {
    let NodeRun { run, .. } = group.runs.iter().find(|r| r.node == node)?;
    run.failure()
}
