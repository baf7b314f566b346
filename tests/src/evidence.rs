//! Saves what is needed to explain a violation, before the lab and its maps are removed.

use std::{
    env,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_types::ids::Nanos;

use crate::{baton::Baton, gates, scene::Scene};

/// Saves the evidence of a scene, and prints where it is.
pub fn keep(scene: &mut Scene) {
    let dir = parent_dir().join(scene.lab.dir().path().file_name().unwrap_or_default());
    match save(scene, &dir) {
        Ok(()) => eprintln!("baton-lab: the logs and gate records of all members are in {}", dir.display()),
        Err(error) => eprintln!("baton-lab: cannot save the evidence in {}: {error:#}", dir.display()),
    }
}

/// Returns `test-logs` in cargo's target directory, or a temporary directory outside a build.
fn parent_dir() -> PathBuf {
    match Baton::profile_dir().as_deref().and_then(Path::parent) {
        Some(target) => target.join("test-logs"),
        None => env::temp_dir().join("baton-test-logs"),
    }
}

/// Writes the gates' records, the lab's own observations and all logs to `dir`.
pub fn save(scene: &mut Scene, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    for machine in scene.lab.voters() {
        // A member without readable maps must not cost the records of the others.
        let records = gates::describe(&scene.lab, machine).unwrap_or_else(|error| format!("{error:#}\n"));
        fs::write(dir.join(format!("gate-{}.txt", machine.name)), records)?;
    }
    fs::write(dir.join("observers.txt"), observations(scene)?)?;
    for entry in fs::read_dir(scene.lab.dir().path())? {
        let entry = entry?;
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            fs::copy(&path, dir.join(entry.file_name())).with_context(|| format!("cannot copy {}", path.display()))?;
        }
    }
    // Agents in guests and under systemd have no log file in the lab's directory.
    Ok(fs::write(dir.join("members.txt"), scene.system.logs())?)
}

fn observations(scene: &Scene) -> Result<String> {
    // The records use the boot clock, and the logs use the wall clock.
    let unix_time = std::time::UNIX_EPOCH.elapsed()?;
    let mut text = format!("boot clock {} ns is Unix time {unix_time:?}\n", clock::now());
    for (holder, machine) in scene.lab.nodes.iter().enumerate() {
        writeln!(text, "holder {holder} is {}", machine.name)?;
    }
    for &vip in scene.wire.vips() {
        for tenure in scene.wire.tenures(vip, scene.began(), Nanos::MAX) {
            writeln!(text, "answered for {vip}: {tenure:?}")?;
        }
    }
    for stall in scene.stall.within(scene.began(), Nanos::MAX) {
        writeln!(text, "a CPU stalled: {stall:?}")?;
    }
    Ok(text)
}
