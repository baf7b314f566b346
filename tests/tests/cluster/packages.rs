//! Tests the packages on clean machines: installation, upgrade while serving, removal and purge.

use std::{env, path::PathBuf};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    booted::Booted,
    lock::Exclusive,
    managed::{Managed, Package, install, is_rpm},
    scene::Scene,
    stall::repeat_if_stalled,
    topology::Spec,
};

use super::{STEADY_WINDOW, TIMEOUT, default_agents, restart::assert_hitless_restart};

/// Reads a path that `cargo xtask package --test` provides.
fn path_from_env(variable: &str) -> Result<PathBuf> {
    env::var_os(variable).map(PathBuf::from).with_context(|| format!("{variable} is not set"))
}

fn exists(machine: &Booted, path: &str) -> bool {
    machine.root().join(path).exists()
}

// Support: platforms, real: Debian 11, 12 and 13
// Tested: Installation, upgrade and removal of the .deb and the .rpm in a running cluster.
#[test]
#[ignore = "needs packages and a clean root; run `cargo xtask package --test`"]
fn a_package_is_installed_upgraded_removed_and_purged() -> Result<()> {
    repeat_if_stalled(|| {
        let package = Package { file: path_from_env("BATON_PACKAGE")?, root: path_from_env("BATON_PACKAGE_ROOT")? };
        let next = path_from_env("BATON_NEXT_PACKAGE")?;
        let rpm = is_rpm(&next);
        let _lock = Exclusive::take()?;
        let machines = Managed::new(default_agents()).installed_by(package);
        let mut scene = Scene::builder(Spec::standard("packages"))?.dual_stack().start(Box::new(machines))?;

        let version: &[&str] = if rpm { &["rpm", "--query", "baton"] } else { &["dpkg-query", "--show", "baton"] };
        for machine in scene.lab.nodes.clone() {
            let booted = Booted::of(&scene.lab, &machine)?;
            let before = booted.run(version)?;
            assert_hitless_restart(&mut scene, &machine, |_| install(&booted, &next).map(drop))?;
            ensure!(booted.run(version)? != before, "{before} is still installed");
            let program = booted.run(&["readlink", &format!("/proc/{}/exe", booted.property("baton", "MainPID")?)])?;
            ensure!(program.trim() == "/usr/bin/baton", "the old binary is still running: {program}");
        }

        let owner = scene.wait_until_steady(TIMEOUT)?;
        let booted = Booted::of(&scene.lab, &scene.lab.nodes[owner])?;
        // The removal deletes the maps in which the lab looks for two owners at the end. Only the maps,
        // whose names are in uppercase, get a second link, so that the programs are detached as usual.
        let keep_maps = "cd /sys/fs/bpf; cp -rl baton kept; find kept -type f -name '*[[:lower:]]*' -delete";
        booted.run(&["sh", "-ec", keep_maps])?;
        booted.run(if rpm { &["rpm", "--erase", "baton"] } else { &["dpkg", "--remove", "baton"] })?;
        scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
        ensure!(
            !exists(&booted, "usr/bin/baton") && !exists(&booted, "sys/fs/bpf/baton"),
            "the binary or the BPF pins were not removed"
        );
        ensure!(
            exists(&booted, "var/lib/baton/incarnation") && exists(&booted, "etc/baton/cluster.key"),
            "the data was removed"
        );
        if !rpm {
            let output = booted.run(&["dpkg", "--purge", "baton"])?;
            ensure!(!exists(&booted, "var/lib/baton") && !exists(&booted, "etc/baton"), "the data was not purged");
            ensure!(output.contains("removed /etc/baton"), "the purge does not report what it removed:\n{output}");
        }
        booted.run(&["mv", "/sys/fs/bpf/kept", "/sys/fs/bpf/baton"])?;
        scene.check_safety()?;
        // The teardown would take these maps for a gate, and expect it to block the VIP.
        booted.run(&["rm", "-r", "/sys/fs/bpf/baton"])?;
        // Install again, because the lab stops its agents during teardown.
        install(&booted, &next).map(drop)
    })
}
