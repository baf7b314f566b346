//! Derives the part of a group's desired state that comes from the cluster state.

use crate::executor::{AdminMode, DesiredState};
use baton_cluster::{
    core::Core,
    entry::{AdminFlag, Scope},
    ids::{Epoch, GroupId},
    protocol::Protocol,
};

/// Returns the epoch in which this node owns a group.
pub fn owned_epoch(core: &Core, group: &GroupId) -> Option<Epoch> {
    core.state().groups.get(group).filter(|state| state.owner == Some(core.settings().me)).map(|state| state.epoch)
}

/// Returns whether a failure of the group on this node is only reported.
pub fn in_maintenance(core: &Core, group: &GroupId) -> bool {
    let flags = &core.state().admin_flags;
    let scopes = || [Scope::Cluster, Scope::Node(core.settings().me), Scope::Group(group.clone())];
    !flags.is_empty() && scopes().into_iter().any(|scope| flags.contains(&AdminFlag::Maintenance(scope)))
}

/// Describes the check that only a forced move of the group to this node would skip, if it fails.
pub fn failed_readiness_check(core: &Core, group: &GroupId) -> Option<String> {
    let report = core.report_of(core.settings().me).filter(|report| report.degraded.contains(group))?;
    Some(format!("the readiness check ({})", report.unready_reason(group)?))
}

/// Updates a desired state from the cluster state, and returns whether it has changed.
pub(super) fn update_from_log(core: &Core, id: &GroupId, desired: &mut DesiredState) -> bool {
    let state = core.state();
    let owned = owned_epoch(core, id);
    let group = state.groups.get(id);
    let movement = match group {
        Some(group) if owned.is_some() => group.movement.map(|movement| movement.id),
        _ => None,
    };
    // The core begins an outgoing move with a command, but only the log shows its end.
    let leaving = desired.leaving.filter(|(of, _)| movement == Some(*of));
    let mut changed = set(&mut desired.owned, owned);
    changed |= set(&mut desired.owned_elsewhere, owned.is_none() && group.is_some_and(|group| group.owner.is_some()));
    changed |= set(&mut desired.leaving, leaving);
    let report = group.and_then(|group| core.report_of(group.owner?));
    desired.owner_confirms = report.is_none_or(|report| report.protocol >= Protocol::OPERATIONS);
    desired.is_move_forced = group.and_then(|group| group.movement).is_some_and(|movement| movement.forced);
    desired.failed_readiness_check = failed_readiness_check(core, id);
    desired.is_overloaded = core.report_of(core.settings().me).is_some_and(|own| own.overload(id).is_some());
    // Before its barrier, this node may not have the latest admin flags.
    if core.is_started() {
        let mode = AdminMode { maintenance: in_maintenance(core, id), unmanaged: state.unmanaged(id) };
        changed |= set(&mut desired.mode, Some(mode));
    }
    let outdated = state.storage.get(id).map(|storage| storage.outdated.clone());
    changed | set(&mut desired.outdated, outdated.unwrap_or_default())
}

/// Assigns a value, and returns whether it differs from the previous one.
fn set<T: PartialEq>(field: &mut T, value: T) -> bool {
    let changed = *field != value;
    *field = value;
    changed
}
