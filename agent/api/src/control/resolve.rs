//! Resolves the names in a request. The error for an unknown name lists the valid ones.

use std::time::Duration;

use crate::{Backend, RequestError, protocol::Request};
use baton_config::{ADDRESSES, did_you_mean};
use baton_host::clock;
use baton_protocol::entry::{AdminFlag, Directive, Scope};
use baton_types::ids::{GroupId, Nanos, VoterId};

/// Converts a request into the directive that it creates.
pub(super) fn directive<B: Backend>(backend: &B, request: Request) -> Result<Directive, RequestError> {
    // Round up to whole seconds, so that the directive never expires early.
    let expiry = |for_ns: Nanos| clock::unix_time() + Duration::from_secs(for_ns.div_ceil(1_000_000_000));
    match request {
        Request::Ban { group, node, for_ns, .. } => {
            let (group, node) = resolve_group_and_voter(backend, &group, &node)?;
            Ok(Directive::Ban { group, node, until: for_ns.map(expiry) })
        }
        Request::ScheduleReturn { group, for_ns } => {
            Ok(Directive::BeginTemporaryMove { group: resolve_group(backend, &group)?, until: expiry(for_ns) })
        }
        Request::Clear { group } => Ok(Directive::Clear { group: resolve_group(backend, &group)? }),
        Request::Cluster { stopped } => Ok(Directive::StopCluster(stopped)),
        _ => Err("unsupported request".to_owned().into()),
    }
}

/// Returns the admin flag that a request changes, and its new value.
pub(super) fn admin_flag<B: Backend>(backend: &B, request: Request) -> Result<(AdminFlag, bool), RequestError> {
    match request {
        Request::Maintenance { node: Some(_), group: Some(_), .. } => {
            Err("specify either a node or a group for maintenance, not both".to_owned().into())
        }
        Request::Maintenance { node: Some(node), group: None, on } => {
            Ok((AdminFlag::Maintenance(Scope::Node(resolve_voter(backend, &node)?)), on))
        }
        Request::Maintenance { node: None, group: Some(group), on } => {
            Ok((AdminFlag::Maintenance(Scope::Group(resolve_group(backend, &group)?)), on))
        }
        Request::Maintenance { node: None, group: None, on } => Ok((AdminFlag::Maintenance(Scope::Cluster), on)),
        Request::Stopped { group, on } => Ok((AdminFlag::Stopped(resolve_group(backend, &group)?), on)),
        Request::Unmanaged { group, resource, on } => {
            let (group, resource) = resolve_resource(backend, &group, &resource)?;
            if resource == ADDRESSES {
                return Err(format!(
                    "the VIPs of {group} cannot be unmanaged; use `baton maintenance on --group {group}` instead"
                )
                .into());
            }
            Ok((AdminFlag::Unmanaged(group, resource), on))
        }
        _ => Err("unsupported request".to_owned().into()),
    }
}

pub(super) fn resolve_resource<B: Backend>(
    backend: &B,
    group: &str,
    name: &str,
) -> Result<(GroupId, String), RequestError> {
    let group = resolve_group(backend, group)?;
    let config = backend.config();
    let configured = config.shared.groups.get(&group);
    let known = configured.map(|g| g.resource_names()).unwrap_or_default();
    if known.contains(&name) {
        return Ok((group, name.to_owned()));
    }
    let hint = did_you_mean(name, known.iter().copied());
    let name = name.escape_debug();
    Err(unknown(
        "unknown_resource",
        format!("group {group} has no resource \"{name}\"{hint}; its resources are: {}", known.join(", ")),
    ))
}

pub(super) fn resolve_group<B: Backend>(backend: &B, name: &str) -> Result<GroupId, RequestError> {
    let groups = &backend.config().shared.groups;
    let known = || groups.keys().map(|g| &*g.0);
    match groups.keys().find(|g| *g.0 == *name) {
        Some(group) => Ok(group.clone()),
        None => Err(unknown(
            "unknown_group",
            format!(
                "unknown group \"{}\"{}; the groups are: {}",
                name.escape_debug(),
                did_you_mean(name, known()),
                known().collect::<Vec<_>>().join(", ")
            ),
        )),
    }
}

pub(super) fn resolve_group_and_voter<B: Backend>(
    backend: &B,
    group: &str,
    voter: &str,
) -> Result<(GroupId, VoterId), RequestError> {
    Ok((resolve_group(backend, group)?, resolve_voter(backend, voter)?))
}

pub(super) fn resolve_voter<B: Backend>(backend: &B, name: &str) -> Result<VoterId, RequestError> {
    let shared = &backend.config().shared;
    let known = || shared.voters.values().map(|v| &*v.name);
    match shared.voter_named(name) {
        Some(voter) => Ok(voter.id),
        None => Err(unknown(
            "unknown_member",
            format!(
                "unknown member \"{}\"{}; the members are: {}",
                name.escape_debug(),
                did_you_mean(name, known()),
                known().collect::<Vec<_>>().join(", ")
            ),
        )),
    }
}

fn unknown(code: &'static str, message: String) -> RequestError {
    RequestError { code, ..message.into() }
}
