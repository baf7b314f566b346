//! Finds the keepalived that runs on this machine.

use std::{
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::resolved::Resolved;
use crate::source::ImportError;
use baton_config::ClusterConfig;
use baton_host::process::Process;

const DEFAULT_FILE: &str = "/etc/keepalived/keepalived.conf";

/// How keepalived is started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    pub file: PathBuf,
    /// The name that `@name` lines refer to.
    config_id: String,
    /// The systemd service, if there is one.
    pub unit: Option<String>,
}

/// The settings of the distributions' packages.
impl Default for Installation {
    fn default() -> Self {
        let host = baton_host::name();
        let config_id = host.split('.').next().unwrap_or_default().to_owned();
        Self { file: DEFAULT_FILE.into(), config_id, unit: Some("keepalived.service".to_owned()) }
    }
}

impl Installation {
    pub fn read(&self) -> Result<Resolved, ImportError> {
        Resolved::read(&self.file, &self.config_id)
    }
}

/// A keepalived in this network namespace.
#[derive(Debug)]
pub struct Running {
    pub main: Process,
    pub installation: Installation,
    /// False if it only manages IPVS.
    pub runs_vrrp: bool,
}

impl Running {
    /// Examines all processes.
    pub fn all() -> Vec<Self> {
        let is_child = |process: &Process| process.parent().and_then(Process::open).is_ok_and(|it| is_keepalived(&it));
        let mains = Process::in_current_netns().filter(|process| is_keepalived(process) && !is_child(process));
        mains.filter_map(Self::of).collect()
    }

    /// Returns a keepalived whose file has one of the cluster's VIPs, and that VIP.
    pub fn with_vip_of(config: &ClusterConfig) -> Option<(Self, IpAddr)> {
        Self::all().into_iter().filter(|running| running.runs_vrrp).find_map(|running| {
            let vips = running.installation.read().ok()?.vips();
            Some((running, config.vip_addresses().find(|vip| vips.contains(vip))?))
        })
    }

    fn of(main: Process) -> Option<Self> {
        let proc = PathBuf::from(format!("/proc/{}", main.pid()));
        let line = fs::read_to_string(proc.join("cmdline")).ok()?;
        let options = Options::parse(line.split('\0').skip(1));
        let default = Installation::default();
        let directory = fs::read_link(proc.join("cwd")).unwrap_or_default();
        let installation = Installation {
            file: directory.join(options.file.map_or(&*default.file, Path::new)),
            config_id: options.config_id.map_or(default.config_id, str::to_owned),
            // A process that was started from a shell may be in the unit of SSH or cron.
            unit: main.service().filter(|unit| unit.contains("keepalived")),
        };
        Some(Self { main, installation, runs_vrrp: options.has_vrrp || !options.has_check })
    }

    /// Returns the processes that do the work, without the scripts that they run.
    pub fn children(&self) -> Vec<Process> {
        self.main.children().into_iter().flatten().flat_map(Process::open).collect()
    }
}

fn is_keepalived(process: &Process) -> bool {
    if !process.name().is_ok_and(|name| name.starts_with("keepalived")) {
        return false;
    }
    // A script or an exporter may have such a name too.
    let executable = fs::read_link(format!("/proc/{}/exe", process.pid())).unwrap_or_default();
    executable.ends_with("keepalived") || executable.ends_with("keepalived (deleted)")
}

/// The command-line options that matter here; see keepalived(8).
#[derive(Debug, Default, PartialEq, Eq)]
struct Options<'a> {
    file: Option<&'a str>,
    config_id: Option<&'a str>,
    has_check: bool,
    has_vrrp: bool,
}

impl<'a> Options<'a> {
    fn parse(mut words: impl Iterator<Item = &'a str>) -> Self {
        const WITH_VALUE: [char; 13] = ['f', 'i', 'S', 'p', 'r', 'c', 'b', 's', 'u', 'A', 'g', 'M', 't'];
        let mut options = Self::default();
        while let Some(word) = words.next() {
            let (name, attached) = if word.starts_with("--") {
                word.split_once('=').unwrap_or((word, ""))
            } else if let Some(letters) = word.strip_prefix('-') {
                let (flags, rest) = letters.split_at(letters.find(WITH_VALUE).unwrap_or(letters.len()));
                options.has_check |= flags.contains('C');
                options.has_vrrp |= flags.contains('P');
                rest.split_at(rest.len().min(1))
            } else {
                continue;
            };
            let mut value = || if attached.is_empty() { words.next() } else { Some(attached) };
            match name {
                "f" | "--use-file" => options.file = value(),
                "i" | "--config-id" => options.config_id = value(),
                "--check" => options.has_check = true,
                "--vrrp" => options.has_vrrp = true,
                _ => {}
            }
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_in_every_spelling() {
        let expected = Options { file: Some("/k.conf"), config_id: Some("a"), has_check: true, has_vrrp: false };
        for line in ["-nCf /k.conf -ia -p/Pf", "--check --use-file=/k.conf --dont-fork --config-id a"] {
            assert_eq!(Options::parse(line.split(' ')), expected, "{line}");
        }
    }
}
