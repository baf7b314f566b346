//! Maps each reason why a node is ineligible to the command that an operator should run next.

use serde::{Deserialize, Serialize};

use baton_host::supervisor::Supervisor;
use baton_placement::Ineligibility;

/// A suggested command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Remedy {
    pub command: String,
    /// The member on which to run the command; `None` for any.
    pub on: Option<String>,
    /// The purpose of the command.
    pub why: String,
}

impl Remedy {
    /// Returns a command that can be run on any member.
    pub fn on_any_member(command: impl Into<String>, why: impl Into<String>) -> Self {
        Self { command: command.into(), on: None, why: why.into() }
    }

    /// Returns a command that must be run on `node`.
    pub fn on(node: &str, command: impl Into<String>, why: impl Into<String>) -> Self {
        Self { command: command.into(), on: Some(node.to_owned()), why: why.into() }
    }

    /// Formats the remedy as "`baton online lb2`" or "`ip -brief link` on lb2".
    pub fn text(&self) -> String {
        match &self.on {
            Some(node) => format!("`{}` on {node}", self.command),
            None => format!("`{}`", self.command),
        }
    }
}

/// The command that helps when `why` makes `node` ineligible for `group`; `None` if only time or a
/// configuration change helps.
pub fn for_obstacle(why: Ineligibility, node: &str, group: &str) -> Option<Remedy> {
    let remedy = match why {
        Ineligibility::Arbiter
        | Ineligibility::NotAllowed
        | Ineligibility::NoRoom
        | Ineligibility::Apart
        | Ineligibility::Without => return None,
        Ineligibility::NotPrimary => return None,
        Ineligibility::CheckFailed => {
            Remedy::on_any_member(format!("baton group show {group}"), "shows the failing health check")
        }
        Ineligibility::Standby => Remedy::on_any_member(format!("baton online {node}"), "ends standby mode"),
        Ineligibility::Banned => Remedy::on_any_member(format!("baton unban {group}"), "lifts the bans of the group"),
        Ineligibility::Maintenance => {
            Remedy::on_any_member(format!("baton maintenance off --node {node}"), "ends maintenance")
        }
        Ineligibility::Unreachable => {
            Remedy::on(node, Supervisor::current().status_command(), "shows whether the agent is running")
        }
        // A hung agent cannot process a reload.
        Ineligibility::Hung => {
            Remedy::on(node, Supervisor::current().restart_command(), "restarts the hung agent; save its log first")
        }
        Ineligibility::DiskHangs => Remedy::on(node, "dmesg", "shows why the disk does not respond"),
        Ineligibility::Restarting | Ineligibility::NoReport | Ineligibility::StartingOrStopping => {
            Remedy::on(node, Supervisor::current().log_command(), "shows why the agent is still starting or stopping")
        }
        Ineligibility::InterfaceDown => Remedy::on(node, "ip -brief link", "shows which interface is down"),
        Ineligibility::OtherConfiguration => Remedy::on(node, "baton status", "shows which configuration keys differ"),
        Ineligibility::Refuses => Remedy::on_any_member(
            format!("baton group cleanup {group}"),
            "clears the failures once their cause is fixed; until then or `failure_timeout`, the node is only a last resort",
        ),
        Ineligibility::Unready | Ineligibility::Outdated => {
            Remedy::on(node, format!("baton group show {group}"), "shows what is not ready")
        }
        Ineligibility::NoLease => Remedy::on(node, "baton status", "shows which members are unreachable"),
    };
    Some(remedy)
}
