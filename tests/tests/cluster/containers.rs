//! The shipped example of many containers, with a few of them and without its fence: they spread over the hosts, follow a standby and a death, outlive a
//! restart of the agent, and never run twice. Both hosts have one folder of containers, so that each writes one log.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::Baton,
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};

use super::{LIMIT, MILLISECOND, usual};

const EXAMPLE: &str = include_str!("../../../config/lxc-hosts.toml");
const MAKE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/containers");
/// So many of each kind.
const OF_EACH: usize = 2;

/// The example's groups with fewer names, and the names.
fn few() -> Result<(String, Vec<String>)> {
    let (_, groups) = EXAMPLE.split_once("\n[[group]]").context("the example has groups")?;
    let mut kept = Vec::new();
    let mut text = String::new();
    for group in groups.split("\n[[group]]") {
        let (list, rest) = group.split_once("names = [").and_then(|(_, r)| r.split_once(']')).context("names")?;
        let names: Vec<&str> = list.split(',').map(str::trim).filter(|n| !n.is_empty()).take(OF_EACH).collect();
        kept.extend(names.iter().map(|name| name.trim_matches('"').to_owned()));
        // Fences have tests of their own; here the other host starts them by itself.
        let rest = rest.replace("\nfence = [\"manual\"]", "");
        let rest = rest.replace("kind = \"lxc\"", "kind = \"lxc\"\npath = \"{lab}/lxc\"");
        text.push_str(&format!("\n[[group]]\nnames = [{}]{rest}", names.join(", ")));
    }
    Ok((text, kept))
}

struct Hosts {
    scene: Scene,
    folder: PathBuf,
    names: Vec<String>,
}

impl Hosts {
    fn new() -> Result<Self> {
        let (groups, names) = few()?;
        let lab = Lab::new(Spec::usual("containers"))?;
        let folder = lab.home().path().join("lxc");
        let made = Command::new(MAKE).arg(&folder).args(&names).status()?;
        ensure!(made.success(), "the containers cannot be made; `cargo xtask setup` installs busybox");
        let scene = Scene::around(lab, Box::new(usual().with_groups(&groups)), MILLISECOND)?;
        Ok(Self { scene, folder, names })
    }

    /// The number of a container's first process, if it runs on a host.
    fn init(&self, host: usize, name: &str) -> Result<Option<u32>> {
        let mut info = self.scene.lab.nodes[host].ns.command("lxc-info");
        let said = info.arg("-P").arg(&self.folder).args(["-n", name, "-p", "-H"]).output()?;
        Ok(String::from_utf8_lossy(&said.stdout).trim().parse().ok())
    }

    /// The containers that run on a host.
    fn on(&self, host: usize) -> Result<Vec<(&str, u32)>> {
        let all = self.names.iter().map(|name| Ok(self.init(host, name)?.map(|pid| (name.as_str(), pid))));
        all.filter_map(Result::transpose).collect()
    }

    /// The lab's own group counts as well.
    fn are_spread(&self) -> Result<bool> {
        Ok(self.on(0)?.len().abs_diff(self.on(1)?.len()) <= 2)
    }

    /// What a container has written, without the lines before: "start", "halt".
    fn log(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.folder.join(name).join("rootfs/tmp/log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Every container runs on a host, and all that are asked for run on this one.
    fn run(&self, all_on: Option<usize>) -> Result<()> {
        wait::until(LIMIT, "the containers to run", || {
            let on = [self.on(0)?.len(), self.on(1)?.len()];
            let there = all_on.is_none_or(|host| on[host] == self.names.len());
            Ok(there && on[0] + on[1] == self.names.len())
        })
    }

    fn command(&self, host: usize, arguments: &[&str]) -> Result<String> {
        Baton::command(&self.scene.lab, &self.scene.lab.nodes[host], arguments)
    }
}

#[test]
fn the_example_of_many_containers_works() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut hosts = Hosts::new()?;
    hosts.run(None)?;
    if !hosts.are_spread()? {
        // One host may have looked at all its containers long before the other. Now both have.
        hosts.command(0, &["cluster", "stop"])?;
        for name in &hosts.names {
            fs::write(hosts.folder.join(name).join("rootfs/tmp/log"), "")?;
        }
        hosts.command(0, &["cluster", "start"])?;
        hosts.run(None)?;
    }
    ensure!(hosts.are_spread()?, "they do not spread: {} and {}", hosts.on(0)?.len(), hosts.on(1)?.len());

    // A death is mended in place.
    let (name, pid) = *hosts.on(0)?.first().context("a container on the first host")?;
    let name = name.to_owned();
    ensure!(Command::new("kill").args(["-9", &pid.to_string()]).status()?.success());
    wait::until(LIMIT, "it to run again", || Ok(hosts.init(0, &name)?.is_some_and(|now| now != pid)))?;

    // The next agent adopts what runs.
    let before: Vec<(String, u32)> = hosts.on(0)?.into_iter().map(|(name, pid)| (name.to_owned(), pid)).collect();
    hosts.command(0, &["restart", "--within", "60s"])?;
    hosts.run(None)?;
    let after: Vec<(String, u32)> = hosts.on(0)?.into_iter().map(|(name, pid)| (name.to_owned(), pid)).collect();
    ensure!(before == after, "a restart of the agent touched its containers: {before:?}, {after:?}");

    // Standby: each shuts down here before it starts there.
    let node = hosts.scene.lab.nodes[0].name.clone();
    hosts.command(1, &["standby", &node])?;
    hosts.run(Some(1))?;
    for name in &hosts.names {
        wait::until(LIMIT, "its log", || Ok(hosts.log(name).last().is_some_and(|line| line == "start")))?;
        let log = hosts.log(name);
        let killed = usize::from(before.iter().any(|(n, _)| n == name) && log.first() == log.get(1));
        let twice = log[killed..].windows(2).any(|pair| pair[0] == pair[1]);
        baton_lab::ensure_safe!(!twice, "{name} ran twice at once: {log:?}");
    }
    hosts.command(1, &["online", &node])?;

    // The host's power fails.
    hosts.scene.system.kill(1)?;
    for (_, pid) in hosts.on(1)? {
        ensure!(Command::new("kill").args(["-9", &pid.to_string()]).status()?.success());
    }
    hosts.run(Some(0))
}
