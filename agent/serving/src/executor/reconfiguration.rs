//! Switches a group to a new stack without disturbing the resources that have not changed.

use super::{
    Slot, Stack,
    addresses::AddressTracker,
    inbox::{CancelOn, Inbox},
    local_group::LocalGroup,
};

/// Stops the services that a revert takes away. If that fails, the group must keep them, because it
/// may not be released while they could still write to its storage.
pub(super) async fn stop_removed_services(group: &mut LocalGroup, stack: &Stack) -> bool {
    let mut removed = group.managed();
    removed.retain(|at| {
        let old = &group.stack.slots[*at];
        !old.is_check && !stack.slots.iter().any(|new| is_same(old, new))
    });
    let failed = group.stop_slots(&removed, group.state.running.unwrap_or(0)).await;
    failed.iter().for_each(|(at, error)| group.record_failure(*at, error));
    failed.is_empty()
}

/// Takes on the VIPs, health checks and settings of `stack`.
///
/// Unchanged resources keep their objects, conditions and failure counts. Added checks are left
/// stopped, and the reconciler's loop starts them if the group is running.
pub(super) async fn apply(group: &mut LocalGroup, inbox: &mut Inbox, addresses: &mut AddressTracker, mut stack: Stack) {
    let mut old = std::mem::take(&mut group.stack.slots);
    let mut added = Vec::new();
    let mut new_addresses = None;
    for (at, slot) in stack.slots.iter_mut().enumerate() {
        let Some(found) = old.iter().position(|old| is_same(old, slot)) else {
            added.push(at);
            continue;
        };
        let unused = std::mem::replace(slot, old.remove(found));
        slot.requires = unused.requires;
        if slot.carries_addresses {
            new_addresses = Some(unused.resource);
        }
    }
    // A fence can share state with the resource object that it came from.
    stack.fences = std::mem::take(&mut group.stack.fences);
    group.stack = stack;
    if let Some(resource) = new_addresses {
        addresses.reconfigure(group, resource).await;
    }
    let context = group.context(group.state.running.unwrap_or(0));
    old.retain(|slot| slot.is_check || !group.is_unmanaged(slot));
    for mut removed in old.into_iter().rev() {
        let stop = async {
            if removed.is_check {
                removed.stop(&context, &group.shared.recorder).await?;
            }
            removed.stop_standby().await
        };
        // A takeover or a stop does not wait. Dropping a check ends it too.
        if let Some(Err(error)) = inbox.run_cancellable(CancelOn::NewStage, stop).await {
            tracing::warn!(group = %group.id, %error, "cannot stop a resource that is no longer configured");
        }
    }
    for at in added {
        group.start_unpolled_standby(at).await;
    }
    group.report_run();
}

fn is_same(old: &Slot, new: &Slot) -> bool {
    (old.resource.name(), old.kind, &old.settings) == (new.resource.name(), new.kind, &new.settings)
}
