//! Steps the wall clock under the gate in nftables, whose lease is counted on that clock. Only a guest has a wall
//! clock of its own.

use std::{path::Path, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};

use super::{
    cluster::{self, Cluster},
    image::Image,
    kernel::Kernel,
};
use crate::{baton::Baton, scene::Scene, topology::Spec};

const PROBE_NS: u64 = 20_000_000;
const SERVED_NS: u64 = 1_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(300);

/// Keeps the clock within a slice of the lease for ten seconds, so that only the slice's timeout can end it.
const HOLD_CLOCK: &str = "now=$(date +%s); kill -STOP $(pidof baton)
    for step in $(seq 50); do date -s @$now; sleep 0.2; done";

/// `kernel` must have no TCX, so that an `ingress` qdisc rules eBPF out.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    image.modules(&["crc32c_generic", "nf_tables", "nft_fib_ipv4", "nft_fib_ipv6", "nft_fib_inet"]).program("tc")?;
    let cluster = Cluster::new(Baton::new(cluster::profile()), image)?;
    let cluster = cluster.with_setup_script("/usr/bin/tc qdisc add dev front0 ingress");
    let builder = Scene::builder(Spec { guests: true, ..Spec::standard("wall-clock") })?;
    let mut scene = builder.probe_every(PROBE_NS).start(Box::new(cluster))?;
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    let Scene { system, lab, .. } = &mut scene;
    let status = system.guests().context("the nodes are not guests")?.command(lab, owner, &["status", "--verbose"])?;
    ensure!(status.contains("gate: nftables"), "{status}");

    for seconds in [3_600, -7_200] {
        shell(&mut scene, owner, &format!("date -s @$(($(date +%s) + {seconds}))"))?;
        thread::sleep(Duration::from_secs(3));
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "a step of {seconds} s has moved the group");
    }
    for script in ["kill -STOP $(pidof baton); date -s @$(($(date +%s) + 3600))", HOLD_CLOCK] {
        shell(&mut scene, owner, script)?;
        scene.wait_for_other_owner(owner, SERVED_NS, TIMEOUT)?;
        scene.check_safety()?;
        shell(&mut scene, owner, "kill -CONT $(pidof baton)")?;
        owner = scene.wait_until_steady(TIMEOUT)?;
    }
    Ok(())
}

fn shell(scene: &mut Scene, node: usize, script: &str) -> Result<()> {
    scene.system.guests().context("the nodes are not guests")?.guest(node)?.shell(script).map(drop)
}
