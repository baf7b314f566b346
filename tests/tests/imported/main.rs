//! Tests configurations that `baton import keepalived` generates against keepalived itself.

mod differential;
mod ipvs;
mod pacemaker_cutover;

use std::{path::Path, process::Command};

use anyhow::{Result, ensure};
use baton_lab::{baton::Baton, topology::Lab};

/// Imports the files `NAME.conf` in `dir` for the members of a lab, and returns the configuration.
fn import(lab: &Lab, dir: &Path) -> Result<String> {
    let mut command = Command::new(Baton::binary()?);
    command.args(["import", "keepalived"]);
    for machine in lab.voters() {
        let name = &machine.name;
        if lab.is_node(machine) {
            command.arg(format!("{name}={}/{name}.conf", dir.display()));
        }
        let role = if lab.is_node(machine) { "--node" } else { "--arbiter" };
        command.args([role, &format!("{name}={}", machine.backplane[0])]);
    }
    let output = command.output()?;
    ensure!(output.status.success(), "the import failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
