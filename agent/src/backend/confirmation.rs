//! The messages that confirm accepted commands.

use super::Handle;
use baton_cluster::{
    entry::{AdminFlag, Directive, Scope},
    ids::VoterId,
    message::AdminRequest,
};

impl Handle {
    /// Describes what happens after a command is accepted.
    pub(super) fn confirmation(&self, order: &AdminRequest) -> String {
        match order {
            AdminRequest::Move { group, to, .. } => format!("moving {group} to {}", self.config.shared.name_of(*to)),
            AdminRequest::Standby { node, on: true } => {
                format!("moving all groups off {}", self.config.shared.name_of(*node))
            }
            AdminRequest::Standby { node, on: false } => {
                format!("{} can run groups again", self.config.shared.name_of(*node))
            }
            AdminRequest::ConfirmOff { group, node } => {
                format!(
                    "confirmed that {} is powered off and no longer runs {group}",
                    self.config.shared.name_of(*node)
                )
            }
            AdminRequest::AcceptOutdated { group, node } => {
                format!(
                    "accepted the loss of the writes that are missing from the replica of {group} on {}",
                    self.config.shared.name_of(*node)
                )
            }
            AdminRequest::Directive(what) => self.standing(what),
            AdminRequest::Voter { voter, on: true } => format!("adding member {}", self.config.shared.name_of(*voter)),
            AdminRequest::Voter { voter, on: false } => {
                format!("removing member {}", self.config.shared.name_of(*voter))
            }
            AdminRequest::SetFlag { what, on } => self.switching(what, *on),
        }
    }

    /// What switching something does, in words.
    fn switching(&self, what: &AdminFlag, on: bool) -> String {
        let of = |scope: &Scope| match scope {
            Scope::Cluster => "the cluster".to_owned(),
            Scope::Node(node) => self.config.shared.name_of(*node).to_string(),
            Scope::Group(group) => group.to_string(),
        };
        match (what, on) {
            (AdminFlag::Maintenance(scope), true) => format!("putting {} into maintenance", of(scope)),
            (AdminFlag::Maintenance(scope), false) => format!("ending maintenance of {}", of(scope)),
            (AdminFlag::Stopped(group), true) => format!("stopping {group}"),
            (AdminFlag::Stopped(group), false) => format!("starting {group}"),
            (AdminFlag::Unmanaged(group, resource), true) => format!("{group}/{resource} is now unmanaged"),
            (AdminFlag::Unmanaged(group, resource), false) => format!("{group}/{resource} is managed again"),
        }
    }

    /// What a standing order does, in words.
    fn standing(&self, what: &Directive) -> String {
        let name = |node: &VoterId| self.config.shared.name_of(*node);
        match what {
            Directive::Ban { group, node, .. } => format!("banning {group} from {}", name(node)),
            Directive::Unban { group, node } => format!("{group} is no longer banned from {}", name(node)),
            Directive::BeginTemporaryMove { group, .. } => format!("{group} will move back when the time expires"),
            Directive::EndTemporaryMove { group } => format!("{group} will not move back"),
            Directive::Clear { group } => format!("cleared all bans and temporary moves of {group}"),
            Directive::StopCluster(true) => "stopping all groups".to_owned(),
            Directive::StopCluster(false) => "starting all groups".to_owned(),
        }
    }
}
