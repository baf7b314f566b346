//! Checks that an agent's use of its machine levels off.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use anyhow::{Context as _, Result, ensure};

use super::{balancers::Balancers, warnings};
use crate::chaos::leaks::Footprint;

/// The name of each quantity, and how much it may grow from the third quarter of an agent's life to the last.
/// Until then, each of the allocator's arenas is still reaching the peak that it keeps.
const QUANTITIES: [(&str, u64); 5] =
    [("KiB of memory", 1_536), ("threads", 2), ("descriptors", 4), ("pinned BPF objects", 0), ("KiB of data", 512)];
/// Fewer samples show only how an agent warms up.
const SAMPLES_MIN: usize = 80;

type Sample = [u64; QUANTITIES.len()];

/// The samples of each agent, by its member and its incarnation.
#[derive(Default)]
pub struct Growth(BTreeMap<(&'static str, u64), Vec<Sample>>);

impl Growth {
    pub fn measure(&mut self, balancers: &Balancers) -> Result<()> {
        for (member, machine) in balancers.machines.scene.lab.voters().enumerate() {
            let Ok(booted) = balancers.machine(member) else { continue };
            let is_agent = |pid: &u32| {
                fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(b"/usr/bin/baton\0agent\0"))
            };
            let pid = machine.ns.processes()?.into_iter().find(is_agent).context("a member has no agent")?;
            let Footprint { memory, files, threads, pins } =
                Footprint::of(pid, machine, &booted.root().join("sys/fs/bpf"))?;
            let data = size(&balancers.data_dir(member))?;
            let agent = (balancers.name(member), warnings::report(&booted.root())?.incarnation);
            self.0.entry(agent).or_default().push([
                memory >> 10,
                threads as u64,
                files as u64,
                pins as u64,
                data >> 10,
            ]);
        }
        Ok(())
    }

    /// Returns the largest number of agents that one member has had.
    pub fn agents_per_member(&self) -> usize {
        self.0.keys().map(|(member, _)| self.0.keys().filter(|(other, _)| other == member).count()).max().unwrap_or(0)
    }

    /// Checks the agents that have lived long enough, and describes them.
    pub fn check(&self) -> Result<String> {
        let (mut text, mut is_level) = (String::new(), true);
        for ((member, _), samples) in self.0.iter().filter(|(_, samples)| samples.len() >= SAMPLES_MIN) {
            for (quantity, (name, margin)) in QUANTITIES.into_iter().enumerate() {
                let medians = quarterly_medians(&Vec::from_iter(samples.iter().map(|sample| sample[quantity])));
                writeln!(text, "{member}: {medians:?} {name}")?;
                is_level &= medians[3] <= medians[2] + margin;
            }
        }
        ensure!(is_level, "an agent keeps growing:\n{text}");
        Ok(text)
    }
}

fn quarterly_medians(values: &[u64]) -> [u64; 4] {
    std::array::from_fn(|quarter| {
        let mut values = values[quarter * values.len() / 4..(quarter + 1) * values.len() / 4].to_vec();
        values.sort_unstable();
        values[values.len() / 2]
    })
}

/// Returns the size of a directory, without the file that fills its disk.
fn size(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)?.flatten().filter(|entry| entry.file_name() != "filler") {
        // A temporary file may be gone already.
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += if metadata.is_dir() { size(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_memory(memory: impl Fn(u64) -> u64) -> Growth {
        Growth([(("lb1", 1), (0..300).map(|step| [memory(step), 20, 60, 30, 100]).collect())].into())
    }

    #[test]
    fn warming_up_passes_and_a_steady_leak_does_not() {
        assert!(with_memory(|step| 20_000 + 100 * step.min(60)).check().is_ok());
        // This is 6 MiB in 150 operations.
        assert!(with_memory(|step| 20_000 + 40 * step).check().is_err());
    }
}
