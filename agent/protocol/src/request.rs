//! What an operator can ask of the cluster.

use serde::{Deserialize, Serialize};

use crate::{
    entry::{AdminFlag, Directive},
    ids::{GroupId, VoterId},
};

/// A request from an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Moves a group to a node.
    Move {
        group: GroupId,
        to: VoterId,
        /// Whether to end the drain of an earlier move, to accept a degraded target, and to skip
        /// preparations that fail.
        #[serde(default)]
        force: bool,
    },
    /// Puts a node into standby mode, or takes it out.
    Standby { node: VoterId, on: bool },
    /// Confirms that a machine is not running, so that it no longer writes to the storage of a
    /// group that it has lost.
    #[serde(rename = "Off")]
    ConfirmOff { group: GroupId, node: VoterId },
    /// Discards the writes that a node's replica of a group's storage is missing.
    #[serde(rename = "Accept")]
    AcceptOutdated { group: GroupId, node: VoterId },
    /// Issues or ends a directive.
    #[serde(rename = "Standing")]
    Directive(Directive),
    /// Admits a configured member, or removes one.
    Voter {
        voter: VoterId,
        /// Whether the member should vote.
        on: bool,
    },
    /// Retires the machine of a member that is down or was removed, so that another can take its ID.
    Replace { voter: VoterId },
    /// Sets or clears an admin flag.
    #[serde(rename = "Switch")]
    SetFlag { what: AdminFlag, on: bool },
}
