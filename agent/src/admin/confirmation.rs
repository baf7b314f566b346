//! The messages that confirm accepted commands.

use baton_cluster::{
    entry::{AdminFlag, Directive, Scope},
    ids::VoterId,
    message::AdminRequest,
};
use baton_config::ClusterConfig;

/// Describes what happens after a command is accepted.
pub(super) fn describe(cluster: &ClusterConfig, request: &AdminRequest) -> String {
    let name = |node: &VoterId| cluster.name_of(*node);
    match request {
        AdminRequest::Move { group, to, .. } => format!("moving {group} to {}", name(to)),
        AdminRequest::Standby { node, on: true } => format!("moving all groups off {}", name(node)),
        AdminRequest::Standby { node, on: false } => format!("{} can run groups again", name(node)),
        AdminRequest::ConfirmOff { group, node } => {
            format!("confirmed that {} is powered off and no longer runs {group}", name(node))
        }
        AdminRequest::AcceptOutdated { group, node } => {
            format!("accepted the loss of the writes that are missing from the replica of {group} on {}", name(node))
        }
        AdminRequest::Replace { voter } => format!("replacing the machine of {}", name(voter)),
        AdminRequest::Voter { voter, on: true } => format!("adding member {}", name(voter)),
        AdminRequest::Voter { voter, on: false } => format!("removing member {}", name(voter)),
        AdminRequest::SetFlag { what, on } => describe_flag(cluster, what, *on),
        AdminRequest::Directive(directive) => match directive {
            Directive::Ban { group, node, .. } => format!("banning {group} from {}", name(node)),
            Directive::Unban { group, node } => format!("{group} is no longer banned from {}", name(node)),
            Directive::BeginTemporaryMove { group, .. } => format!("{group} will move back when the time expires"),
            Directive::EndTemporaryMove { group } => format!("{group} will not move back"),
            Directive::Clear { group } => format!("cleared all bans and temporary moves of {group}"),
            Directive::StopCluster(true) => "stopping all groups".to_owned(),
            Directive::StopCluster(false) => "starting all groups".to_owned(),
        },
    }
}

fn describe_flag(cluster: &ClusterConfig, flag: &AdminFlag, on: bool) -> String {
    let name = |scope: &Scope| match scope {
        Scope::Cluster => "the cluster".to_owned(),
        Scope::Node(node) => cluster.name_of(*node).to_string(),
        Scope::Group(group) => group.to_string(),
    };
    match (flag, on) {
        (AdminFlag::Maintenance(scope), true) => format!("putting {} into maintenance", name(scope)),
        (AdminFlag::Maintenance(scope), false) => format!("ending maintenance of {}", name(scope)),
        (AdminFlag::Stopped(group), true) => format!("stopping {group}"),
        (AdminFlag::Stopped(group), false) => format!("starting {group}"),
        (AdminFlag::Unmanaged(group, resource), true) => format!("{group}/{resource} is now unmanaged"),
        (AdminFlag::Unmanaged(group, resource), false) => format!("{group}/{resource} is managed again"),
    }
}
