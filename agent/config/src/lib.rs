//! The configuration: one TOML file that all members share, and the identity of this member. See
//! docs/reference/configuration.md.
//!
//! [`load`] reads the file. An invalid file is rejected with all its errors at once, each with its
//! line and a suggested fix.

#![forbid(unsafe_code)]

mod cluster;
mod digest;
mod group;
pub mod key;
pub mod kind;
mod local_file;
mod model;
mod parse;
#[cfg(test)]
mod tests;

use std::{
    fs,
    io::Read as _,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use toml::de::DeTable;

pub use self::{
    cluster::{
        DEFAULT_PORT, LEASE_RANGE,
        alert::{Alert, AlertKind, AlertReceiver, WebhookFormat},
        bgp::{BgpSettings, RoutingDaemon},
        fence_device::{FenceDevice, Secret},
        local_section::with_local_section,
        mail::{Mail, MailEncryption, MailLogin, Mailbox},
        pair_fencing::PairFencing,
        voters::LINKS_MAX,
    },
    digest::sections::{Sections, differences, sections},
    group::{
        GROUPS_MAX, VIPS_MAX,
        announce::{Announce, Provider},
        constraints::Capacity,
        grace::{CONNECTION_GRACE_MAX, DEFAULT_CONNECTION_GRACE},
        health_check::{Check, Http, Probe, Scope as CheckScope, Tls},
        notify::{Arguments, GroupState, Notify},
        required_interfaces::RequiredInterfaces,
        resources::{ADDRESSES, HAPROXY},
        routes::{AddressScope, Route, RouteKind, Rule},
        tracks::Track,
    },
    key::{ClusterKey, KeyError, OtherKeyRole},
    kind::{KindParser, ResourceKind},
    local_file::{local_file_of, read_with_local},
    model::{
        ClusterConfig, Config, DrainMode, FailurePolicy, Fence, Group, Haproxy, HaproxyFailurePolicy, Hook, Link,
        LocalConfig, ManagedBy, OldDaemon, OnConflict, Resource, SecretText, Vip, Voter,
    },
    parse::{
        bytes,
        diagnostic::{ConfigDiagnostic, ConfigError, did_you_mean},
        duration,
    },
};
use self::{
    cluster::{accepted_risks, fence_device, pair_fencing, two_nodes, voters},
    parse::{
        diagnostic::{Diagnostics, Topic},
        encoding, foreign_formats, placeholders,
        raw::RawConfig,
    },
};
pub use cluster::two_nodes::SPLIT_BRAIN_RISK;
pub use parse::pasted;

/// The default path of the configuration file.
pub const CONFIG_FILE: &str = "/etc/baton/baton.toml";
/// The default `run_dir`, which contains the control socket.
pub const RUN_DIR: &str = "/run/baton";
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A valid configuration and its warnings.
#[derive(Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// The warnings with their locations, ready to be rendered.
    pub warnings: Option<Box<ConfigError>>,
}

/// Reads and validates a file. `name` selects the member that this machine is, and defaults to
/// `[this] name` or the host name.
///
/// `kinds` lists the resource kinds, and is normally `baton_resources::parsers()`.
pub fn load(file: &Path, name: Option<&str>, kinds: &[KindParser]) -> Result<LoadedConfig, Box<ConfigError>> {
    let text = read_with_local(file)?;
    validate(file, &text, name, None, kinds)
}

/// Like [`load`], with `text` in place of the contents of the file and of its local file.
pub fn load_text(
    file: &Path,
    text: &str,
    name: Option<&str>,
    kinds: &[KindParser],
) -> Result<LoadedConfig, Box<ConfigError>> {
    validate(file, text, name, None, kinds)
}

/// Like [`load`], for a file that is meant to replace `installed`. If it has no `[this]` section of
/// its own, it gets the local file of `installed`.
pub fn load_candidate(
    file: &Path,
    installed: &Path,
    name: Option<&str>,
    kinds: &[KindParser],
) -> Result<LoadedConfig, Box<ConfigError>> {
    let mut text = read_with_local(file)?;
    if !DeTable::parse_recoverable(&text).0.get_ref().contains_key("this") {
        text.extend(read(&local_file_of(installed)).map(|local| format!("\n{local}")));
    }
    validate(file, &text, name, None, kinds)
}

/// Validates a text that will later be written to `file`, using `key` in place of the key file.
pub fn check_text(
    file: &Path,
    text: &str,
    name: Option<&str>,
    key: &ClusterKey,
    kinds: &[KindParser],
) -> Result<LoadedConfig, Box<ConfigError>> {
    validate(file, text, name, Some(key), kinds)
}

/// Returns the path of the key file, or `None` if the text does not set one. Other errors are
/// ignored.
pub fn key_file_of(file: &Path, text: &str) -> Option<PathBuf> {
    let (document, _errors) = DeTable::parse_recoverable(text);
    let raw = RawConfig::read(document.get_ref(), &[], &mut Diagnostics::new(text));
    raw.cluster.key_file.map(|key| cluster::resolve_relative_to(file, &key.value))
}

/// Returns the path of the local agent's control socket. Errors in the file's contents are ignored.
///
/// If `file` is `None` and the default file does not exist, this returns the default path, so the
/// CLI works without a configuration.
pub fn socket_of(file: Option<&Path>) -> Result<PathBuf, Box<ConfigError>> {
    let text = match file {
        Some(file) => read(file)?,
        None => fs::read_to_string(CONFIG_FILE).unwrap_or_default(),
    };
    let text = fs::read_to_string(local_file_of(file.unwrap_or(Path::new(CONFIG_FILE)))).unwrap_or(text);
    let (document, _errors) = DeTable::parse_recoverable(&text);
    let mut m = Diagnostics::new(&text);
    let this = RawConfig::read(document.get_ref(), &[], &mut m).this;
    let run_dir = this.run_dir.map_or_else(|| RUN_DIR.to_owned(), |d| d.value);
    Ok(socket_in(Path::new(&run_dir)))
}

/// Returns the path of the control socket in a run directory.
pub fn socket_in(run_dir: &Path) -> PathBuf {
    run_dir.join("control.sock")
}

/// Reads the text of a configuration file, and checks its type, size and encoding.
pub fn read(file: &Path) -> Result<String, Box<ConfigError>> {
    let refuse = |message: String, help: &str| {
        let mut m = Diagnostics::new("");
        m.error_without_span(message, help);
        ConfigError::new(file, "", m.into_list())
    };
    let unreadable = |e: std::io::Error| {
        refuse(format!("cannot read the file: {e}"), "specify the configuration file with `--config FILE`")
    };
    // O_NONBLOCK keeps the call from waiting for a writer if the path is a FIFO.
    let handle = fs::File::options().read(true).custom_flags(libc::O_NONBLOCK).open(file).map_err(unreadable)?;
    if !handle.metadata().map_err(unreadable)?.is_file() {
        return Err(refuse("not a regular file".into(), "specify the configuration file with `--config FILE`"));
    }
    let mut bytes = Vec::new();
    handle.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(refuse("the file is larger than 4 MiB".into(), "check that this is Baton's configuration file"));
    }
    encoding::decode_utf8(file, bytes)
}

/// Validates a text. Syntax, schema and cross-key errors are reported together as far as they can
/// be distinguished. If `key` is given, the key file is not read.
fn validate(
    file: &Path,
    text: &str,
    name: Option<&str>,
    key: Option<&ClusterKey>,
    kinds: &[KindParser],
) -> Result<LoadedConfig, Box<ConfigError>> {
    let mut m = Diagnostics::new(text);
    let (document, errors) = DeTable::parse_recoverable(text);
    if let Some((program, help)) = foreign_formats::detect(text)
        && !errors.is_empty()
    {
        // Otherwise, every line would be reported as an error.
        m.error_without_span(format!("this looks like a configuration file for {program}, not for Baton"), help);
        return Err(ConfigError::new(file, text, m.into_list()));
    }
    for e in &errors {
        let span = e.span().unwrap_or(0..0);
        // Only the first error on a line is meaningful. The others follow from it.
        if !m.has_entry_on_line_of(&span) {
            let help = if e.message().contains("duplicate key") {
                "set each key once; a section that repeats needs double brackets, such as [[group.resource]]"
            } else {
                "see https://toml.io for the syntax"
            };
            m.error(&span, format!("invalid TOML: {}", e.message()), help);
        }
    }
    let (broken_lines, before) = (m.lines(), m.count());
    let raw = RawConfig::read(document.get_ref(), kinds, &mut m);
    if !errors.is_empty() {
        // The parser recovers by guessing: the values that it invents have an empty span, and it
        // can lose keys that are present.
        m.retain_since(before, |diagnostic| {
            let real = diagnostic.span.as_ref().is_some_and(|s| !s.is_empty());
            real && !broken_lines.contains(&diagnostic.line) && diagnostic.topic != Topic::MissingKey
        });
        return Err(ConfigError::new(file, text, m.into_list()));
    }
    let cluster = cluster::check_cluster(&raw.cluster, file, key, &mut m);
    let this = cluster::check_this(&raw.this, &mut m);
    let voters = voters::check_voters(&raw.voters, raw.cluster.two_nodes.as_ref(), &mut m);
    let me = voters::identify_local_member(&raw.this, name, &voters, &mut m);
    let mut groups = group::check_groups(&cluster.name, &raw.groups, &voters, &mut m);
    group::announce::complete(&raw, me, &mut groups, &mut m);
    group::failover_delay::complete(&raw, &mut groups, &mut m);
    let fence_devices = fence_device::check(&raw.fence_devices, &voters, &mut m);
    let mut pair_fencing = pair_fencing::check(&raw.cluster, &voters, &groups, &mut m);
    match raw.cluster.two_nodes.as_ref().filter(|two| two.value) {
        Some(_) if pair_fencing.uses_network => two_nodes::check_stateless(&raw.groups, &groups, &mut m),
        Some(two) => {
            two_nodes::check_devices(two, &voters, &fence_devices, &mut m);
            two_nodes::check_fences(&raw.groups, &groups, &mut m);
        }
        None => {}
    }
    // A cluster of three that has got storage since it was a pair must not become such a pair again.
    pair_fencing.uses_network &= groups.values().all(|group| two_nodes::state_of(group).is_none());
    fence_device::check_groups(&raw.groups, &groups, &fence_devices, &voters, &mut m);
    placeholders::check(document.get_ref(), &mut m);
    let accepted_risks = accepted_risks::read(raw.cluster.accepted_risks.as_ref(), &mut m);
    let refused = m.any_error();
    let mut diagnostics = m.into_list();
    let (false, Some(id), Some(key)) = (refused, me, cluster.key) else {
        return Err(ConfigError::new(file, text, diagnostics));
    };
    let shared = ClusterConfig {
        name: cluster.name,
        timing: cluster.timing,
        port: cluster.port,
        voters,
        groups,
        two_nodes: cluster.two_nodes,
        pair_fencing,
        fence_devices,
        accepted_risks,
        migrate_from: cluster.migrate_from,
        alerts: raw.alerts.clone(),
        admin_key_file: raw.cluster.admin_key_file.as_ref().map(|path| path.value.clone()),
    };
    let digest = match digest::digest(&shared) {
        Ok(digest) => digest,
        Err(e) => {
            let mut m = Diagnostics::new(text);
            m.error_without_span(
                format!("cannot compute the configuration digest: {e}"),
                "report this as a bug in Baton",
            );
            return Err(ConfigError::new(file, text, m.into_list()));
        }
    };
    let this = LocalConfig {
        id,
        name: shared.name_of(id),
        data_dir: this.data_dir,
        run_dir: this.run_dir,
        status_group: this.status_group,
        bpffs: this.bpffs,
        metrics: this.metrics,
        unenforced_lease: this.unenforced_lease,
        realtime: this.realtime,
        silence_means_crash: raw.this.silence_means_crash.as_ref().map(|it| it.value),
        netconsole_port: raw.this.netconsole_port.as_ref().and_then(|it| u16::try_from(it.value).ok()),
        max_concurrent_starts: this.max_concurrent_starts,
        watchdog: this.watchdog,
        watchdog_timeout_ns: this.watchdog_timeout_ns,
        shutdown_drain_timeout_ns: this.shutdown_drain_timeout_ns,
        alerts: this.alerts,
        bgp: raw.this.bgp.clone(),
        accept_changes: raw.this.accept_changes.as_ref().is_some_and(|it| it.value),
        managed_by: raw.this.managed_by.as_ref().map(|it| it.value.clone()),
    };
    let notes = diagnostics.iter().filter_map(accepted_risks::note).collect();
    diagnostics.retain(|warning| !accepted_risks::is_accepted(warning, &shared.accepted_risks));
    let warnings = (!diagnostics.is_empty()).then(|| ConfigError::new(file, text, diagnostics));
    Ok(LoadedConfig {
        config: Config {
            shared,
            after_cutover: None,
            this,
            key,
            text: SecretText(text.to_owned()),
            digest,
            warnings: notes,
        },
        warnings,
    })
}
