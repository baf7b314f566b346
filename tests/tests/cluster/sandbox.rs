//! Tests resources under the shipped systemd unit. They see the whole machine, and at shutdown they
//! stop before their dependencies.

use std::{fs::File, process::Command};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    booted::Booted,
    lock::Exclusive,
    managed::Managed,
    scene::Scene,
    stall::repeat_if_stalled,
    topology::{Machine, Spec},
    wait,
};

use super::{STEADY_WINDOW, TIMEOUT, default_agents, restart::assert_hitless_restart};

/// A filesystem, a process of another user that works in it, and a systemd unit that needs it.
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
/// This unit starts only if the mount is visible outside the agent's unit.
const SHOP: &str =
    "[Service]\nType=exec\nExecStartPre=/usr/bin/test -d /srv/data/lost+found\nExecStart=/bin/sleep infinity\n";
/// Gives the agent less time to stop than `worker` takes.
const SHORT_STOP_TIMEOUT: &str = "[Service]\nTimeoutStopSec=2s\n";

/// One loop device per node. The kernel detaches a device when its last descriptor is closed.
struct Disks {
    _held: Vec<File>,
    _images: tempfile::TempDir,
    /// The shell commands that install each node's device as /dev/data.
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

/// Returns values that change whenever `worker` or `shop` is restarted.
fn instance_ids(booted: &Booted) -> Result<(String, String)> {
    let record = booted.run(&["cat", "/run/baton/web@worker.json"])?;
    Ok((record, booted.property("shop", "InvocationID")?))
}

#[test]
fn a_stack_runs_under_the_shipped_unit() -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let disks = Disks::new(&["lb1", "lb2"])?;
        let agents = default_agents().with_group_settings("fence = [\"local\"]\n").with_resources(STACK);
        let agents = Managed::new(agents)
            .with_additions(&disks.additions)
            .with_file("/etc/systemd/system/shop.service", SHOP)
            .with_file("/etc/systemd/system/baton.service.d/haste.conf", SHORT_STOP_TIMEOUT);
        let mut scene = Scene::new(Spec::standard("unit-stack"), Box::new(agents))?;
        let nodes: Vec<(Machine, Booted)> =
            scene.lab.nodes.iter().map(|m| Ok((m.clone(), Booted::of(&scene.lab, m)?))).collect::<Result<_>>()?;

        let owner = scene.wait_until_steady(TIMEOUT)?;
        let (machine, booted) = &nodes[owner];
        ensure!(booted.run(&["findmnt", "--noheadings", "--output=FSTYPE", "/srv/data"])?.trim() == "ext4");
        let before = instance_ids(booted)?;

        // Neither kind of reload restarts the resources.
        assert_hitless_restart(&mut scene, machine, |_| booted.run(&["systemctl", "reload", "baton"]).map(drop))?;
        assert_hitless_restart(&mut scene, machine, |_| booted.run(&["baton", "restart", "--exit"]).map(drop))?;
        ensure!(instance_ids(booted)? == before, "something was started again:\n{}", booted.journal("baton"));

        // A stop waits for the resources beyond systemd's timeout, and works without D-Bus.
        booted.run(&["systemctl", "stop", "dbus.socket", "dbus.service"])?;
        booted.run(&["systemctl", "stop", "baton"])?;
        ensure!(booted.property("baton", "Result")? == "success", "{}", booted.journal("baton"));
        ensure!(booted.property("shop", "ActiveState")? == "inactive");
        ensure!(booted.run(&["findmnt", "/srv/data"]).is_err(), "the filesystem is still mounted");
        scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT)?;
        ensure!(nodes[1 - owner].1.property("shop", "ActiveState")? == "active");

        booted.run(&["systemctl", "start", "dbus.socket", "baton"])?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == 1 - owner);
        Baton::move_group(&scene.lab, machine, GROUP, &machine.name, &[])?;
        wait::until(TIMEOUT, "the stack to be back", || {
            Ok(scene.probe.steady_owner(STEADY_WINDOW).map(usize::from) == Some(owner))
        })?;
        Ok(())
    })
}

/// A script that depends on a daemon outside the group and stops a unit itself, followed by two
/// units that depend on the script.
const LAYERS: &str = r#"
[[group.resource]]
name = "export"
kind = "script"
command = ["/bin/sh", "/etc/export.sh"]
[[group.resource]]
name = "db"
kind = "systemd"
unit = "layer@db.service"
[[group.resource]]
name = "app"
kind = "systemd"
unit = "layer@app.service"
"#;
const EXPORT: &str = "case $1 in\nstart) systemctl start layer@helper; touch /tmp/exported;;\nmonitor) [ -e /tmp/exported ] || exit 7;;\n\
    stop) systemctl stop layer@helper; [ ! -e /tmp/exported ] || echo export >>/var/log/order; rm -f /tmp/exported;;\nesac\n";
const LAYER: &str = "[Service]\nExecStart=/bin/sleep infinity\nExecStop=/bin/sh -c '[ %i != app ] || sleep 1; echo %i >>/var/log/order'\n";
/// A target that runs the first half of a reboot, after which the machine can still be inspected.
const DOWN: &str = "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n";

#[test]
fn at_shutdown_the_groups_stop_first_and_in_order() -> Result<()> {
    let _lock = Exclusive::take()?;
    let agents = Managed::new(default_agents().with_resources(LAYERS))
        .with_file("/etc/export.sh", EXPORT)
        .with_file("/etc/systemd/system/layer@.service", LAYER)
        .with_file("/etc/systemd/system/down.target", DOWN)
        .with_enabled("layer@daemon");
    let mut scene = Scene::new(Spec::standard("unit-shutdown"), Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let booted = Booted::of(&scene.lab, &scene.lab.nodes[owner])?;
    booted.run(&["test", "-e", "/tmp/exported"]).context("the script has a private /tmp")?;
    booted.run(&["systemctl", "start", "--job-mode=replace-irreversibly", "down.target"])?;
    let order = booted.run(&["cat", "/var/log/order"])?;
    ensure!(order == "app\ndb\nhelper\nexport\ndaemon\n", "{order}\n{}", booted.journal("baton"));
    scene.wait_for_other_owner(owner, STEADY_WINDOW, TIMEOUT).map(drop)
}
