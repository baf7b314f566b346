//! Resources under the shipped unit: the drop-in for them is asked for where it is missing, and is enough where it is there.

use std::{fs::File, process::Command, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    booted::Booted,
    lock::Exclusive,
    managed::{Managed, RESOURCES, RESOURCES_FILE},
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

use super::{LIMIT, MILLISECOND, SERVED, restart::unnoticed, usual};

/// A filesystem, a process of another user that works on it, and a unit of systemd that needs it.
const STACK: &str = r#"
[[group.resource]]
name = "data"
kind = "filesystem"
device = "/dev/data"
mount = "/srv/data"
type = "ext4"
create = true
[[group.resource]]
name = "worker"
kind = "process"
command = ["/bin/sh", "-c", "trap 'sleep 4; exit 0' TERM; while :; do sleep 0.1; done"]
user = "daemon"
directory = "/srv/data"
[[group.resource]]
name = "shop"
kind = "systemd"
unit = "shop.service"
"#;
/// It starts only where the filesystem is seen outside of the agent.
const SHOP: &str =
    "[Service]\nType=exec\nExecStartPre=/usr/bin/test -d /srv/data/lost+found\nExecStart=/bin/sleep infinity\n";
/// systemd gives the agent less time to stop than `worker` takes.
const HASTE: &str = "[Service]\nTimeoutStopSec=2s\n";

/// A disk for each node. The kernel lets go of them when nobody has them open any more.
struct Disks {
    _held: Vec<File>,
    _images: tempfile::TempDir,
    /// What puts them in place as /dev/data.
    additions: String,
}

impl Disks {
    fn new(nodes: &[&str]) -> Result<Self> {
        let images = tempfile::tempdir()?;
        let (mut held, mut additions) = (Vec::new(), String::new());
        for node in nodes {
            let image = images.path().join(node);
            File::create(&image)?.set_len(64 << 20)?;
            run(Command::new("mkfs.ext4").arg("-q").arg(&image))?;
            let device = run(Command::new("losetup").args(["--find", "--show"]).arg(&image))?;
            held.push(File::open(device.trim())?);
            run(Command::new("losetup").args(["--detach", device.trim()]))?;
            additions += &format!("! grep -qx {node} etc/hostname || cp -a {} dev/data\n", device.trim());
        }
        Ok(Self { _held: held, _images: images, additions })
    }
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// What tells one run of the stack from the next.
fn runs(booted: &Booted) -> Result<(String, String)> {
    let record = booted.run(&["cat", "/run/baton/web@worker.json"])?;
    Ok((record, booted.property("shop", "InvocationID")?))
}

#[test]
fn a_stack_runs_under_the_unit_with_its_drop_in() -> Result<()> {
    let _one = Exclusive::take()?;
    let disks = Disks::new(&["lb1", "lb2"])?;
    let agents = usual().placed_by("fence = [\"local\"]\n").with_resources(STACK);
    let agents = Managed::new(agents)
        .with_additions(&disks.additions)
        .with_file("/etc/systemd/system/shop.service", SHOP)
        .with_file("/etc/systemd/system/baton.service.d/haste.conf", HASTE);
    let mut scene = Scene::new(Spec::usual("unit-stack"), Box::new(agents), MILLISECOND)?;
    let nodes: Vec<(Machine, Booted)> =
        scene.lab.nodes.iter().map(|m| Ok((m.clone(), Booted::of(&scene.lab, m)?))).collect::<Result<_>>()?;

    // In the unit's sandbox nobody would see the mount: no node is ready, and says what is missing.
    wait::until(LIMIT, "the nodes to ask for the drop-in", || {
        thread::sleep(Duration::from_millis(100));
        Ok(nodes.iter().all(|(_, booted)| booted.journal("baton").contains("baton.service.d/resources.conf")))
    })
    .with_context(|| scene.system.logs())?;
    for (_, booted) in &nodes {
        booted.write(RESOURCES_FILE, 0o644, RESOURCES)?;
        booted.run(&["systemctl", "daemon-reload"])?;
        booted.run(&["systemctl", "restart", "baton"])?;
    }
    // One of them has tried.
    wait::until(LIMIT, "the failures to be forgotten", || {
        Ok(Baton::command(&scene.lab, &nodes[0].0, &["group", "cleanup", GROUP]).is_ok())
    })?;
    let owner = scene.steady(LIMIT)?;
    let (machine, booted) = &nodes[owner];
    ensure!(booted.run(&["findmnt", "--noheadings", "--output=FSTYPE", "/srv/data"])?.trim() == "ext4");
    let before = runs(booted)?;

    // Whatever replaces the agent leaves the stack alone.
    unnoticed(&mut scene, machine, |_| booted.run(&["systemctl", "reload", "baton"]).map(drop))?;
    unnoticed(&mut scene, machine, |_| booted.run(&["baton", "restart", "--exit"]).map(drop))?;
    ensure!(runs(booted)? == before, "something was started again:\n{}", booted.journal("baton"));

    // A stop waits for the stack, longer than systemd would by itself, and does without the bus.
    booted.run(&["systemctl", "stop", "dbus.socket", "dbus.service"])?;
    booted.run(&["systemctl", "stop", "baton"])?;
    ensure!(booted.property("baton", "Result")? == "success", "{}", booted.journal("baton"));
    ensure!(booted.property("shop", "ActiveState")? == "inactive");
    ensure!(booted.run(&["findmnt", "/srv/data"]).is_err(), "the filesystem is mounted still");
    scene.served_by_another(owner, SERVED, LIMIT)?;
    ensure!(nodes[1 - owner].1.property("shop", "ActiveState")? == "active");

    booted.run(&["systemctl", "start", "dbus.socket", "baton"])?;
    ensure!(scene.steady(LIMIT)? == 1 - owner);
    Baton::move_group(&scene.lab, machine, &[GROUP, &machine.name])?;
    wait::until(
        LIMIT,
        "the stack to be back",
        || Ok(scene.probe.steady_owner(SERVED).map(usize::from) == Some(owner)),
    )?;
    Ok(())
}
