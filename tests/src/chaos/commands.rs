//! The commands that change all members from one machine, for the chaos test and the soak test.

use std::{fs, time::Duration};

use anyhow::{Context as _, Result};

use super::inject::machine;
use crate::{
    baton::{Baton, GROUP, configuration_file},
    oracle::{
        operator::{Command, Ending, Operator, Reaction},
        preconditions::{self, Condition, Operation, Situation},
    },
    scene::Scene,
    topology::{Lab, Machine},
};

/// Toggles one setting with `baton config apply`. `choice` selects the step at which the first
/// command is killed, if any.
pub fn apply(
    scene: &mut Scene,
    operator: &mut Operator,
    situation: &Situation,
    host: &Machine,
    choice: usize,
) -> Result<Ending> {
    let file = toggled_configuration(&scene.lab, host)?;
    let command = Command {
        operation: Operation::Apply,
        host,
        arguments: &["config", "apply", "--yes", "--settle=500ms", &file],
    };
    // It prints up to five lines, and then one per member.
    operator.interrupt_and_resume(scene, situation, command, choice % (6 + situation.members.len()))
}

/// Runs `baton key rotate`. `choice` selects the step at which the first command is killed, if any.
pub fn rotate(
    scene: &mut Scene,
    operator: &mut Operator,
    situation: &Situation,
    host: &Machine,
    choice: usize,
) -> Result<Ending> {
    let command = Command { operation: Operation::Rotate, host, arguments: &["key", "rotate"] };
    // It prints three lines per member, and then the result.
    operator.interrupt_and_resume(scene, situation, command, choice % (3 * situation.members.len() + 2))
}

/// Kills the agent of a member that is not the owner, empties its data directory, and gives the
/// machine its ID back with `baton member replace`. The member must count as down within `bound`.
pub fn reinstall(
    scene: &mut Scene,
    operator: &mut Operator,
    owner: usize,
    member: usize,
    bound: Duration,
) -> Result<Ending> {
    let (host, victim) = (machine(&scene.lab, owner)?, machine(&scene.lab, member)?);
    let (operation, mut situation) = (Operation::Reinstall { member }, Situation::healthy(&scene.lab, owner));
    // The new machine keeps the old one's configuration, which must therefore be the current one.
    preconditions::wait_until_due(&scene.lab, &situation, operation, &host)?;
    scene.system.kill(member)?;
    for entry in fs::read_dir(Baton::data_dir(&scene.lab, &victim))? {
        let path = entry?.path();
        if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    }
    situation.members[member] = Condition::Down;
    situation.owner = Some(preconditions::wait_for_failover(scene, &situation, &host, bound)?);

    let arguments = &["member", "replace", &victim.name];
    let mut is_started = false;
    operator.run_watching(scene, &situation, Command { operation, host: &host, arguments }, |scene, output| {
        // The machine still has its key and configuration, so it needs no token. The new agent of a
        // pair exits once, and relies on its supervisor.
        if output.contains("baton cluster join") && (!is_started || situation.is_pair()) {
            scene.system.start(&scene.lab)?;
            is_started = true;
        }
        Ok(Reaction::Wait)
    })
}

/// Writes a copy of a machine's configuration in which one setting is toggled, and returns its path.
fn toggled_configuration(lab: &Lab, machine: &Machine) -> Result<String> {
    let (text, path) = (fs::read_to_string(configuration_file(lab, machine))?, lab.dir().path().join("toggled.toml"));
    let without = format!("name = \"{GROUP}\"\n");
    let with = format!("{without}migration_threshold = 4\n");
    fs::write(&path, if text.contains(&with) { text.replace(&with, &without) } else { text.replace(&without, &with) })?;
    path.to_str().map(str::to_owned).context("the lab's directory is not valid UTF-8")
}
