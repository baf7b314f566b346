//! The parts of the status report that are about the fronts, the VIPs on them, and what is found out about both from outside; and the
//! warnings that follow from them.

use serde::{Deserialize, Serialize};

use super::status::GroupStatus;
use baton_cluster::{ids::Nanos, placement::Unfit};
use baton_telemetry::run::RunState;

/// One VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipStatus {
    /// Address and prefix length.
    pub address: String,
    /// Its device on this node; empty if it cannot run here.
    pub device: String,
    /// Whether it stands on the device now.
    pub present: bool,
    /// Who else has claimed it within the last minute, while it was served here.
    #[serde(default)]
    pub claimed_by: Option<ClaimStatus>,
    /// It is new to this group, and held until these nodes have the same configuration; without names: until the next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<String>>,
}

/// One front device of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrontStatus {
    /// The device.
    pub device: String,
    /// Whether its link is up.
    pub up: bool,
    /// How the gate is attached: "tcx", "clsact" or "none".
    pub gate: String,
}

/// A check that does not hold on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckStatus {
    /// Its name.
    pub name: String,
    /// What the node loses of its score.
    pub weight: i64,
    /// Why it does not hold.
    pub why: String,
}

/// Somebody else who claims a VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimStatus {
    /// Its Ethernet address.
    pub mac: String,
    /// How long ago it was heard last.
    pub ago_ns: Nanos,
}

/// Who answers for a group's VIPs, as another machine found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenStatus {
    /// The machine that asked.
    pub by: String,
    /// How long ago.
    pub ago_ns: Nanos,
    /// What is wrong; empty: the owner alone answers.
    pub wrong: Vec<String>,
}

/// What a node does for a group, as far as is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Here {
    /// Nothing: its packets do not pass.
    Nothing,
    /// Its resources are not all there yet, or are started again.
    Starts,
    /// A resource that it needs does not run.
    Failed,
    /// Clients are served.
    Serves,
    /// Its packets would pass, but clients do not reach it.
    Unreached,
}

impl Here {
    /// In a word.
    pub fn word(self) -> &'static str {
        match self {
            Self::Nothing => "no",
            Self::Starts => "starting",
            Self::Failed => "FAILED",
            Self::Serves => "serving",
            Self::Unreached => "NOT REACHED",
        }
    }
}

impl GroupStatus {
    /// What this node does for it. That the gate is open says nothing about the way there: a VIP has to stand on its device, and where
    /// another machine has looked, it must have found this node.
    pub fn here(&self) -> Here {
        let absent = |vip: &VipStatus| !vip.device.is_empty() && !vip.present && vip.waits_for.is_none();
        let unreached = self.vips.iter().any(absent) || self.seen.iter().any(|seen| !seen.wrong.is_empty());
        match self.serving_here {
            false => Here::Nothing,
            true => self.hindrance().unwrap_or(if unreached { Here::Unreached } else { Here::Serves }),
        }
    }

    /// What its resources lack on its owner, by the owner's own word. That the addresses answer says nothing about what stands behind them.
    pub(super) fn hindrance(&self) -> Option<Here> {
        let owner = self.owner.as_deref()?;
        let run = &self.runs.iter().find(|run| run.node == owner)?.run;
        let is = |states: &[RunState]| run.resources.iter().any(|r| !r.optional && states.contains(&r.state));
        if is(&[RunState::Failed, RunState::Blocked]) {
            Some(Here::Failed)
        } else {
            is(&[RunState::Starting, RunState::Stopped, RunState::Stopping]).then_some(Here::Starts)
        }
    }

    /// The checks that do not hold on this node.
    pub(super) fn check_warnings(&self, node: &str) -> impl Iterator<Item = String> {
        self.checks.iter().map(move |check| {
            let CheckStatus { name, weight, why } = check;
            format!("{name} of {} does not hold on {node}, which scores {weight} less: {why}", self.name)
        })
    }

    /// The nodes that cannot own the group because a health check fails there.
    pub(super) fn veto_warnings(&self) -> impl Iterator<Item = String> {
        let failed = self.against.iter().filter(|(_, reasons)| reasons.contains(&Unfit::CheckFailed));
        failed.map(move |(node, _)| {
            let why = self.unready.get(node).map_or("", String::as_str);
            format!("{node} cannot own {} until its health check passes: {why}", self.name)
        })
    }

    /// The nodes on which checks come and go.
    pub(super) fn flapping_warnings(&self) -> impl Iterator<Item = String> {
        self.flapping.iter().map(move |(node, which)| {
            format!(
                "checks of {} come and go on {node}: {which}. The group leaves a node later each time; mend what they look at, or \
                 give them a larger `fall`",
                self.name
            )
        })
    }

    /// What the front says about its VIPs.
    pub(super) fn wire_warnings(&self) -> impl Iterator<Item = String> {
        let seen = self.seen.iter().flat_map(move |seen| {
            let by = &seen.by;
            let name = &self.name;
            seen.wrong.iter().map(move |wrong| format!("clients may not reach {name}: {by} finds that {wrong}"))
        });
        let claims = self.vips.iter().filter_map(|vip| Some((&vip.address, &vip.claimed_by.as_ref()?.mac)));
        let waits = self.vips.iter().filter_map(|vip| Some((&vip.address, vip.waits_for.as_ref()?)));
        let waits = waits.map(|(address, nodes)| {
            let next = match &nodes[..] {
                [] => "start the agent here once more".to_owned(),
                nodes => format!(
                    "give {} the same file, and `systemctl reload baton` there; one that is gone for good: `baton voter remove`",
                    nodes.join(" and ")
                ),
            };
            format!("{address} is not served by {} yet, since a node with another file may serve it: {next}", self.name)
        });
        seen.chain(waits).chain(claims.map(|(address, mac)| {
            format!("the machine with Ethernet address {mac} claims {address}, which is served here: find it")
        }))
    }
}
