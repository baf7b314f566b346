//! The configuration: one TOML file for all machines of a cluster, plus who this machine is (docs/reference/configuration.md).
//!
//! [`load`] reads it, and refuses it with *all* its mistakes at once, each with its line and what would be right.

mod alert;
mod aliases;
pub mod bytes;
mod cluster;
mod constraints;
mod diagnostic;
mod digest;
pub mod duration;
mod encoding;
mod exclusive;
mod fence;
mod fence_device;
mod foreign;
mod fronts;
mod groups;
mod haproxy;
pub mod key;
pub mod kinds;
mod model;
mod names;
mod notify;
mod own;
mod pair_fencing;
mod parameters;
mod raw;
mod reader;
mod resources;
mod routes;
mod scores;
mod sections;
mod standby_checks;
#[cfg(test)]
mod tests;
mod todo;
mod tracks;
mod two_nodes;
mod virtual_mac;
mod voters;

use std::{
    fs,
    io::Read as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use toml::de::DeTable;

pub use self::alert::{Alert, AlertKind, AlertTo};
pub use self::diagnostic::did_you_mean;
pub use self::{
    constraints::Capacity,
    diagnostic::{ConfigError, Mistake},
    fence_device::{FenceDevice, Secret},
    fronts::Fronts,
    groups::{GROUPS_MAX, VIPS_MAX},
    key::{ClusterKey, KeyError, OtherKeyRole},
    kinds::{Drbd, Kind, Script},
    model::{
        Config, DrainMode, Fence, Group, Haproxy, Hook, Link, Managed, OnConflict, OnFailed, OnFailure, Resource,
        Shared, This, Vip, Voter,
    },
    notify::{Arguments, GroupState, Notify},
    own::with_own,
    pair_fencing::PairFencing,
    resources::{ADDRESSES, HAPROXY},
    routes::{AddressScope, Route, RouteKind, Rule},
    sections::{Sections, differences, sections},
    tracks::Track,
};
use self::{diagnostic::Mistakes, raw::Raw};

/// Where the configuration is, unless the command line says otherwise.
pub const CONFIG_FILE: &str = "/etc/baton/baton.toml";
/// Where the control socket is, unless the configuration says otherwise.
pub const RUN_DIR: &str = "/run/baton";
/// No configuration is larger than this.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A configuration without mistakes, and what it is doubtful about.
#[derive(Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// The warnings with their places, if there are any; render it for people.
    pub warnings: Option<Box<ConfigError>>,
}

/// Reads and checks a file. `name` says which voter this machine is; otherwise the file or the host name does.
pub fn load(file: &Path, name: Option<&str>) -> Result<Loaded, Box<ConfigError>> {
    let text = read(file)?;
    check(file, &text, name)
}

/// Checks a text that is to stand in this file later, with the key that will stand beside it.
pub fn check_text(file: &Path, text: &str, name: Option<&str>, key: &ClusterKey) -> Result<Loaded, Box<ConfigError>> {
    check_with(file, text, name, Some(key))
}

/// Where the key of a configuration is; `None` if it does not say. Other mistakes do not matter.
pub fn key_file_of(file: &Path, text: &str) -> Option<PathBuf> {
    let (document, _errors) = DeTable::parse_recoverable(text);
    let raw = Raw::read(document.get_ref(), &mut Mistakes::new(text));
    raw.cluster.key_file.map(|key| cluster::beside(file, &key.value))
}

/// The control socket of the agent on this machine, by its configuration; other mistakes in the file do not matter.
///
/// A file that is not there means the default: the command line works without one.
pub fn socket_of(file: Option<&Path>) -> Result<PathBuf, Box<ConfigError>> {
    let text = match file {
        Some(file) => read(file)?,
        None => fs::read_to_string(CONFIG_FILE).unwrap_or_default(),
    };
    let (document, _errors) = DeTable::parse_recoverable(&text);
    let mut m = Mistakes::new(&text);
    let this = Raw::read(document.get_ref(), &mut m).this;
    let run_dir = this.run_dir.map_or_else(|| RUN_DIR.to_owned(), |d| d.value);
    Ok(socket_in(Path::new(&run_dir)))
}

/// The control socket in a run directory.
pub fn socket_in(run_dir: &Path) -> PathBuf {
    run_dir.join("control.sock")
}

/// The text of a file that may be a configuration.
pub fn read(file: &Path) -> Result<String, Box<ConfigError>> {
    let refuse = |message: String, help: &str| {
        let mut m = Mistakes::new("");
        m.error_nowhere(message, help);
        ConfigError::new(file, "", m.into_list())
    };
    let unreadable = |e: std::io::Error| {
        refuse(format!("cannot read the file: {e}"), "specify the configuration file with `--config FILE`")
    };
    // Without waiting for a writer, should it be a named pipe.
    let handle = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(file).map_err(unreadable)?;
    if !handle.metadata().map_err(unreadable)?.is_file() {
        return Err(refuse("not a regular file".into(), "specify the configuration file with `--config FILE`"));
    }
    let mut bytes = Vec::new();
    handle.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(refuse("the file is larger than 4 MiB".into(), "check that this is Baton's configuration file"));
    }
    encoding::text(file, bytes)
}

fn check(file: &Path, text: &str, name: Option<&str>) -> Result<Loaded, Box<ConfigError>> {
    check_with(file, text, name, None)
}

/// Checks a text. Mistakes of syntax, of schema and between keys are all reported together where they can be told apart. A given
/// `key` is taken instead of the one in its file.
fn check_with(
    file: &Path,
    text: &str,
    name: Option<&str>,
    key: Option<&ClusterKey>,
) -> Result<Loaded, Box<ConfigError>> {
    let mut m = Mistakes::new(text);
    let (document, errors) = DeTable::parse_recoverable(text);
    if let Some((program, help)) = foreign::program_of(text).filter(|_| !errors.is_empty()) {
        // Each of its lines would be a mistake.
        m.error_nowhere(format!("this looks like a configuration file for {program}, not for Baton"), help);
        return Err(ConfigError::new(file, text, m.into_list()));
    }
    for e in &errors {
        let span = e.span().unwrap_or(0..0);
        // The first error of a line says what is wrong; the next ones are its echo.
        if !m.blames_line_of(&span) {
            let help = if e.message().contains("duplicate key") {
                "set each key once; a section that repeats needs double brackets, such as [[group.resource]]"
            } else {
                "see https://toml.io for the syntax"
            };
            m.error(&span, format!("invalid TOML: {}", e.message()), help);
        }
    }
    let (broken_lines, before) = (m.lines(), m.count());
    let raw = Raw::read(document.get_ref(), &mut m);
    if !errors.is_empty() {
        // The parser guesses on: values of its own making have an empty span, and keys that are there may be lost to it.
        let missing = |t: &str| t.contains(" is missing `") || t.starts_with("missing ");
        m.retain_since(before, |mistake| {
            let real = mistake.span.as_ref().is_some_and(|s| !s.is_empty());
            real && !broken_lines.contains(&mistake.line) && !missing(&mistake.message)
        });
        return Err(ConfigError::new(file, text, m.into_list()));
    }
    let cluster = cluster::check_cluster(&raw.cluster, file, key, &mut m);
    let this = cluster::check_this(&raw.this, &mut m);
    let voters = voters::check_voters(&raw.voters, raw.cluster.two_nodes.as_ref(), &mut m);
    let me = voters::who_am_i(&raw.this, name, &voters, &mut m);
    let groups = groups::check_groups(&cluster.name, &raw.groups, &voters, &mut m);
    let fence_devices = fence_device::check(&raw.fence_devices, &voters, &mut m);
    let pair_fencing = pair_fencing::check(&raw.cluster, &groups, &mut m);
    two_nodes::check_devices(raw.cluster.two_nodes.as_ref(), &voters, &fence_devices, &mut m);
    if raw.cluster.two_nodes.as_ref().is_some_and(|two| two.value) {
        two_nodes::check_fences(&raw.groups, &groups, &mut m);
    }
    fence_device::check_groups(&raw.groups, &groups, &fence_devices, &voters, &mut m);
    todo::check(document.get_ref(), &mut m);
    let refused = m.any_error();
    let mistakes = m.into_list();
    let (false, Some(id), Some(key)) = (refused, me, cluster.key) else {
        return Err(ConfigError::new(file, text, mistakes));
    };
    let shared = Shared {
        name: cluster.name,
        timing: cluster.timing,
        port: cluster.port,
        voters,
        groups,
        two_nodes: cluster.two_nodes,
        pair_fencing,
        fence_devices,
    };
    let digest = match digest::digest(&shared) {
        Ok(digest) => digest,
        Err(e) => {
            let mut m = Mistakes::new(text);
            m.error_nowhere(format!("cannot compute the configuration digest: {e}"), "report this as a bug in Baton");
            return Err(ConfigError::new(file, text, m.into_list()));
        }
    };
    let this = This {
        id,
        name: shared.name_of(id),
        data_dir: this.data_dir,
        run_dir: this.run_dir,
        status_group: this.status_group,
        bpffs: this.bpffs,
        metrics: this.metrics,
        unenforced_lease: this.unenforced_lease,
        realtime: this.realtime,
        starts_at_once: this.starts_at_once,
        watchdog: this.watchdog,
        watchdog_timeout_ns: this.watchdog_timeout_ns,
        shutdown_drain_timeout_ns: this.shutdown_drain_timeout_ns,
        alerts: this.alerts,
    };
    let texts = mistakes.iter().map(|w| format!("{}: {}", w.message, w.help)).collect();
    let warnings = (!mistakes.is_empty()).then(|| ConfigError::new(file, text, mistakes));
    Ok(Loaded { config: Config { shared, this, key, digest, warnings: texts }, warnings })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("configuration", |bytes| {
    if let Err(mistakes) = check(Path::new("baton.toml"), &baton_parsers::text(bytes), Some("lb1")) {
        mistakes.to_string();
    }
    with_own(&baton_parsers::text(bytes), "lb1", &[]);
});
