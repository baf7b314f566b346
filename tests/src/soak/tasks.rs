//! The operator's tasks during and after the faults of an episode.

use std::{fs, os::unix::fs::symlink, time::Duration};

use anyhow::{Context as _, Result};
use baton_host::clock;

use super::{Soak, Topology, schedule::Task};
use crate::{
    baton::{Baton, GROUP},
    chaos::commands,
    oracle::{
        operator::{Command, Ending},
        preconditions::{self, Condition, Operation, Situation},
    },
};

/// The longest outage during a command that does not race with a failover. A command needs no
/// fence, so this also applies to a pair.
const COMMAND_OUTAGE_MAX: Duration = Topology::Three.bound();

impl Soak {
    /// Performs a task on a healthy member. Unless it `races`, it waits until the failover is over.
    pub(super) fn perform(&mut self, task: Task, choice: usize, members: &[Condition], races: bool) -> Result<()> {
        let mut situation = Situation { members: members.to_vec(), owner: None };
        let is_suitable = |member: &usize| {
            members[*member] == Condition::Healthy && (task != Task::Standby || *member < self.scene.lab.nodes.len())
        };
        let hosts: Vec<usize> = (0..members.len()).filter(is_suitable).collect();
        let host = pick(&hosts, choice).context("no healthy member is left")?;
        if !races {
            let bound = self.topology.bound();
            situation.owner =
                Some(preconditions::wait_for_failover(&self.scene, &situation, &self.voters[host], bound)?);
        }
        let from = clock::now();
        // The host must not determine the other choices.
        let ending = self.issue(task, choice / hosts.len(), &situation, host)?;
        if ending == Ending::Succeeded {
            *self.summary.completed.entry(task).or_default() += 1;
        }
        if !races {
            let stall = Duration::from_nanos(self.scene.stall.worst(from, clock::now()));
            self.oracles.check_liveness(from, COMMAND_OUTAGE_MAX + stall)?;
        }
        Ok(())
    }

    fn issue(&mut self, task: Task, choice: usize, situation: &Situation, member: usize) -> Result<Ending> {
        let (scene, operator, host) = (&mut self.scene, &mut self.operator, &self.voters[member]);
        let reload = Command { operation: Operation::Reload { member }, host, arguments: &["restart"] };
        match task {
            Task::Reload => operator.run(scene, situation, reload),
            Task::Upgrade => {
                let link = Baton::binary_link(&scene.lab, host);
                fs::remove_file(&link)?;
                symlink(Baton::binary()?, &link)?;
                operator.run(scene, situation, reload)
            }
            Task::Move => {
                let target = move_target(situation, scene.lab.nodes.len(), choice).context("no node to move to")?;
                let arguments = &["move", "--no-drain", GROUP, &self.voters[target].name];
                operator.run(scene, situation, Command { operation: Operation::Move { target }, host, arguments })
            }
            Task::Standby => {
                let operation = Operation::Setting;
                let arguments = &["standby", "--no-wait", &host.name];
                let standby = operator.run(scene, situation, Command { operation, host, arguments })?;
                let arguments = &["online", &host.name];
                let online = operator.run(scene, situation, Command { operation, host, arguments })?;
                if standby == Ending::Succeeded && online == Ending::Succeeded {
                    return Ok(Ending::Succeeded);
                }
                self.maybe_standby.push(host.clone());
                Ok(Ending::Refused)
            }
            Task::Apply => commands::apply(scene, operator, situation, host, choice),
            Task::Rotate => commands::rotate(scene, operator, situation, host, choice),
            Task::Reinstall => {
                let owner = situation.owner.context("a reinstallation must not race with a failover")?;
                let others: Vec<usize> = (0..self.voters.len()).filter(|member| *member != owner).collect();
                let member = pick(&others, choice).context("the owner is the only member")?;
                commands::reinstall(scene, operator, owner, member, self.topology.bound())
            }
        }
    }

    /// Ends the standby mode that a command which timed out may have set after all.
    pub(super) fn end_standby_mode(&mut self, owner: usize) -> Result<()> {
        let situation = Situation::healthy(&self.scene.lab, owner);
        for host in std::mem::take(&mut self.maybe_standby) {
            let command = Command { operation: Operation::Setting, host: &host, arguments: &["online", &host.name] };
            self.operator.run(&mut self.scene, &situation, command)?;
        }
        Ok(())
    }
}

/// Selects a node other than the owner, and a healthy one if there is any.
fn move_target(situation: &Situation, nodes: usize, choice: usize) -> Option<usize> {
    let others = (0..nodes).filter(|node| Some(*node) != situation.owner);
    let (healthy, faulty): (Vec<usize>, Vec<usize>) =
        others.partition(|node| situation.members[*node] == Condition::Healthy);
    pick(&healthy, choice).or_else(|| pick(&faulty, choice))
}

fn pick(members: &[usize], choice: usize) -> Option<usize> {
    members.get(choice.checked_rem(members.len())?).copied()
}
