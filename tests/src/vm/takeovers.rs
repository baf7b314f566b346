//! Measures repeated failovers of a group with storage, and breaks their duration down by phase
//! using the new owners' flight records.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use baton_telemetry::record::{FailoverRecord, PhaseName};
use baton_types::ids::Nanos;
use clap::ValueEnum;

use super::{
    ceph_cluster::{CephCluster, Stack},
    cluster::last_failover,
    drbd::service::{Service, StorageLayout},
    image::Image,
    kernel::Kernel,
};
use crate::{spread::Spread, trial::Fault};

/// The storage that holds the group's data.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Storage {
    /// A DRBD disk with a filesystem and a service.
    Drbd,
    /// A Ceph image with a filesystem.
    Rbd,
}

/// The resources for the Ceph image and its filesystem.
const ON_CEPH: &str = r#"
[[group.resource]]
name = "disk"
kind = "rbd"
image = "store"
monitors = ["@M"]
user = "baton"

[[group.resource]]
name = "data"
kind = "filesystem"
device = "/dev/rbd/rbd/store"
mount = "/srv"
type = "ext4"
fsck = "never"
"#;

/// Runs `times` failovers and prints their durations.
pub fn run(kernel: &Kernel, guest: &Path, storage: Storage, fault: Fault, times: usize) -> Result<()> {
    ensure!(times > 0, "nothing to do: `--times 0`");
    let records = match storage {
        Storage::Drbd => {
            let mut service = Service::start(kernel, guest, StorageLayout::Disk)?;
            (0..times).map(|_| service.survive(fault)).collect::<Result<Vec<_>>>()?
        }
        Storage::Rbd => on_ceph(kernel, guest, fault, times)?,
    };
    print!("{}", summary(&records)?);
    Ok(())
}

fn on_ceph(kernel: &Kernel, guest: &Path, fault: Fault, times: usize) -> Result<Vec<FailoverRecord>> {
    let stack =
        Stack { name: "takeovers", resources: ON_CEPH, image: "store", setup: "", fill: "mkfs.ext4 -q /dev/rbd0" };
    let mut hosts = CephCluster::start(Image::new(kernel, guest)?, &stack)?;
    let mut records = Vec::new();
    for number in 1..=times {
        let owner = hosts.wait_until_steady()?;
        let text = hosts.guest(owner)?.shell(&format!("echo {number} >>/srv/file; sync; wc -l </srv/file"))?;
        ensure!(text.trim() == number.to_string(), "expected {number} lines, found {}", text.trim());
        fault.apply(&mut hosts.scene, owner)?;
        let new_owner = hosts.wait_for_other_owner(owner)?;
        let record = last_failover(&mut hosts.scene, owner, new_owner)?;
        println!("{}", record.render());
        records.push(record);
        fault.repair(&mut hosts.scene, owner)?;
    }
    Ok(records)
}

/// Formats the median and maximum of each phase that all records have.
fn summary(records: &[FailoverRecord]) -> Result<String> {
    let spread = |what: &str, took: Vec<Nanos>| {
        let spread = Spread::of(took).map(|s| format!("  {:>7.0} ms, at most {:>5.0}  {what}\n", s.median, s.worst));
        spread.unwrap_or_default()
    };
    let between = |from: PhaseName, to: PhaseName| {
        let took = records.iter().map(|record| {
            let (from, to) = (record.at(from), record.at(to));
            Some(to?.saturating_sub(from?))
        });
        took.collect::<Option<Vec<_>>>().context("a record is missing a phase")
    };
    let mut text = format!("{} owners failed; medians, under emulation\n", records.len());
    text += &spread(
        "from the last heartbeat until the owner was declared unreachable",
        between(PhaseName::LastBeat, PhaseName::FailureDetected)?,
    );
    text += &spread(
        "from then until the group ran on the other node",
        between(PhaseName::FailureDetected, PhaseName::Started)?,
    );
    text += &spread("of that, until the old owner was fenced", between(PhaseName::FenceAwaited, PhaseName::Fenced)?);
    let first = records.first().context("there are no records")?;
    for phase in &first.phases {
        let same = |record: &FailoverRecord| {
            let found = record.phases.iter().find(|p| p.phase == phase.phase && p.detail == phase.detail);
            found.map(|p| p.took_ns)
        };
        // Skip phases that some records lack. Node names differ, and a client's first packet can
        // arrive at any time.
        if let Some(took) = records.iter().map(same).collect::<Option<Vec<_>>>() {
            text += &spread(&format!("  {} {}", phase.phase.as_str(), phase.detail), took);
        }
    }
    Ok(text)
}
