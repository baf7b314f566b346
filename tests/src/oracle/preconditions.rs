//! When an operator's command must succeed (docs/internals/soak.md).
//!
//! [`Operation::unmet_precondition`] decides that from the manual and from the faults that the lab
//! has injected. The agents' reports only tell when the command is due: [`wait_until_due`] fails if
//! they do not reach that state in time.

use std::{thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_types::ids::{MILLISECOND, Nanos};
use serde_json::{Value, json};

use crate::{
    baton::Baton,
    scene::Scene,
    topology::{Lab, Machine},
    wait,
};

/// How long earlier moves, drains, reloads and installations may take to finish.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node must answer every probe to count as serving.
const SERVED_NS: Nanos = 100 * MILLISECOND;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the injected faults do to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It has no fault, or only short stalls or a slow disk.
    Healthy,
    /// Its heartbeats do not reach the other members.
    Down,
    /// Its heartbeats reach the other members, but it receives nothing.
    Deaf,
    /// The disk with its data directory completes no writes.
    DiskHangs,
}

/// What the lab knows about the cluster. Members are identified by their position in
/// [`Lab::voters`].
#[derive(Clone, Debug)]
pub struct Situation {
    pub members: Vec<Condition>,
    /// The node that serves the client, or `None` if the command does not wait for a failover.
    pub owner: Option<usize>,
}

impl Situation {
    /// Returns the situation of a cluster without faults.
    pub fn healthy(lab: &Lab, owner: usize) -> Self {
        Self { members: vec![Condition::Healthy; lab.voters().count()], owner: Some(owner) }
    }

    fn any(&self, condition: Condition) -> bool {
        self.members.contains(&condition)
    }

    /// Whether a member has a fault that makes it lose its groups.
    fn has_failed(&self, member: usize) -> bool {
        matches!(self.members[member], Condition::Down | Condition::Deaf)
    }

    pub fn is_pair(&self) -> bool {
        self.members.len() == 2
    }
}

/// The commands, grouped by their preconditions. All need a majority, or the surviving node of a
/// pair, which every schedule leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A command that only writes to the cluster state: `standby --no-wait`, `online`, `ban`,
    /// `unban`, `maintenance`, `cluster stop` and `cluster start`.
    Setting,
    /// `baton restart`, with the same or a new binary.
    Reload { member: usize },
    /// `baton move`.
    Move { target: usize },
    /// `baton config apply`.
    Apply,
    /// `baton key rotate`, or one of its manual steps.
    Rotate,
    /// `baton member add`, `remove` or `replace` with two names.
    ChangeMembers,
    /// `baton member replace` with one name.
    Reinstall { member: usize },
}

impl Operation {
    /// Returns why the cluster may refuse the command, or `None` if it must succeed.
    pub fn unmet_precondition(self, situation: &Situation) -> Option<&'static str> {
        use Condition::{Deaf, DiskHangs, Down, Healthy};
        let Some(owner) = situation.owner else { return Some("the failover is not over") };
        if situation.is_pair() && situation.any(DiskHangs) {
            return Some("a pair writes every change to both disks");
        }
        match self {
            Self::Reload { member } if situation.members[member] == DiskHangs => Some("the new agent could not start"),
            Self::Move { target } if situation.members[target] != Healthy => Some("the target is not eligible"),
            Self::Move { target } if target != owner && situation.members[owner] == DiskHangs => {
                Some("the owner cannot record the steps of a switchover")
            }
            // A member that is down catches up later.
            Self::Apply if situation.any(Deaf) || situation.any(DiskHangs) => {
                Some("every running member must validate and store the change")
            }
            Self::Rotate | Self::ChangeMembers if situation.members.iter().any(|member| *member != Healthy) => {
                Some("all members must be running and reachable, with a working disk")
            }
            Self::Reinstall { member } if situation.members[member] != Down => Some("the member is running"),
            Self::Setting
            | Self::Reload { .. }
            | Self::Move { .. }
            | Self::Apply
            | Self::Rotate
            | Self::ChangeMembers
            | Self::Reinstall { .. } => None,
        }
    }
}

/// Waits until a node without a failure serves the client, and `host` counts the members that are
/// down as down. In a pair, the survivor must also run alone. Returns the owner.
pub fn wait_for_failover(scene: &Scene, situation: &Situation, host: &Machine, bound: Duration) -> Result<usize> {
    let down = || scene.lab.voters().zip(&situation.members).filter(|(_, condition)| **condition == Condition::Down);
    let is_over = |status: &Value, owner: usize| {
        let counts_as_down = |machine: &Machine| {
            member(status, machine).is_some_and(|entry| entry["life"] != "alive" && entry["life"] != "wedged")
        };
        let awaits_fence = situation.is_pair() && down().next().is_some() && status["pair"]["alone"] != *host.name;
        let group = &status["groups"][0];
        // The failover also ends a drain on the failed node, and a move to it.
        let is_released =
            |machine: &Machine| group["draining_on"] != *machine.name && group["moving_to"] != *machine.name;
        group["owner"] == *scene.lab.nodes[owner].name
            && down().all(|(machine, _)| counts_as_down(machine) && is_released(machine))
            && !awaits_fence
    };
    let (from, mut last_status) = (clock::now(), Value::Null);
    loop {
        let owner = scene.probe.steady_owner(SERVED_NS).map(usize::from).filter(|node| !situation.has_failed(*node));
        if let Some(owner) = owner {
            last_status = Baton::status(&scene.lab, host)?.unwrap_or_default();
            if is_over(&last_status, owner) {
                return Ok(owner);
            }
        }
        let now = clock::now();
        let waited = Duration::from_nanos((now - from).saturating_sub(scene.stall.worst(from, now) + SERVED_NS));
        ensure!(
            waited <= bound,
            "the failover is not over after {bound:?}; {owner:?} serves, and {} reports {last_status}",
            host.name
        );
        thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until `host` reports the end of the earlier work that excludes the operation.
pub fn wait_until_due(lab: &Lab, situation: &Situation, operation: Operation, host: &Machine) -> Result<()> {
    let mut last_obstacle = None;
    let waited = wait::until(IDLE_TIMEOUT, "earlier operations to finish", || {
        last_obstacle = obstacle(lab, situation, operation, host)?;
        if last_obstacle.is_some() {
            thread::sleep(POLL_INTERVAL);
        }
        Ok(last_obstacle.is_none())
    });
    waited.with_context(|| format!("on {}, {}", host.name, last_obstacle.unwrap_or_default()))
}

fn obstacle(lab: &Lab, situation: &Situation, operation: Operation, host: &Machine) -> Result<Option<&'static str>> {
    let Some(status) = Baton::status(lab, host)? else { return Ok(Some("the agent does not respond")) };
    // The cluster state does not record the starts of a member without a vote.
    let has_rejoined = |entry: &Value| entry["incarnation"] == status["incarnation"] || entry["votes"] == false;
    if !member(&status, host).is_some_and(has_rejoined) {
        return Ok(Some("the agent has not rejoined the cluster"));
    }
    if operation == Operation::Setting {
        return Ok(None);
    }
    let group = &status["groups"][0];
    if !group["moving_to"].is_null() {
        return Ok(Some("the group is moving"));
    }
    let drains_elsewhere = |target: usize| group["draining_on"].as_str().is_some_and(|on| on != lab.nodes[target].name);
    if matches!(operation, Operation::Move { target } if drains_elsewhere(target)) {
        return Ok(Some("the previous move is draining on a third node"));
    }
    let revisions = Baton::request(lab, host, &json!({ "request": "revisions" }))?;
    let pending = revisions["record"]["pending"].as_array().context("the agent reports no revisions")?;
    let mut members = lab.voters().zip(&situation.members);
    if members.any(|(machine, condition)| *condition == Condition::Healthy && pending.contains(&json!(machine.id))) {
        return Ok(Some("a healthy member has not installed the last revision"));
    }
    Ok(None)
}

fn member<'a>(status: &'a Value, machine: &Machine) -> Option<&'a Value> {
    status["voters"].as_array()?.iter().find(|entry| entry["name"] == *machine.name)
}

#[cfg(test)]
mod tests {
    use super::{Condition::*, Operation::*, *};

    const RELOAD: Operation = Reload { member: 0 };

    fn required(members: &[Condition], owner: Option<usize>) -> Vec<Operation> {
        let situation = Situation { members: members.to_vec(), owner };
        let all = [Setting, RELOAD, Move { target: 1 }, Apply, Rotate];
        all.into_iter().filter(|operation| operation.unmet_precondition(&situation).is_none()).collect()
    }

    #[test]
    fn a_fault_excuses_only_the_commands_that_need_the_faulty_member() {
        assert_eq!(required(&[Healthy; 3], Some(0)), [Setting, RELOAD, Move { target: 1 }, Apply, Rotate]);
        assert_eq!(required(&[Healthy, Healthy, Down], Some(0)), [Setting, RELOAD, Move { target: 1 }, Apply]);
        assert_eq!(required(&[Healthy, Healthy, Deaf], Some(0)), [Setting, RELOAD, Move { target: 1 }]);
        assert_eq!(required(&[Healthy, Down], Some(0)), [Setting, RELOAD, Apply]);
        assert_eq!(required(&[Healthy, DiskHangs], Some(0)), []);
        assert_eq!(required(&[Down, Healthy, Healthy], None), []);
    }
}
