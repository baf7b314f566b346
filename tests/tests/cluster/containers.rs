//! Runs the shipped LXC example with fewer containers and without its fence.
//!
//! The containers spread over the hosts, move after a standby and a node failure, survive a reload,
//! and never run twice. Both hosts share one container directory, so each container has one log.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};
use baton_lab::{baton::Baton, lock::Exclusive, scene::Scene, topology::Spec, wait};

use super::{TIMEOUT, default_agents};

const EXAMPLE: &str = include_str!("../../../config/lxc-hosts.toml");
const FIXTURE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/containers");
const CONTAINERS_PER_KIND: usize = 2;

/// Returns the example's groups with fewer names, and those names.
fn reduced_example() -> Result<(String, Vec<String>)> {
    let (_, groups) = EXAMPLE.split_once("\n[[group]]").context("the example has no groups")?;
    let mut kept = Vec::new();
    let mut text = String::new();
    for group in groups.split("\n[[group]]") {
        let (list, rest) = group.split_once("names = [").and_then(|(_, r)| r.split_once(']')).context("names")?;
        let names: Vec<&str> =
            list.split(',').map(str::trim).filter(|n| !n.is_empty()).take(CONTAINERS_PER_KIND).collect();
        kept.extend(names.iter().map(|name| name.trim_matches('"').to_owned()));
        // Fences have their own tests. Here, the other host starts the containers without waiting.
        let rest = rest.replace("\nfence = [\"manual\"]", "");
        let rest = rest.replace("kind = \"lxc\"", "kind = \"lxc\"\npath = \"{lab}/lxc\"");
        text.push_str(&format!("\n[[group]]\nnames = [{}]{rest}", names.join(", ")));
    }
    Ok((text, kept))
}

struct Hosts {
    scene: Scene,
    dir: PathBuf,
    names: Vec<String>,
}

impl Hosts {
    fn new() -> Result<Self> {
        let (groups, names) = reduced_example()?;
        let builder = Scene::builder(Spec::standard("containers"))?;
        let dir = builder.lab.dir().path().join("lxc");
        let made = Command::new(FIXTURE_SCRIPT).arg(&dir).args(&names).status()?;
        ensure!(made.success(), "cannot create the containers; `cargo xtask setup --vm` installs busybox");
        let scene = builder.start(Box::new(default_agents().with_groups(&groups)))?;
        Ok(Self { scene, dir, names })
    }

    /// Returns the PID of a container's init process, if it runs on `host`.
    fn init_pid(&self, host: usize, name: &str) -> Result<Option<u32>> {
        let mut info = self.scene.lab.nodes[host].ns.command("lxc-info");
        let output = info.arg("-P").arg(&self.dir).args(["-n", name, "-p", "-H"]).output()?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().parse().ok())
    }

    /// Returns the containers that run on a host, with their PIDs.
    fn running_on(&self, host: usize) -> Result<Vec<(&str, u32)>> {
        let all = self.names.iter().map(|name| Ok(self.init_pid(host, name)?.map(|pid| (name.as_str(), pid))));
        all.filter_map(Result::transpose).collect()
    }

    /// The tolerance allows for the lab's own group, which also counts toward the load.
    fn are_spread(&self) -> Result<bool> {
        Ok(self.running_on(0)?.len().abs_diff(self.running_on(1)?.len()) <= 2)
    }

    /// Returns the lines that a container has logged: "start" or "halt".
    fn log(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.dir.join(name).join("rootfs/tmp/log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Waits until all containers run, on the host `all_on` if it is given.
    fn wait_until_running(&self, all_on: Option<usize>) -> Result<()> {
        wait::until(TIMEOUT, "the containers to run", || {
            let on = [self.running_on(0)?.len(), self.running_on(1)?.len()];
            let there = all_on.is_none_or(|host| on[host] == self.names.len());
            Ok(there && on[0] + on[1] == self.names.len())
        })
    }

    fn command(&self, host: usize, arguments: &[&str]) -> Result<String> {
        Baton::command(&self.scene.lab, &self.scene.lab.nodes[host], arguments)
    }
}

#[test]
fn container_example_survives_crash_reload_standby_and_node_failure() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut hosts = Hosts::new()?;
    hosts.wait_until_running(None)?;
    if !hosts.are_spread()? {
        // One host may have probed its containers long before the other. Start again now that both
        // have.
        hosts.command(0, &["cluster", "stop"])?;
        for name in &hosts.names {
            fs::write(hosts.dir.join(name).join("rootfs/tmp/log"), "")?;
        }
        hosts.command(0, &["cluster", "start"])?;
        hosts.wait_until_running(None)?;
    }
    ensure!(
        hosts.are_spread()?,
        "the containers are not spread evenly: {} and {}",
        hosts.running_on(0)?.len(),
        hosts.running_on(1)?.len()
    );

    // A crashed container is restarted in place.
    let (name, pid) = *hosts.running_on(0)?.first().context("the first host runs no container")?;
    let name = name.to_owned();
    ensure!(Command::new("kill").args(["-9", &pid.to_string()]).status()?.success());
    wait::until(TIMEOUT, "the container to restart", || Ok(hosts.init_pid(0, &name)?.is_some_and(|now| now != pid)))?;

    // After a reload, the new agent adopts the running containers.
    let before: Vec<(String, u32)> =
        hosts.running_on(0)?.into_iter().map(|(name, pid)| (name.to_owned(), pid)).collect();
    hosts.command(0, &["restart", "--within", "60s"])?;
    hosts.wait_until_running(None)?;
    let after: Vec<(String, u32)> =
        hosts.running_on(0)?.into_iter().map(|(name, pid)| (name.to_owned(), pid)).collect();
    ensure!(before == after, "the reload restarted containers: {before:?}, {after:?}");

    // In a standby, each container stops on the old host before it starts on the new one.
    let node = hosts.scene.lab.nodes[0].name.clone();
    hosts.command(1, &["standby", &node])?;
    hosts.wait_until_running(Some(1))?;
    for name in &hosts.names {
        wait::until(TIMEOUT, "the container to log its start", || {
            Ok(hosts.log(name).last().is_some_and(|line| line == "start"))
        })?;
        let log = hosts.log(name);
        let killed = usize::from(before.iter().any(|(n, _)| n == name) && log.first() == log.get(1));
        let twice = log[killed..].windows(2).any(|pair| pair[0] == pair[1]);
        baton_lab::ensure_safe!(!twice, "{name} ran on both hosts at the same time: {log:?}");
    }
    hosts.command(1, &["online", &node])?;

    // Simulate a power failure of the host.
    hosts.scene.system.kill(1)?;
    for (_, pid) in hosts.running_on(1)? {
        ensure!(Command::new("kill").args(["-9", &pid.to_string()]).status()?.success());
    }
    hosts.wait_until_running(Some(0))
}
