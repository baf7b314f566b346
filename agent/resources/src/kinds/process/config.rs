//! `kind = "process"`: a foreground process that Baton supervises directly.

use std::{collections::BTreeMap, path::PathBuf};

use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    Probe, did_you_mean,
    kind::{
        Diagnostics, KindConfig, Located, Properties, Table,
        values::{self, absolute, account, kill_after, memory},
    },
};
use baton_host::url::split_host_port;
use baton_types::ids::Nanos;

/// The upper bound of the kernel's `pid_max`.
const PIDS_MAX: i64 = 4 << 20;
/// The signals that can be configured for stopping or reloading.
const SIGNALS: [(&str, i32); 8] = [
    ("SIGTERM", libc::SIGTERM),
    ("SIGINT", libc::SIGINT),
    ("SIGQUIT", libc::SIGQUIT),
    ("SIGHUP", libc::SIGHUP),
    ("SIGUSR1", libc::SIGUSR1),
    ("SIGUSR2", libc::SIGUSR2),
    ("SIGWINCH", libc::SIGWINCH),
    ("SIGKILL", libc::SIGKILL),
];

/// The configuration keys of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Process {
    /// The absolute path of the executable, followed by its arguments. Never empty.
    pub command: Vec<String>,
    /// Environment variables in addition to those that Baton sets.
    pub environment: BTreeMap<String, String>,
    /// The user to run as. Defaults to root.
    pub user: Option<String>,
    /// The group to run as. Defaults to the user's primary group.
    pub group: Option<String>,
    /// The working directory.
    pub directory: PathBuf,
    /// The signal that requests a stop.
    pub stop_signal: i32,
    /// The signal that requests a reload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reload_signal: Option<i32>,
    /// How long the process may take to exit before it is killed, in nanoseconds. Defaults to most
    /// of `stop_timeout`.
    pub kill_after_ns: Option<Nanos>,
    pub ready: Option<Ready>,
    /// The file for the output. Defaults to a file in the run directory.
    pub log: Option<PathBuf>,
    /// The memory limit of the process and its children, in bytes.
    pub memory: Option<u64>,
    /// The maximum number of processes and threads.
    pub pids: Option<u32>,
}

/// The condition under which a process is ready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Ready {
    /// The process accepts connections at "host:port".
    Tcp(String),
    /// A command exits with 0.
    Command(Vec<String>),
    /// The process sends `READY=1` (sd_notify(3)).
    Notify,
}

impl KindConfig for Process {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let command = values::command(t, "command", "/usr/sbin/service", m);
        let environment = values::environment(t, m);
        let user = account(t, "user", "postgres", m);
        let group_at = t.any("group").map(|v| v.span.clone());
        let group = account(t, "group", "postgres", m);
        if let (Some(at), None) = (group_at, &user) {
            m.error(&at, "`group` requires `user`", "add `user = \"…\"`, or remove `group`");
        }
        let directory = t
            .string(m, "directory")
            .map_or_else(|| PathBuf::from("/"), |d| absolute(&d, "directory", "/var/lib/service", m));
        let stop_signal = t.string(m, "stop_signal").map_or(libc::SIGTERM, |s| signal(&s, "stop_signal", m));
        let reload_signal = t.string(m, "reload_signal").map(|s| signal(&s, "reload_signal", m));
        let kill_after_ns = kill_after(t, m);
        let ready = ready(t, m);
        let log = t.string(m, "log").map(|l| absolute(&l, "log", "/var/log/service.log", m));
        let memory = memory(t, m);
        let pids = t.integer(m, "pids", 1, PIDS_MAX).and_then(|n| u32::try_from(n.value).ok());
        Some(Self {
            command: command?,
            environment,
            user,
            group,
            directory,
            stop_signal,
            reload_signal,
            kill_after_ns,
            ready,
            log,
            memory,
            pids,
        })
    }

    fn properties(&self) -> Properties {
        Properties::service(None)
    }

    fn is_target_of(&self, probe: &Probe) -> bool {
        let executable = self.command.first().and_then(|path| path.rsplit('/').next());
        let listens_on = |address: &str| {
            let (Some((host, port)), Some(Ready::Tcp(ready))) = (split_host_port(address), &self.ready) else {
                return false;
            };
            let is_local = host == "localhost" || host == "[::1]" || host.starts_with("127.");
            is_local && split_host_port(ready).is_some_and(|(_, own)| own == port)
        };
        match probe {
            Probe::Tcp(address) => listens_on(address),
            Probe::Http(http) => listens_on(&http.address),
            Probe::Process(name) => executable.is_some_and(|executable| executable.starts_with(name)),
            Probe::Command(argv) => {
                let tool = argv.first().and_then(|path| path.rsplit('/').next());
                matches!(tool, Some("pidof" | "pgrep")) && argv.last().is_some_and(|name| executable == Some(name))
            }
            Probe::Ping(_) | Probe::Link(_) | Probe::File(_) | Probe::Writable(_) | Probe::Bgp { .. } => false,
        }
    }
}

impl Kind for Process {
    fn build(&self, info: &ResourceInfo, context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Process::new(info, self.clone(), context.notifier))
    }

    fn requirements(&self) -> Vec<Requirement> {
        let mut needs = Requirement::command(&self.command, None);
        if let Some(Ready::Command(argv)) = &self.ready {
            needs.extend(Requirement::command(argv, None));
        }
        if self.user.is_some() || self.group.is_some() {
            needs
                .push(Requirement::Account(self.user.clone().unwrap_or_else(|| "root".to_owned()), self.group.clone()));
        }
        let directories =
            [self.directory.as_path()].into_iter().chain(self.log.as_deref().and_then(|log| log.parent()));
        // An earlier resource may create a directory below /run.
        needs.extend(
            directories.filter(|path| !path.starts_with("/run")).map(|path| Requirement::Directory(path.into())),
        );
        needs
    }
}

fn signal(given: &Located<String>, key: &str, m: &mut Diagnostics<'_>) -> i32 {
    SIGNALS.iter().find(|(name, _)| *name == given.value).map_or_else(
        || {
            let names = || SIGNALS.iter().map(|(name, _)| *name);
            let hint = did_you_mean(&given.value, names());
            let known = names().collect::<Vec<_>>().join(", ");
            m.error(
                &given.span,
                format!("invalid value \"{}\" for `{key}`{hint}", given.value),
                format!("use one of {known}"),
            );
            libc::SIGTERM
        },
        |(_, number)| *number,
    )
}

/// Reads `ready = { tcp = "127.0.0.1:5432" }`, `{ command = [...] }` or `{ notify = true }`.
fn ready(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Ready> {
    let span = t.any("ready")?.span;
    let mut t = t.table(m, "ready")?;
    let tcp = t.any("tcp").is_some();
    let command = t.any("command").is_some();
    let notify = t.any("notify").is_some();
    let help =
        "use one of `{ tcp = \"127.0.0.1:5432\" }`, `{ command = [\"/usr/bin/pg_isready\"] }`, `{ notify = true }`";
    let found = match (tcp, command, notify) {
        (true, false, false) => t.string(m, "tcp").and_then(|a| values::host_port(&a, "tcp", m)).map(Ready::Tcp),
        (false, true, false) => values::command(&mut t, "command", "/usr/bin/pg_isready", m).map(Ready::Command),
        (false, false, true) => t.boolean(m, "notify").and_then(|n| n.value.then_some(Ready::Notify)),
        (false, false, false) => {
            m.error(&span, "`ready` has no readiness condition", help);
            None
        }
        _ => {
            m.error(&span, "`ready` has more than one readiness condition", help);
            None
        }
    };
    t.finish(m);
    found
}
