//! The messages that confirm accepted commands.

use super::Handle;
use baton_cluster::{
    entry::{Scope, StandingOrder, Switch},
    ids::VoterId,
    message::Order,
};

impl Handle {
    /// Describes what happens after a command is accepted.
    pub(super) fn confirmation(&self, order: &Order) -> String {
        match order {
            Order::Move { group, to, .. } => format!("moving {group} to {}", self.config.shared.name_of(*to)),
            Order::Standby { node, on: true } => {
                format!("moving all groups off {}", self.config.shared.name_of(*node))
            }
            Order::Standby { node, on: false } => {
                format!("{} can run groups again", self.config.shared.name_of(*node))
            }
            Order::Off { group, node } => {
                format!(
                    "confirmed that {} is powered off and no longer runs {group}",
                    self.config.shared.name_of(*node)
                )
            }
            Order::Accept { group, node } => {
                format!(
                    "accepted the loss of the writes that are missing from the replica of {group} on {}",
                    self.config.shared.name_of(*node)
                )
            }
            Order::Standing(what) => self.standing(what),
            Order::Voter { voter, on: true } => format!("adding member {}", self.config.shared.name_of(*voter)),
            Order::Voter { voter, on: false } => format!("removing member {}", self.config.shared.name_of(*voter)),
            Order::Switch { what, on } => self.switching(what, *on),
        }
    }

    /// What switching something does, in words.
    fn switching(&self, what: &Switch, on: bool) -> String {
        let of = |scope: &Scope| match scope {
            Scope::Cluster => "the cluster".to_owned(),
            Scope::Node(node) => self.config.shared.name_of(*node).to_string(),
            Scope::Group(group) => group.to_string(),
        };
        match (what, on) {
            (Switch::Maintenance(scope), true) => format!("putting {} into maintenance", of(scope)),
            (Switch::Maintenance(scope), false) => format!("ending maintenance of {}", of(scope)),
            (Switch::Stopped(group), true) => format!("stopping {group}"),
            (Switch::Stopped(group), false) => format!("starting {group}"),
            (Switch::Unmanaged(group, resource), true) => format!("{group}/{resource} is now unmanaged"),
            (Switch::Unmanaged(group, resource), false) => format!("{group}/{resource} is managed again"),
        }
    }

    /// What a standing order does, in words.
    fn standing(&self, what: &StandingOrder) -> String {
        let name = |node: &VoterId| self.config.shared.name_of(*node);
        match what {
            StandingOrder::Ban { group, node, .. } => format!("banning {group} from {}", name(node)),
            StandingOrder::Allow { group, node } => format!("{group} is no longer banned from {}", name(node)),
            StandingOrder::Lend { group, .. } => format!("{group} will move back when the time expires"),
            StandingOrder::Keep { group } => format!("{group} will not move back"),
            StandingOrder::Clear { group } => format!("cleared all bans and temporary moves of {group}"),
            StandingOrder::Halt(true) => "stopping all groups".to_owned(),
            StandingOrder::Halt(false) => "starting all groups".to_owned(),
        }
    }
}
