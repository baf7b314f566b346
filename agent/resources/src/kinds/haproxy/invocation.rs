//! The options that decide which configuration HAProxy loads. A systemd unit or an operator may
//! have started it with more than the configured file, and a check must load the same.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use baton_host::process::Process;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invocation {
    /// The files and directories of `-f`, in order.
    pub sources: Vec<PathBuf>,
    /// The base of relative paths.
    pub directory: Option<PathBuf>,
    /// The local peer name of `-L`.
    pub peer: Option<String>,
}

impl Invocation {
    /// Returns the options of a process, or else only the file.
    pub fn of(master: &Process, file: &Path) -> Self {
        Self::of_process(master, file).unwrap_or_else(|| Self::of_file(file))
    }

    pub fn of_file(file: &Path) -> Self {
        Self { sources: vec![file.to_owned()], ..Self::default() }
    }

    /// Returns `None` unless root has started the process with this file, possibly among others.
    pub fn of_process(master: &Process, file: &Path) -> Option<Self> {
        // The check runs as root, so no other user may choose its files or its environment.
        let status = fs::read_to_string(format!("/proc/{}/status", master.pid())).ok()?;
        if !status.lines().any(|line| line.starts_with("Uid:\t0\t")) {
            return None;
        }
        let line = fs::read_to_string(format!("/proc/{}/cmdline", master.pid())).ok()?;
        // The working directory already reflects `-C`.
        let directory = fs::read_link(format!("/proc/{}/cwd", master.pid())).ok().filter(|dir| dir.is_dir());
        let found = Self::parse(&line, directory);
        let file = file.canonicalize().ok()?;
        found.files().iter().any(|loaded| loaded.canonicalize().is_ok_and(|loaded| loaded == file)).then_some(found)
    }

    fn parse(line: &str, directory: Option<PathBuf>) -> Self {
        let mut words = line.split_terminator('\0');
        let base = directory.clone().unwrap_or_default();
        let mut found = Self { directory, ..Self::default() };
        while let Some(word) = words.next() {
            match word {
                "-f" => found.sources.extend(words.next().map(|path| base.join(path))),
                "--" => found.sources.extend(words.by_ref().map(|path| base.join(path))),
                "-L" => found.peer = words.next().map(str::to_owned),
                _ => {}
            }
        }
        found
    }

    /// Returns the configuration files. Of a directory, HAProxy loads the visible `*.cfg` files.
    pub fn files(&self) -> Vec<PathBuf> {
        let expand = |source: &PathBuf| {
            let Ok(entries) = fs::read_dir(source) else { return vec![source.clone()] };
            let is_loaded = |entry: &fs::DirEntry| {
                entry.file_name().to_str().is_some_and(|name| name.ends_with(".cfg") && !name.starts_with('.'))
            };
            let mut files: Vec<PathBuf> =
                entries.flatten().filter(is_loaded).map(|entry| entry.path()).filter(|path| path.is_file()).collect();
            files.sort();
            files
        };
        self.sources.iter().flat_map(expand).collect()
    }

    pub fn arguments(&self) -> Vec<&OsStr> {
        let directory = self.directory.iter().filter(|dir| dir.is_dir()).map(|dir| ("-C", dir.as_os_str()));
        let sources = self.sources.iter().map(|source| ("-f", source.as_os_str()));
        let peer = self.peer.iter().map(|peer| ("-L", OsStr::new(peer)));
        directory.chain(sources).chain(peer).flat_map(|(option, value)| [OsStr::new(option), value]).collect()
    }
}

/// Returns the variables that a configuration may refer to, without the master's internal state.
pub fn environment(master: &Process) -> Vec<(String, String)> {
    const INTERNAL: [&str; 5] =
        ["HAPROXY_MWORKER", "HAPROXY_PROCESSES", "HAPROXY_MASTER_CLI", "HAPROXY_STARTUP", "NOTIFY_SOCKET"];
    let block = fs::read(format!("/proc/{}/environ", master.pid())).unwrap_or_default();
    let block = String::from_utf8_lossy(&block);
    let variables = block.split('\0').filter(|variable| !INTERNAL.iter().any(|prefix| variable.starts_with(prefix)));
    variables
        .filter_map(|variable| variable.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_options_that_select_the_configuration_are_repeated() {
        let line = "haproxy -sf 7 -Ws -f /a.cfg -p /run/pid -f conf.d -L lb1 -- /b.cfg ".replace(' ', "\0");
        let found = Invocation::parse(&line, Some("/etc".into()));
        assert_eq!(found.arguments().join(OsStr::new(" ")), "-C /etc -f /a.cfg -f /etc/conf.d -f /b.cfg -L lb1");
    }
}
