//! Leak checks: the agents' resource usage must not grow with the number of faults, and nothing may
//! remain after they exit.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_netlink::{RequestSocket, link};

use crate::{baton::Baton, scene::Scene, topology::Machine, wait};

/// A route guard exits at its next check after the agent has stopped.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const MIB: u64 = 1 << 20;
/// The allowed growth over the initial maximum, for caches, the next Raft snapshot and pending
/// responses.
const MEMORY_MARGIN: u64 = 32 * MIB;
const FILES_MARGIN: usize = 32;
const THREADS_MARGIN: usize = 32;

/// The highest resource usage of any agent in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The resident heap and stacks in bytes. The pages of the program and of BPF maps have a fixed limit.
    pub memory: u64,
    /// The number of open files and sockets.
    pub files: usize,
    pub threads: usize,
    /// The number of pinned BPF maps, programs and links.
    pub pins: usize,
}

impl Footprint {
    /// Measures the current usage of all agents.
    pub fn measure(scene: &mut Scene) -> Result<Self> {
        let mut peak = Self::default();
        let machines: Vec<_> = scene.lab.voters().cloned().collect();
        for (voter, machine) in machines.iter().enumerate() {
            let agent = scene.system.process(voter).context("an agent is not running")?;
            peak = peak.max_with(Self::of(agent.pid(), machine, &Baton::bpffs(&scene.lab, machine))?);
        }
        Ok(peak)
    }

    /// Measures the agent of one machine.
    pub fn of(pid: u32, machine: &Machine, bpffs: &Path) -> Result<Self> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let status = fs::read_to_string(process.join("status"))?;
        let kibibytes = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next());
        Ok(Self {
            memory: kibibytes.context("the kernel does not report anonymous memory")?.parse::<u64>()? << 10,
            files: fs::read_dir(process.join("fd"))?.count(),
            threads: fs::read_dir(process.join("task"))?.count(),
            pins: count_pins(bpffs, tunnel_index(machine)?)?,
        })
    }

    /// Returns the field-wise maximum.
    #[must_use]
    pub fn max_with(self, other: Self) -> Self {
        Self {
            memory: self.memory.max(other.memory),
            files: self.files.max(other.files),
            threads: self.threads.max(other.threads),
            pins: self.pins.max(other.pins),
        }
    }

    /// Checks that the usage is within the margins of the baseline. Pins have no margin.
    pub fn check(&self, baseline: &Self) -> Result<()> {
        let within = self.memory <= baseline.memory + MEMORY_MARGIN
            && self.files <= baseline.files + FILES_MARGIN
            && self.threads <= baseline.threads + THREADS_MARGIN
            && self.pins <= baseline.pins;
        ensure!(within, "an agent leaks resources: initially {baseline:?}, now {self:?}");
        Ok(())
    }
}

/// Stops the agents, removes the lab, and checks that no process, file or mount remains.
pub fn check_teardown(mut scene: Scene) -> Result<()> {
    scene.system.stop().context("the agents did not stop cleanly")?;
    // The routing daemons belong to the lab, not to the agents.
    scene.lab.fabric = None;

    for machine in scene.lab.voters() {
        wait::until(EXIT_TIMEOUT, "all processes to exit", || Ok(machine.ns.processes()?.is_empty())).with_context(
            || format!("processes remain on {}: {:?}", machine.name, machine.ns.processes().unwrap_or_default()),
        )?;
    }
    let lab_dir = scene.lab.dir().path().to_owned();
    drop(scene);
    ensure!(!lab_dir.exists(), "{} was not removed", lab_dir.display());
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    ensure!(!mounts.contains(&*lab_dir.to_string_lossy()), "mounts remain below {}", lab_dir.display());
    Ok(())
}

/// Returns the interface of the forwarding tunnel, which an agent creates when it first needs it.
fn tunnel_index(machine: &Machine) -> Result<Option<u32>> {
    let links = machine.ns.run(|| link::list(&mut RequestSocket::open()?))??;
    Ok(links.iter().find(|link| link.name.starts_with("baton")).map(|link| link.index))
}

/// Counts all pins except the links of the tunnel. Those of an earlier tunnel are a leak.
fn count_pins(dir: &Path, tunnel: Option<u32>) -> Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            count += count_pins(&entry.path(), tunnel)?;
        } else if tunnel.is_none_or(|index| !entry.file_name().to_string_lossy().ends_with(&format!("_{index}"))) {
            count += 1;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_beyond_the_margin_fails_the_check() {
        let baseline = Footprint { memory: 40 * MIB, files: 50, threads: 12, pins: 30 };
        assert!(baseline.check(&baseline).is_ok());
        assert!(Footprint { memory: 60 * MIB, files: 60, ..baseline }.check(&baseline).is_ok());
        for leaking in [
            Footprint { memory: 80 * MIB, ..baseline },
            Footprint { files: 100, ..baseline },
            Footprint { threads: 50, ..baseline },
            Footprint { pins: 31, ..baseline },
        ] {
            assert!(leaking.check(&baseline).is_err(), "{leaking:?}");
        }
        assert_eq!(
            baseline.max_with(Footprint { files: 51, ..Footprint::default() }),
            Footprint { files: 51, ..baseline }
        );
    }
}
