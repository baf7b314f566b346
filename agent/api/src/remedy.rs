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

    /// "`baton online lb2`", or "on lb2: `ip -brief link`".
    pub fn text(&self) -> String {
        match &self.on {
            Some(node) => format!("on {node}: `{}`", self.command),
            None => format!("`{}`", self.command),
        }
    }
}

/// What to do about `why`, which stands against `node` for `group`; `None` where only another configuration helps, or time.
pub fn of(why: Unfit, node: &str, group: &str) -> Option<Remedy> {
    let remedy = match why {
        Unfit::Arbiter | Unfit::NotAllowed | Unfit::NoRoom | Unfit::Apart | Unfit::Without => return None,
        Unfit::NotPrimary => return None,
        Unfit::CheckFailed => Remedy::anywhere(format!("baton explain {group}"), "shows why the health check fails"),
        Unfit::Standby => Remedy::anywhere(format!("baton online {node}"), "ends its standby"),
        Unfit::Banned => Remedy::anywhere(format!("baton clear {group}"), "ends the bans of the group"),
        Unfit::Maintenance => Remedy::anywhere(format!("baton maintenance off --node {node}"), "ends its maintenance"),
        Unfit::Silent => {
            Remedy::on(node, "systemctl status baton", "the agent, the machine or its backplane is down; see its log")
        }
        Unfit::Wedged => Remedy::on(node, "systemctl restart baton", "its agent hangs; keep its log first"),
        Unfit::DiskHangs => Remedy::on(node, "dmesg", "shows why its disk does not respond"),
        Unfit::Restarting | Unfit::NoReport | Unfit::NotReady => {
            Remedy::on(node, "journalctl -u baton -n 50", "it starts or stops; if that lasts, its log says why")
        }
        Unfit::FrontDown => Remedy::on(node, "ip -brief link", "a front link has no carrier: cable, switch or driver"),
        Unfit::OtherConfiguration => {
            Remedy::on(node, "baton status", "its configuration differs; its warnings say in what")
        }
        Unfit::Refuses => {
            Remedy::anywhere(format!("baton group cleanup {group}"), "once the cause is mended, lets it try again")
        }
        Unfit::Unready | Unfit::Outdated => {
            Remedy::on(node, format!("baton group show {group}"), "shows what is not ready there")
        }
        Unfit::NoLease => Remedy::on(node, "baton status", "shows whom it does not hear"),
    };
    Some(remedy)
}
