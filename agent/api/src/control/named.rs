//! What the names in a request stand for, and the order that it means; else what there is instead.

use crate::{Backend, protocol::Request};
use baton_cluster::{
    entry::{Scope, StandingOrder, Switch},
    ids::{GroupId, Nanos, VoterId},
};
use baton_config::{ADDRESSES, did_you_mean};
use baton_host::clock;

/// The standing order that a request means.
pub(super) fn standing<B: Backend>(backend: &B, request: Request) -> Result<StandingOrder, String> {
    // To the next whole second: never shorter than asked for.
    let date = |for_ns: Nanos| clock::today().saturating_add(for_ns.div_ceil(1_000_000_000));
    match request {
        Request::Ban { group, node, for_ns, .. } => {
            let (group, node) = group_and_voter(backend, &group, &node)?;
            Ok(StandingOrder::Ban { group, node, until: for_ns.map(date) })
        }
        Request::Lend { group, for_ns } => {
            Ok(StandingOrder::Lend { group: group_named(backend, &group)?, until: date(for_ns) })
        }
        Request::Clear { group } => Ok(StandingOrder::Clear { group: group_named(backend, &group)? }),
        Request::Cluster { stopped } => Ok(StandingOrder::Halt(stopped)),
        _ => Err("unsupported request".to_owned()),
    }
}

/// What a request would switch.
pub(super) fn switched<B: Backend>(backend: &B, request: Request) -> Result<(Switch, bool), String> {
    match request {
        Request::Maintenance { node: Some(_), group: Some(_), .. } => {
            Err("specify either a node or a group for maintenance, not both".to_owned())
        }
        Request::Maintenance { node: Some(node), group: None, on } => {
            Ok((Switch::Maintenance(Scope::Node(voter_named(backend, &node)?)), on))
        }
        Request::Maintenance { node: None, group: Some(group), on } => {
            Ok((Switch::Maintenance(Scope::Group(group_named(backend, &group)?)), on))
        }
        Request::Maintenance { node: None, group: None, on } => Ok((Switch::Maintenance(Scope::Cluster), on)),
        Request::Stopped { group, on } => Ok((Switch::Stopped(group_named(backend, &group)?), on)),
        Request::Unmanaged { group, resource, on } => {
            let (group, resource) = resource_named(backend, &group, &resource)?;
            if resource == ADDRESSES {
                return Err(format!(
                    "the VIPs of {group} cannot be unmanaged; use `baton maintenance on --group {group}` instead"
                ));
            }
            Ok((Switch::Unmanaged(group, resource), on))
        }
        _ => Err("unsupported request".to_owned()),
    }
}

pub(super) fn resource_named<B: Backend>(backend: &B, group: &str, name: &str) -> Result<(GroupId, String), String> {
    let group = group_named(backend, group)?;
    let configured = backend.shared().groups.get(&group);
    let known = configured.map(|g| g.resource_names()).unwrap_or_default();
    if known.contains(&name) {
        return Ok((group, name.to_owned()));
    }
    let hint = did_you_mean(name, known.iter().copied());
    let name = name.escape_debug();
    Err(format!("group {group} has no resource \"{name}\"{hint}; its resources are: {}", known.join(", ")))
}

pub(super) fn group_named<B: Backend>(backend: &B, name: &str) -> Result<GroupId, String> {
    let groups = &backend.shared().groups;
    let known = || groups.keys().map(|g| &*g.0);
    match groups.keys().find(|g| *g.0 == *name) {
        Some(group) => Ok(group.clone()),
        None => Err(format!(
            "unknown group \"{}\"{}; the groups are: {}",
            name.escape_debug(),
            did_you_mean(name, known()),
            known().collect::<Vec<_>>().join(", ")
        )),
    }
}

pub(super) fn group_and_voter<B: Backend>(backend: &B, group: &str, voter: &str) -> Result<(GroupId, VoterId), String> {
    Ok((group_named(backend, group)?, voter_named(backend, voter)?))
}

pub(super) fn voter_named<B: Backend>(backend: &B, name: &str) -> Result<VoterId, String> {
    let shared = backend.shared();
    let known = || shared.voters.values().map(|v| &*v.name);
    match shared.voter_named(name) {
        Some(voter) => Ok(voter.id),
        None => Err(format!(
            "unknown member \"{}\"{}; the members are: {}",
            name.escape_debug(),
            did_you_mean(name, known()),
            known().collect::<Vec<_>>().join(", ")
        )),
    }
}
