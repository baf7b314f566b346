//! Packages on machines that had nothing of Baton's: installed, upgraded while the agent serves, removed, and purged.

use std::{env, path::PathBuf};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    booted::Booted,
    lock::Exclusive,
    managed::{Managed, Package, install, is_rpm},
    scene::Scene,
    topology::Spec,
};

use super::{
    LIMIT, MILLISECOND, SERVED,
    restart::{both_probed, unnoticed},
    usual,
};

/// `cargo xtask package --test` names these.
fn named(variable: &str) -> Result<PathBuf> {
    env::var_os(variable).map(PathBuf::from).with_context(|| format!("{variable} is not set"))
}

/// Whether a file or folder is there.
fn has(machine: &Booted, path: &str) -> bool {
    machine.root().join(path).exists()
}

#[test]
#[ignore = "it needs packages, and a clean root: `cargo xtask package --test`"]
fn a_package_is_installed_upgraded_removed_and_purged() -> Result<()> {
    let package = Package { file: named("BATON_PACKAGE")?, root: named("BATON_PACKAGE_ROOT")? };
    let next = named("BATON_NEXT_PACKAGE")?;
    let rpm = is_rpm(&next);
    let _one = Exclusive::take()?;
    let machines = Managed::new(usual()).installed_by(package);
    let mut scene = both_probed(Scene::new(Spec::usual("packages"), Box::new(machines), MILLISECOND)?)?;

    let version: &[&str] = if rpm { &["rpm", "--query", "baton"] } else { &["dpkg-query", "--show", "baton"] };
    for machine in scene.lab.nodes.clone() {
        let booted = Booted::of(&scene.lab, &machine)?;
        let before = booted.run(version)?;
        unnoticed(&mut scene, &machine, |_| install(&booted, &next).map(drop))?;
        ensure!(booted.run(version)? != before, "{before} is still installed");
        let program = booted.run(&["readlink", &format!("/proc/{}/exe", booted.property("baton", "MainPID")?)])?;
        ensure!(program.trim() == "/usr/bin/baton", "the agent is still the one of before: {program}");
    }

    let owner = scene.steady(LIMIT)?;
    let booted = Booted::of(&scene.lab, &scene.lab.nodes[owner])?;
    booted.run(if rpm { &["rpm", "--erase", "baton"] } else { &["dpkg", "--remove", "baton"] })?;
    scene.served_by_another(owner, SERVED, LIMIT)?;
    ensure!(!has(&booted, "usr/bin/baton") && !has(&booted, "sys/fs/bpf/baton"), "program or pins are left");
    ensure!(has(&booted, "var/lib/baton/incarnation") && has(&booted, "etc/baton/cluster.key"), "data is gone");
    if !rpm {
        let said = booted.run(&["dpkg", "--purge", "baton"])?;
        ensure!(!has(&booted, "var/lib/baton") && !has(&booted, "etc/baton"), "data is left");
        ensure!(said.contains("removed /etc/baton"), "it does not say what it removed:\n{said}");
    }
    // The lab stops its agents at the end.
    install(&booted, &next).map(drop)
}
