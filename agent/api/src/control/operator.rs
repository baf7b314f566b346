//! Identifies the operator behind a command, and describes the command for the event history.

use std::time::Duration;

use tokio::{net::unix::UCred, time::timeout};

use crate::{Backend, protocol::Request};
use baton_config::duration::show;
use baton_host::{process::account::Account, tasks::spawn_blocking};
use baton_protocol::entry::RevisionEntry;
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    recorder::MoveRequest,
};
use baton_types::ids::GroupId;

/// The timeout for looking up a user name. A directory service may be down together with the
/// cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the name of the connected user, for example "root", or "alice (as root)" after `sudo`.
pub(super) async fn name(client: UCred) -> String {
    let uid = client.uid();
    let lookup = spawn_blocking(move || {
        let login = client.pid().and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok());
        // The login UID of a process outside a login session is `u32::MAX`.
        match login.and_then(|login| login.trim().parse().ok()).filter(|login| ![uid, u32::MAX].contains(login)) {
            Some(login) => format!("{} (as {})", user_name(login), user_name(uid)),
            None => user_name(uid),
        }
    });
    timeout(LOOKUP_TIMEOUT, lookup).await.ok().and_then(Result::ok).unwrap_or_else(|| format!("uid {uid}"))
}

fn user_name(uid: u32) -> String {
    if uid == 0 {
        return "root".to_owned();
    }
    Account::find(&uid.to_string(), None).map_or_else(|_| format!("uid {uid}"), |account| account.name)
}

/// Describes a command as the operator would type it; `None` for queries and for the requests of
/// helper programs.
pub(super) fn describe(request: &Request) -> Option<Notice> {
    let either = |on: &bool, yes: &'static str, no: &'static str| if *on { yes } else { no };
    let forced = |force| either(force, " --force", "");
    let (group, command) = match request {
        Request::Move { group, node, force, dry_run: false } => {
            (Some(group), format!("move {group} {node}{}", forced(force)))
        }
        Request::ScheduleReturn { group, for_ns } => (Some(group), format!("move {group} --for {}", show(*for_ns))),
        Request::Ban { group, node, force, for_ns } => {
            let limit = for_ns.map(|time| format!(" --for {}", show(time))).unwrap_or_default();
            (Some(group), format!("ban {group} {node}{limit}{}", forced(force)))
        }
        Request::Clear { group } => (Some(group), format!("unban {group}")),
        Request::Cluster { stopped } => (None, format!("cluster {}", either(stopped, "stop", "start"))),
        Request::Standby { node, on, force } => {
            (None, format!("{} {node}{}", either(on, "standby", "online"), forced(force)))
        }
        Request::Voter { voter, on } => (None, format!("member {} {voter}", either(on, "add", "remove"))),
        Request::ReplaceMember { member } => (None, format!("member replace {member}")),
        Request::Revise { entry: RevisionEntry::Commit(it) } => {
            (None, format!("config apply (revision {})", it.number))
        }
        Request::Revise { entry: RevisionEntry::Revert(it) } => {
            (None, format!("config rollback (revision {})", it.number))
        }
        Request::Revise { entry: RevisionEntry::Confirm(_) } => (None, "config confirm".to_owned()),
        Request::Revise { entry: RevisionEntry::Rotate(_) } => (None, "key rotate".to_owned()),
        Request::Maintenance { node, group, on } => {
            let scope = node.as_ref().map(|node| format!(" --node {node}"));
            let scope = scope.or_else(|| group.as_ref().map(|group| format!(" --group {group}")));
            (group.as_ref(), format!("maintenance {}{}", either(on, "on", "off"), scope.unwrap_or_default()))
        }
        Request::Stopped { group, on } => (Some(group), format!("group {} {group}", either(on, "stop", "start"))),
        Request::Unmanaged { group, resource, on } => {
            (Some(group), format!("resource {} {group} {resource}", either(on, "unmanage", "manage")))
        }
        Request::RestartResource { group, resource } => (Some(group), format!("resource restart {group} {resource}")),
        Request::Replica { group, resource, node, operation } => {
            let verb = if *operation == baton_resources::ReplicaOperation::Restart { "restart" } else { "rebuild" };
            (Some(group), format!("resource {verb} {group} {resource} --node {node}"))
        }
        Request::ReloadResource { group, resource } => (Some(group), format!("resource reload {group} {resource}")),
        Request::Cleanup { group, resource } => {
            let resource = resource.as_ref().map_or_else(String::new, |resource| format!(" {resource}"));
            (Some(group), format!("group cleanup {group}{resource}"))
        }
        Request::ConfirmOwnerOff { group, node } => (Some(group), format!("fence confirm {node} --group {group}")),
        Request::ConfirmPeerOff { node, forget } => {
            (None, format!("fence confirm {node}{}", either(forget, " --forget", "")))
        }
        Request::AcceptLoss { group, node } => (Some(group), format!("group accept-loss {group} {node}")),
        Request::Restart { .. } | Request::Reconfigure {} => (None, "reload".to_owned()),
        Request::Status { .. }
        | Request::Explain { .. }
        | Request::Metrics {}
        | Request::Events { .. }
        | Request::ClusterEvents {}
        | Request::Move { dry_run: true, .. }
        | Request::KeepOff { .. }
        | Request::Outdate { .. }
        | Request::OutdateReplica { .. }
        | Request::Peers {}
        | Request::Outcome { .. }
        | Request::Wait {}
        | Request::Revisions {}
        | Request::Revise { .. }
        | Request::Member { .. }
        | Request::SetAttribute { .. } => return None,
    };
    Some(Notice { group: group.cloned(), ..Notice::new(NoticeKind::Command, format!("baton {command}")) })
}

/// Returns what a command may move, stop or start, or `None` if it changes no owner.
pub(super) fn move_request<B: Backend>(backend: &B, request: &Request, user: &str) -> Option<MoveRequest> {
    let shared = &backend.config().shared;
    let (group, standby) = match request {
        Request::Move { group, .. } | Request::Stopped { group, .. } => (Some(GroupId::new(group)), None),
        Request::Standby { node, on: true, .. } => (None, Some(shared.voter_named(node)?.id)),
        Request::Cluster { .. } => (None, None),
        _ => return None,
    };
    Some(MoveRequest { operator: format!("{user} on {}", shared.name_of(backend.config().this.id)), group, standby })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_described_and_dry_runs_are_not() {
        let request = |dry_run| Request::Move { group: "web".into(), node: "lb2".into(), force: true, dry_run };
        let notice = describe(&request(false)).unwrap();
        assert_eq!((notice.group.as_deref(), &*notice.text), (Some("web"), "baton move web lb2 --force"));
        assert_eq!(describe(&request(true)), None);
    }
}
