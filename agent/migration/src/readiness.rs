//! Decides from the members' reports whether a cutover or a rollback may begin.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Order, Report,
    progress::{Attempt, Progress, Side},
};
use baton_config::{ClusterConfig, Group, OldDaemon};
use baton_types::ids::{GroupId, Role, VoterId};

/// A reason to refuse an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocker {
    #[serde(default)]
    pub code: Code,
    /// The cause and the next step.
    pub text: String,
    /// Whether `--force` overrides it, because the change itself would work.
    pub can_force: bool,
}

/// The kind of a [`Blocker`] (docs/reference/api.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    NoQuorum,
    MemberUnreachable,
    Unfinished,
    ConfigurationDiffers,
    Risk,
    CannotInspect,
    RequirementMissing,
    OldDaemonStopped,
    BoundUnit,
    VipsDiffer,
    StaticSection,
    ScriptStopsKeepalived,
    IpvsFile,
    UnsupervisedResources,
    StatefulGroup,
    TwoHolders,
    OwnerUnknown,
    OwnerIneligible,
    GroupMoving,
    GroupStopped,
    /// The member that has found it runs another version.
    #[default]
    #[serde(other)]
    Other,
}

impl Blocker {
    pub fn new(code: Code, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), can_force: false }
    }

    pub fn unless_forced(code: Code, text: impl Into<String>) -> Self {
        Self { code, text: text.into(), can_force: true }
    }
}

pub struct Situation<'a> {
    pub old_daemon: OldDaemon,
    pub config: &'a ClusterConfig,
    /// The reports of this member and of those that respond.
    pub reports: &'a BTreeMap<VoterId, Report>,
    /// The owners according to the Raft log.
    pub owners: BTreeMap<GroupId, VoterId>,
}

/// What an order would begin, and what speaks against that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub progress: Progress,
    pub blockers: Vec<Blocker>,
}

impl Situation<'_> {
    pub fn plan(&self, order: &Order) -> Plan {
        let mut blockers = self.member_blockers(order.target);
        let mut owners = BTreeMap::new();
        for group in self.config.groups.values() {
            let found = match order.target {
                Side::Baton => self.owner_for_cutover(group, order),
                Side::OldDaemon => self.owner_for_rollback(group),
            };
            match found {
                Ok(owner) => owners.extend(owner.map(|owner| (group.id.clone(), owner))),
                Err(blocker) => blockers.push(blocker),
            }
        }
        let mut members = self.config.roles();
        members.sort_by_key(|(id, role)| (*role == Role::Node, owners.values().any(|owner| owner == id)));
        let members = members.into_iter().map(|(id, _)| id).collect();
        // What an operator has stopped is not started again.
        let may_undo = order.target == Side::OldDaemon || self.is_old_daemon_running();
        let attempt =
            Attempt { number: order.number, target: order.target, owners, members, failure: None, lost_owner: None };
        Plan { progress: Progress { attempt, steps_done: 0, may_undo }, blockers }
    }

    /// Returns the nodes that have a group's VIPs.
    fn holders(&self, group: &GroupId) -> Vec<VoterId> {
        self.reports.iter().filter(|(_, report)| report.held.contains(group)).map(|(id, _)| *id).collect()
    }

    fn is_old_daemon_running(&self) -> bool {
        self.reports.values().any(|report| report.survey.is_old_daemon_running)
    }

    fn member_blockers(&self, target: Side) -> Vec<Blocker> {
        let mut blockers = Vec::new();
        for member in self.config.voters.values() {
            let name = &member.name;
            let Some(report) = self.reports.get(&member.id) else {
                let text = format!(
                    "{name} does not respond; check that its agent runs with the same keys, and that the firewalls \
                     allow TCP and UDP port {}",
                    self.config.port
                );
                let has_state = self.config.groups.values().any(Group::has_state);
                blockers.push(Blocker {
                    code: Code::MemberUnreachable,
                    text,
                    can_force: target == Side::OldDaemon && !has_state,
                });
                continue;
            };
            if !report.progress.is_finished() {
                let operation = report.progress.attempt.target.operation();
                blockers.push(Blocker::unless_forced(
                    Code::Unfinished,
                    format!("{name} has not finished the {operation}; wait for it"),
                ));
            }
            let is_stopped = member.role == Role::Node && !report.survey.is_old_daemon_running;
            if target == Side::Baton && is_stopped && self.is_old_daemon_running() {
                let text = format!("{} is not running on {name}, but Baton would use that node", self.old_daemon);
                blockers.push(Blocker::unless_forced(Code::OldDaemonStopped, text));
            }
            for blocker in &report.survey.blockers {
                blockers.push(Blocker { text: format!("{name}: {}", blocker.text), ..*blocker });
            }
        }
        blockers
    }

    fn owner_for_cutover(&self, group: &Group, order: &Order) -> Result<Option<VoterId>, Blocker> {
        let name = &group.id;
        let old = self.old_daemon;
        let holders = self.holders(name);
        if holders.is_empty() && !self.is_old_daemon_running() {
            return Ok(None);
        }
        if group.has_state() {
            return Err(Blocker::new(
                Code::StatefulGroup,
                format!(
                    "{name} has storage or a database, which cannot change daemons while it runs; stop {old} and its \
                 resources on all nodes first"
                ),
            ));
        }
        match holders[..] {
            [holder] => Ok(Some(holder)),
            [first, second, ..] => Err(Blocker::new(
                Code::TwoHolders,
                format!(
                    "both {} and {} have VIPs of {name}; check that {old} can communicate between them",
                    self.config.name_of(first),
                    self.config.name_of(second)
                ),
            )),
            [] if !group.vips.is_empty() => Err(Blocker::unless_forced(
                Code::OwnerUnknown,
                format!("no node has the VIPs of {name}; see the log of {old}"),
            )),
            [] => match order.owners.get(name) {
                Some(owner) => Ok(Some(*owner)),
                None => Err(Blocker::new(
                    Code::OwnerUnknown,
                    format!("{name} has no VIP that shows where it runs; add `--owner {name}=NODE`"),
                )),
            },
        }
    }

    fn owner_for_rollback(&self, group: &Group) -> Result<Option<VoterId>, Blocker> {
        let name = &group.id;
        let owner = self.owners.get(name).copied();
        if group.has_state() && owner.is_some() {
            return Err(Blocker::new(
                Code::StatefulGroup,
                format!(
                    "{name} has storage or a database, which cannot change daemons while it runs; run `baton group stop \
                 {name}` first"
                ),
            ));
        }
        Ok(owner)
    }
}
