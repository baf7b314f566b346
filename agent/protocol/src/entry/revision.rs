//! The entries with which a cluster agrees on a revision of its configuration files.

use serde::{Deserialize, Serialize};

use crate::{
    ids::{Nanos, VoterId},
    time::{WallTime, nanos},
};

/// A version of the configuration. The files themselves are not in the log, because they may
/// contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// One more than the revision that its author saw as the newest.
    pub number: u64,
    /// The hash of the files.
    pub bundle: String,
    /// The hash of the files that it replaces. Without it, the revision is never reverted.
    pub previous: Option<String>,
    /// The members that install it, in that order.
    pub members: Vec<VoterId>,
    /// The members that have validated it. If one of them cannot install it, it is reverted.
    pub validated_by: Vec<VoterId>,
    /// Set for a revision that must be confirmed. Only the difference from `time` has an effect,
    /// because both are on the author's clock.
    pub trial_ends: Option<WallTime>,
    pub time: WallTime,
    pub author: String,
    pub description: String,
    /// A revision of protocol 5 or 6 has no plan, and names only the files that it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<RolloutPlan>,
}

/// How the members install a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutPlan {
    pub purpose: Purpose,
    /// How long a node must be healthy before the next member has its turn.
    pub settle_ns: Nanos,
    /// How long a node may take to become healthy.
    pub health_timeout_ns: Nanos,
    /// Whether an agent must restart in place.
    pub restarts: bool,
    /// Proof that a holder of the admin key has made the revision, and has allowed its revert.
    pub signature: Option<String>,
    pub revert_signature: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    #[default]
    Change,
    /// A change that is not gated on health.
    Forced,
    /// The new member gets its vote as soon as its agent runs.
    AddMember(VoterId),
    /// The member loses its vote first. That cannot be undone, so the installation is retried instead.
    RemoveMember(VoterId),
    Revert,
}

/// A rotation of the cluster key. Its progress shows in the keys that the members report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The fingerprint of the new key.
    pub key: u32,
    pub signature: Option<String>,
}

impl Revision {
    pub fn purpose(&self) -> Option<Purpose> {
        self.plan.as_ref().map(|plan| plan.purpose)
    }

    /// Whether the revision is reverted if a member fails in its turn.
    pub fn is_supervised(&self) -> bool {
        matches!(self.purpose(), Some(Purpose::Change | Purpose::Forced | Purpose::AddMember(_)))
    }

    /// Returns the length of the trial, unless the revision has none or is confirmed.
    pub fn trial_ns(&self) -> Option<Nanos> {
        Some(nanos(self.trial_ends?.since(self.time)))
    }

    /// Returns the revision that undoes this one, or `None` if this one is itself a revert.
    pub fn revert(&self, time: WallTime, author: String, reason: &str) -> Option<Self> {
        let plan = self.plan.clone().map(|plan| RolloutPlan {
            purpose: Purpose::Revert,
            signature: plan.revert_signature,
            revert_signature: None,
            ..plan
        });
        Some(Self {
            number: self.number.saturating_add(1),
            bundle: self.previous.clone()?,
            previous: None,
            // The owners come first, because clients depend on them.
            members: self.members.iter().rev().copied().collect(),
            validated_by: self.validated_by.clone(),
            trial_ends: None,
            time,
            author,
            description: format!("revert of revision {}: {reason}", self.number),
            plan,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevisionEntry {
    /// Commits a revision. It is rejected if another one came first, or is on trial.
    Commit(Box<Revision>),
    /// Commits the revision that undoes the newest one. It is rejected once that one is confirmed
    /// and installed by all members that validated it.
    Revert(Box<Revision>),
    /// Ends the trial of a revision.
    Confirm(u64),
    /// A member has a revision in effect.
    Installed { number: u64, member: VoterId },
    /// Begins a rotation of the cluster key.
    Rotate(Rotation),
    /// All members use only the key with this fingerprint.
    Rotated(u32),
}
