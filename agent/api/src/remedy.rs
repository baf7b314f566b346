//! What an operator can do about each thing that stands against a node: the next command to type, and where.

use serde::{Deserialize, Serialize};

use baton_cluster::placement::Unfit;

/// One command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Remedy {
    /// What to type.
    pub command: String,
    /// The machine on which; `None`: any.
    pub on: Option<String>,
    /// What it is good for.
    pub why: String,
}

impl Remedy {
    /// A command that may be given on any machine of the cluster.
    pub fn anywhere(command: impl Into<String>, why: impl Into<String>) -> Self {
        Self { command: command.into(), on: None, why: why.into() }
    }

    /// A command for one machine.
    pub fn on(node: &str, command: impl Into<String>, why: impl Into<String>) -> Self {
        Self { command: command.into(), on: Some(node.to_owned()), why: why.into() }
    }

    /// "`baton online lb2`", or "`ip -brief link` on lb2".
    pub fn text(&self) -> String {
        match &self.on {
            Some(node) => format!("`{}` on {node}", self.command),
            None => format!("`{}`", self.command),
        }
    }
}

/// The command that helps when `why` makes `node` ineligible for `group`; `None` if only time or a configuration change
/// helps.
pub fn of(why: Unfit, node: &str, group: &str) -> Option<Remedy> {
    let remedy = match why {
        Unfit::Arbiter | Unfit::NotAllowed | Unfit::NoRoom | Unfit::Apart | Unfit::Without => return None,
        Unfit::NotPrimary => return None,
        Unfit::CheckFailed => Remedy::anywhere(format!("baton group show {group}"), "shows the failing health check"),
        Unfit::Standby => Remedy::anywhere(format!("baton online {node}"), "ends standby mode"),
        Unfit::Banned => Remedy::anywhere(format!("baton unban {group}"), "lifts the bans of the group"),
        Unfit::Maintenance => Remedy::anywhere(format!("baton maintenance off --node {node}"), "ends maintenance"),
        Unfit::Silent => Remedy::on(node, "systemctl status baton", "shows whether the agent is running"),
        // A hung agent cannot process a reload.
        Unfit::Wedged => Remedy::on(node, "systemctl restart baton", "restarts the hung agent; save its log first"),
        Unfit::DiskHangs => Remedy::on(node, "dmesg", "shows why the disk does not respond"),
        Unfit::Restarting | Unfit::NoReport | Unfit::NotReady => {
            Remedy::on(node, "journalctl -u baton -n 50", "shows why the agent is still starting or stopping")
        }
        Unfit::FrontDown => Remedy::on(node, "ip -brief link", "shows which interface is down"),
        Unfit::OtherConfiguration => Remedy::on(node, "baton status", "shows which configuration keys differ"),
        Unfit::Refuses => Remedy::anywhere(
            format!("baton group cleanup {group}"),
            "clears the failures once their cause is fixed; until then or `failure_timeout`, the node is only a last resort",
        ),
        Unfit::Unready | Unfit::Outdated => {
            Remedy::on(node, format!("baton group show {group}"), "shows which resource is not ready")
        }
        Unfit::NoLease => Remedy::on(node, "baton status", "shows which members are unreachable"),
    };
    Some(remedy)
}
