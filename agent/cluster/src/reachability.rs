//! Whether clients can reach a node, and when an owner leaves a group to a node that is better off
//! (docs/concepts/reachability.md).
//!
//! Each node derives its own findings from outside evidence, and reports them. They cause only
//! ordinary releases and planned moves, so they never open a gate or extend a lease.
//!
//! | Question | Module |
//! | --- | --- |
//! | Who answers on the client network? | [`prober`], within its [`budget`] |
//! | Does an interface pass packets? | `situation`, `links` |
//! | Which interfaces count for a group? | `interfaces` |
//! | Do the VIPs answer another member? | `probes` |
//! | Does their traffic arrive at the owner? | `delivery` |
//! | What is this node's finding for a group? | `group`, `owner` |
//! | Does the owner leave? | `departure`, which the core steps |
//!
//! The [`Assessor`] connects the modules that lead to a finding, and [`host`] has its inputs and outputs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, GroupId};

mod assessor;
mod delivery;
pub(crate) mod departure;
mod group;
pub mod host;
mod interfaces;
mod links;
mod owner;
pub mod prober;
mod probes;
mod situation;
#[cfg(test)]
mod testing;
mod timers;

pub use self::{
    assessor::Assessor,
    links::{LinkAnswers, LinkTest, Scope},
    probes::{ProbeReply, ProbeRequest, ProbeResult, REPLY_TIMEOUT, can_probe},
};
pub use baton_protocol::reachability::{Finding, Verdict};
pub use baton_types::arp_budget as budget;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    pub finding: Finding,
    /// The explanation for operators.
    pub reason: String,
    /// The ownership that the finding is about, unless it also applies to a standby.
    pub epoch: Option<Epoch>,
    /// Whether clients' packets arrive all the time, so that the next owner must get some too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// Whether the finding is only about an interface that has none of the group's VIPs or routes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_secondary: bool,
}

impl Evidence {
    pub fn new(finding: Finding, reason: impl Into<String>) -> Self {
        Self { finding, reason: reason.into(), ..Self::default() }
    }

    pub fn is_unreachable(&self) -> bool {
        self.finding.verdict() == Verdict::Unreachable
    }
}

/// One node's evidence for all its groups. Most of them share it, which keeps reports small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reachability {
    usual: Evidence,
    exceptions: BTreeMap<GroupId, Evidence>,
    /// The groups that require a failed interface which has none of their VIPs or routes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    secondary_faults: BTreeSet<GroupId>,
}

impl Reachability {
    pub fn new(mut groups: BTreeMap<GroupId, Evidence>) -> Self {
        let usual = groups.values().find(|evidence| evidence.epoch.is_none()).cloned().unwrap_or_default();
        groups.retain(|_, evidence| *evidence != usual);
        Self { usual, exceptions: groups, secondary_faults: BTreeSet::new() }
    }

    pub fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    pub fn of(&self, group: &GroupId) -> &Evidence {
        self.exceptions.get(group).unwrap_or(&self.usual)
    }

    /// Whether any group has this finding.
    pub fn has(&self, finding: Finding) -> bool {
        self.exceptions.values().chain([&self.usual]).any(|evidence| evidence.finding == finding)
    }
}
