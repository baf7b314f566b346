//! Tests watchdog fencing. A node's agent is paused while its database keeps running, and another
//! node must not start the group until the watchdog has reset the machine.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;

use super::{
    cluster::{self, Cluster},
    image::Image,
    kernel::Kernel,
};
use crate::{baton::Baton, scene::Scene, topology::Spec, wait};

const PROBE_NS: u64 = 20_000_000;
const SERVED_NS: u64 = 100_000_000;
/// The timeout for any operation in an emulated guest on a loaded host.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A process that keeps running while its agent is paused.
const RESOURCES: &str = r#"
[[group.resource]]
name = "database"
kind = "process"
command = ["/bin/sh", "-c", "while :; do sleep 1; done"]
"#;

/// Pauses the owner's agent, and checks that its machine is reset before another node serves.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    image.modules(&["softdog"]);
    let agents =
        Baton::new(cluster::profile()).with_group_settings("fence = [\"watchdog\"]\n").with_resources(RESOURCES);
    let spec = Spec { guests: true, ..Spec::standard("watchdog") };
    let mut scene = Scene::builder(spec)?.probe_every(PROBE_NS).start(Box::new(Cluster::new(agents, image)?))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    scene.system.guests().context("the nodes are not guests")?.guest(owner)?.shell("kill -STOP $(pidof baton)")?;
    let stopped = clock::now();
    let reset = wait::until(TIMEOUT, "the watchdog to reset the machine", || {
        Ok(!scene.system.process(owner).context("the node has no guest")?.is_running())
    });
    reset.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
    let reset = clock::now();
    ensure!(scene.probe.first_response_from_other(stopped, owner).is_none(), "another node served before the reset");
    let new_owner = scene.wait_for_other_owner(owner, SERVED_NS, TIMEOUT);
    let new_owner = new_owner.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
    println!(
        "  an agent is paused: its machine is reset after {} ms, and another node serves after {} ms",
        (reset - stopped) / 1_000_000,
        (clock::now() - stopped) / 1_000_000
    );
    // The machine boots with its watchdog disarmed and rejoins the cluster.
    scene.system.start(&scene.lab)?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == new_owner, "the owner changed");
    Ok(())
}
