//! Describes the hardware and the software of a measurement.

use std::{fs, path::Path, process::Command, thread};

use anyhow::{Context, Result};

use super::markdown::wrap;

/// The Debian packages that take part in the benchmarks.
const PACKAGES: [&str; 10] = [
    "haproxy",
    "keepalived",
    "pacemaker",
    "bird2",
    "frr",
    "postgresql-15",
    "patroni",
    "mariadb-server",
    "redis-server",
    "wrk",
];

/// Returns the text that names the CPUs, the kernel, and the versions of Baton and the [`PACKAGES`].
pub fn describe(agent: &Path) -> Result<String> {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    let model = model.map_or(std::env::consts::ARCH, |(_, name)| name.trim());
    let kind = if cpuinfo.contains(" hypervisor") { "virtual CPUs" } else { "CPUs" };
    let count = thread::available_parallelism()?;
    let release = fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let kernel = without_suffix(release.trim());

    let mut versions = vec![output(Command::new(agent).arg("--version")).context("cannot run `baton --version`")?];
    for package in PACKAGES {
        let version = output(Command::new("dpkg-query").args(["-W", "-f", "${source:Upstream-Version}", package]));
        versions.push(format!("{package} {}", version.as_deref().map_or("(unknown version)", without_suffix)));
    }
    let build = if cfg!(debug_assertions) { " The benchmark program was a development build." } else { "" };
    let text = format!("Measured on {count} {kind} ({model}) with Linux {kernel}, {}.{build}", versions.join(", "));
    Ok(wrap(&text, "\n"))
}

fn without_suffix(version: &str) -> &str {
    version.split_once(['-', '+']).map_or(version, |(number, _)| number)
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).lines().next()?.to_owned())
}
