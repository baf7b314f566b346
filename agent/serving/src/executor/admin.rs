//! Operator control of a group: maintenance mode, unmanaged resources, restarts and reloads.

use std::{collections::BTreeSet, fs};

use tracing::warn;

use super::{
    Action, AdminMode, Stack,
    inbox::{CancelOn, Inbox},
    local_group::LocalGroup,
    slot::Condition,
    starting,
};
use baton_host::tasks::spawn_blocking;
use baton_resources::{Operation, ReloadStep, ReplicaOperation, ResourceError, StandbyMode, Work, common};

/// Applies the admin flags to the resources, and saves the unmanaged ones for the next agent. That
/// agent stops leftover resources before it knows the Raft log.
#[derive(Debug)]
pub(super) struct AdminFlags {
    /// Whether the resources have been told about the flags at least once.
    applied: bool,
    saved_unmanaged: BTreeSet<String>,
}

impl AdminFlags {
    /// Loads what the previous agent saved. After a power loss the file is gone, but so are the
    /// running resources.
    pub fn load(stack: &Stack) -> Self {
        let saved = stack.unmanaged.as_ref().and_then(|file| serde_json::from_slice(&fs::read(file).ok()?).ok());
        Self { applied: false, saved_unmanaged: saved.unwrap_or_default() }
    }

    pub fn saved_unmanaged(&self) -> &BTreeSet<String> {
        &self.saved_unmanaged
    }

    pub async fn apply(&mut self, group: &mut LocalGroup, mode: &AdminMode) {
        if self.applied && group.mode == *mode {
            return;
        }
        self.applied = true;
        let maintenance_ends = group.mode.maintenance && !mode.maintenance;
        group.mode = mode.clone();
        for slot in &mut group.stack.slots {
            if let Some(standby) = slot.resource.standby() {
                standby.set_unmanaged(mode.maintenance || mode.unmanaged.contains(&slot.name));
            }
            // Repair what has failed during the maintenance.
            if maintenance_ends && matches!(slot.condition, Condition::Failed(_)) {
                slot.monitor_due = 0;
            }
        }
        if self.saved_unmanaged == mode.unmanaged {
            return;
        }
        let Some(file) = group.stack.unmanaged.clone() else { return };
        self.saved_unmanaged.clone_from(&mode.unmanaged);
        let names = mode.unmanaged.clone();
        let saved = spawn_blocking(move || common::save_state(&file, &names)).await;
        if let Err(error) = saved.unwrap_or_else(|error| Err(error.into())) {
            warn!(
                group = %group.id,
                %error,
                "cannot record unmanaged resources in `run_dir`; they will be stopped if the agent restarts after a \
                 crash"
            );
        }
    }
}

/// Clears the failures of one resource, or of all of them.
pub(super) fn forget_failures(group: &mut LocalGroup, resource: Option<&str>) {
    group.services.forget_failures();
    for slot in group.stack.slots.iter_mut().filter(|slot| resource.is_none_or(|name| slot.name == name)) {
        slot.failures.clear();
        slot.last_error = None;
    }
}

/// Restarts or reloads all resources with this name. Returns `None` if the group is not running
/// here, or if a newer stage interrupted the request.
pub(super) async fn operate(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    name: &str,
    action: Action,
) -> Option<Result<String, String>> {
    let named: Vec<usize> = (0..group.stack.slots.len()).filter(|at| group.stack.slots[*at].name == name).collect();
    if named.is_empty() {
        return Some(Err(format!("the group has no resource named {name} in that node's configuration")));
    }
    for at in named {
        let outcome = match action {
            Action::Restart => restart(group, inbox, at).await?,
            Action::Reload(step) => reload(group, inbox, at, step).await?,
            Action::Replica(operation) => operate_replica(group, inbox, at, operation).await?,
        };
        if let Err(why) = outcome {
            return Some(Err(why));
        }
    }
    Some(Ok(match action {
        Action::Restart | Action::Replica(ReplicaOperation::Restart) => format!("restarted {name}"),
        Action::Replica(_) => format!("rebuilding {name}"),
        Action::Reload(ReloadStep::Validate) => format!("{name} can be reloaded"),
        Action::Reload(ReloadStep::Apply) => format!("reloaded {name}"),
    }))
}

async fn reload(group: &mut LocalGroup, inbox: &mut Inbox, at: usize, step: ReloadStep) -> Option<Result<(), String>> {
    let slot = &mut group.stack.slots[at];
    if group.state.running.is_none() && slot.standby_mode == StandbyMode::Idle {
        return None;
    }
    let unsupported = ResourceError::no_reload(slot.resource.name(), "this resource kind does not support reload");
    let work = slot.run(Operation::Reload, |r| r.reloadable().map_or(Work::Done(Err(unsupported)), |r| r.reload(step)));
    // A takeover does not wait for a reload.
    Some(inbox.run_cancellable(CancelOn::NewStage, work).await?.map_err(|error| error.to_string()))
}

async fn operate_replica(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    at: usize,
    operation: ReplicaOperation,
) -> Option<Result<(), String>> {
    if !group.state.at_rest {
        return None;
    }
    if group.mode.maintenance {
        return Some(Err("the group or the node is in maintenance; end that first".to_owned()));
    }
    let slot = &mut group.stack.slots[at];
    let limit = slot.resource.timeouts().of(Operation::Restart);
    let Some(work) = slot.resource.restartable().and_then(|resource| resource.operate_replica(operation)) else {
        return Some(Err(format!("{} is not an OCF resource with replicas", slot.name)));
    };
    // A takeover does not wait.
    let result = inbox.run_cancellable(CancelOn::NewStage, work.within(limit, &slot.name, Operation::Restart)).await?;
    slot.monitor_due = 0;
    Some(result.map_err(|error| error.to_string()))
}

async fn restart(group: &mut LocalGroup, inbox: &mut Inbox, at: usize) -> Option<Result<(), String>> {
    const WHY: &str = "requested by an operator";
    let epoch = group.state.running?;
    let name = group.stack.slots[at].name.clone();
    let limit = group.stack.slots[at].resource.timeouts().of(Operation::Restart);
    if let Some(resource) = group.stack.slots[at].resource.restartable() {
        let check = resource.check_restart().within(limit, &name, Operation::Restart);
        if let Err(refusal) = inbox.run_cancellable(CancelOn::Stop, check).await? {
            return Some(Err(refusal.to_string()));
        }
    }
    if group.stack.slots[at].is_node_service() {
        // Nothing updates the status until the restart has ended.
        group.stack.slots[at].outage = Some(Condition::Starting);
        group.report_run();
    }
    let in_place = match group.stack.slots[at].resource.restartable().and_then(|resource| resource.restart_in_place()) {
        Some(work) => Some(inbox.run_cancellable(CancelOn::Stop, work.within(limit, &name, Operation::Restart)).await?),
        None => None,
    };
    if let Some(restarted) = in_place {
        return Some(restarted.map(|()| group.record_restart(at, WHY)).map_err(|error| error.to_string()));
    }
    let unmanaged = inbox.run_cancellable(CancelOn::Stop, group.running_unmanaged()).await?;
    let dependents = &group.stack.dependents(&BTreeSet::from([at])) & &unmanaged;
    if let Some(why) = group.blocked_by_unmanaged(&dependents) {
        return Some(Err(format!("{name} was not restarted, because another resource requires it: {why}")));
    }
    if let Some(resource) = group.stack.slots[at].resource.restartable() {
        resource.restart_at_next_start();
    }
    let restarted = starting::restart_with_dependents(group, inbox, at, epoch, WHY).await?;
    // The group continues without a resource whose failures are ignored.
    Some(restarted.and_then(|()| match &group.stack.slots[at].condition {
        Condition::Failed(why) => Err(why.clone()),
        _ => Ok(()),
    }))
}
