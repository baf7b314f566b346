//! The decisions of a trial and of a cutover (docs/internals/safety.md, rule 18). This crate does no I/O.
//!
//! The members exchange [`Report`]s. From these, each one derives its next step ([`progress`]), what has
//! happened during the trial ([`history`]), and whether a cutover would work ([`readiness`]).

#![forbid(unsafe_code)]

pub mod history;
pub mod progress;
pub mod readiness;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use serde::{Deserialize, Serialize};

use self::{
    history::{Journal, TrialEvent},
    progress::{Progress, Side},
    readiness::Blocker,
};
use baton_config::OldDaemon;
use baton_types::ids::{GroupId, VoterId};

/// What a member tells the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub progress: Progress,
    pub survey: Survey,
    pub journal: Journal,
    /// The groups whose VIPs are on the member's interfaces.
    pub held: BTreeSet<GroupId>,
    /// The probes that the member has found answered before the current attempt, and repeats after it.
    pub probes: Vec<String>,
}

/// What a member has found on its own machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub is_old_daemon_running: bool,
    /// What speaks against a change to the other daemon.
    pub blockers: Vec<Blocker>,
    /// The TCP sockets that may accept connections to a VIP.
    pub listeners: Vec<SocketAddr>,
}

/// The request of `baton cutover`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The number of the new attempt, which makes a repetition harmless.
    pub number: u64,
    pub target: Side,
    /// The nodes that run the groups without a VIP.
    pub owners: BTreeMap<GroupId, VoterId>,
    pub force: bool,
    pub dry_run: bool,
}

/// The part of the status that concerns a trial or a cutover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationStatus {
    pub old_daemon: OldDaemon,
    /// Whether this member's agent only observes.
    pub trial: bool,
    pub progress: Progress,
    /// The members that are not known to have finished the attempt.
    pub unfinished: Vec<String>,
    /// The probes with which the members verify the attempt.
    pub probes: Vec<String>,
    /// Why a cutover would be refused. This and the following fields are empty outside a trial.
    pub blockers: Vec<Blocker>,
    /// The nodes that have each group's VIPs.
    pub holders: BTreeMap<String, Vec<String>>,
    /// When the history of the trial begins, in nanoseconds since the Unix epoch.
    pub since_wall_ns: u64,
    pub events: Vec<TrialEvent>,
}
