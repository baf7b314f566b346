//! Validates `[cluster]` and `[this]`: the timing, the paths and the cluster key.

pub(crate) mod accepted_risks;
pub(crate) mod alert;
pub(crate) mod bgp;
pub(crate) mod fence_device;
pub(crate) mod local_section;
pub(crate) mod mail;
pub(crate) mod pair_fencing;
pub(crate) mod two_nodes;
pub(crate) mod voters;

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use self::alert::Alert;
use crate::{
    OldDaemon,
    key::{ClusterKey, KeyError},
    parse::{
        diagnostic::{Diagnostics, did_you_mean},
        duration,
        raw::{RawCluster, RawThis},
        reader::Located,
        values::check_duration,
    },
};
use baton_types::{
    health::catalog,
    ids::{MILLISECOND, Nanos},
    timing::Timing,
};

const PROFILES: [(&str, Timing); 3] = [("default", Timing::DEFAULT), ("quick", Timing::QUICK), ("fast", Timing::FAST)];
const INTERVAL_RANGE: (Nanos, Nanos) = (MILLISECOND / 2, 1_000 * MILLISECOND);
pub const LEASE_RANGE: (Nanos, Nanos) = (2 * MILLISECOND, 10_000 * MILLISECOND);
/// A lease must span this many heartbeat intervals, so that one lost heartbeat cannot let it
/// expire.
const MIN_INTERVALS_PER_LEASE: u64 = 3;
/// The default UDP and TCP port on the backplane.
pub const DEFAULT_PORT: u16 = 7420;
const DEFAULT_MAX_CONCURRENT_STARTS: usize = 16;
/// The maximum length of a name, which is that of a DNS label.
pub(crate) const NAME_MAX: usize = 63;

/// The validated `[cluster]` section.
pub(crate) struct ClusterSection {
    pub name: String,
    pub timing: Timing,
    pub port: u16,
    pub key: Option<ClusterKey>,
    pub two_nodes: bool,
    pub migrate_from: Option<OldDaemon>,
}

/// Validates `[cluster]`. A missing or invalid value is reported in `m` and replaced by a harmless
/// default.
pub(crate) fn check_cluster(
    raw: &RawCluster,
    file: &Path,
    key: Option<&ClusterKey>,
    m: &mut Diagnostics<'_>,
) -> ClusterSection {
    if let Some(name) = &raw.name {
        check_name(name, "cluster name", m);
    }
    ClusterSection {
        name: raw.name.as_ref().map(|n| n.value.clone()).unwrap_or_default(),
        timing: check_timing(raw, m),
        port: raw.port.as_ref().and_then(|p| u16::try_from(p.value).ok()).unwrap_or(DEFAULT_PORT),
        two_nodes: raw.two_nodes.as_ref().is_some_and(|two| two.value),
        migrate_from: raw.migrate_from.as_ref().and_then(|given| check_old_daemon(given, m)),
        key: raw.key_file.as_ref().and_then(|k| key.cloned().or_else(|| read_key(k, file, m))),
    }
}

fn check_old_daemon(given: &Located<String>, m: &mut Diagnostics<'_>) -> Option<OldDaemon> {
    let parsed = OldDaemon::parse(&given.value);
    if let Err(help) = parsed {
        m.error(&given.span, format!("unknown daemon \"{}\"", given.value.escape_debug()), help);
    }
    parsed.ok()
}

/// Checks that a name consists of 1 to [`NAME_MAX`] letters, digits, `-`, `_` and `.`.
pub(crate) fn check_name(name: &Located<String>, what: &str, m: &mut Diagnostics<'_>) -> bool {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let valid = !name.value.is_empty() && name.value.len() <= NAME_MAX && name.value.chars().all(is_valid);
    if !valid {
        let help = format!("use 1 to {NAME_MAX} letters, digits, \"-\", \"_\" and \".\"");
        m.error(&name.span, format!("invalid {what} \"{}\"", name.value.escape_debug()), help);
    }
    valid
}

fn check_timing(raw: &RawCluster, m: &mut Diagnostics<'_>) -> Timing {
    let interval = raw.interval.as_ref().map(|d| check_duration(d, "interval", INTERVAL_RANGE, m));
    let lease = raw.lease.as_ref().map(|d| check_duration(d, "lease", LEASE_RANGE, m));
    if let (Some(profile), Some(other)) = (&raw.profile, raw.interval.as_ref().or(raw.lease.as_ref())) {
        let help = "set either `profile`, or both `interval` and `lease`";
        m.error(
            &other.span,
            format!("the timing is set twice: profile \"{}\" already defines `interval` and `lease`", profile.value),
            help,
        );
    }
    if let Some(profile) = &raw.profile {
        let Some((_, timing)) = PROFILES.iter().find(|(name, _)| *name == profile.value) else {
            let names = PROFILES.map(|(name, _)| name);
            let hint = did_you_mean(&profile.value, names);
            let help = "use \"default\" (10ms heartbeat, 50ms lease), \"quick\" (4ms, 16ms) or \"fast\" (1ms, 4ms)";
            m.error(&profile.span, format!("unknown profile \"{}\"{hint}", profile.value), help);
            return Timing::DEFAULT;
        };
        return *timing;
    }
    match (&raw.interval, &raw.lease) {
        (Some(given), None) => {
            m.error(&given.span, "`interval` is set, but `lease` is not", "set both, or use `profile` instead")
        }
        (None, Some(given)) => {
            m.error(&given.span, "`lease` is set, but `interval` is not", "set both, or use `profile` instead")
        }
        _ => (),
    }
    let (Some(Some(interval)), Some(Some(lease))) = (interval, lease) else {
        return Timing::ADAPTIVE;
    };
    if lease < MIN_INTERVALS_PER_LEASE * interval
        && let Some(setting) = &raw.lease
    {
        let message = format!(
            "the lease of {} is shorter than {MIN_INTERVALS_PER_LEASE} intervals of {}",
            duration::show(lease),
            duration::show(interval)
        );
        let help = format!(
            "one lost heartbeat would let the lease expire; set `lease` to at least {}, or `interval` to at most {}",
            duration::show(MIN_INTERVALS_PER_LEASE * interval),
            duration::show(lease / MIN_INTERVALS_PER_LEASE)
        );
        m.error(&setting.span, message, help);
    }
    Timing::of(interval, lease)
}

/// Resolves `path` relative to the directory of the configuration file, not to the working
/// directory.
pub(crate) fn resolve_relative_to(file: &Path, path: &str) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}

fn read_key(key_file: &Located<String>, file: &Path, m: &mut Diagnostics<'_>) -> Option<ClusterKey> {
    let path = resolve_relative_to(file, &key_file.value);
    match ClusterKey::read(&path) {
        Ok(key) => Some(key),
        Err(KeyError::Unreadable { source, .. }) if source.kind() != io::ErrorKind::NotFound => {
            let message = format!("cannot read the key file {}: {source}", path.display());
            let help = if source.kind() == io::ErrorKind::PermissionDenied {
                "run the command as root, as the agent does (`sudo baton check`); the key itself may be valid"
            } else {
                "check the file and its disk; do not generate a new key, because the other members use this one"
            };
            m.error(&key_file.span, message, help);
            None
        }
        Err(error) => {
            use std::error::Error as _;
            let cause = error.source().map_or_else(String::new, |s| format!(": {s}"));
            let text = format!("{error}{cause}");
            let (message, help) = match text.split_once("; ") {
                Some((message, help)) => (message.to_owned(), help.to_owned()),
                None => (
                    text,
                    format!(
                        "copy the key from another member. For a new cluster, run `baton cluster init`, or run \
                         `baton key generate {}` and copy the file to every member",
                        path.display()
                    ),
                ),
            };
            m.error(&key_file.span, message, help);
            None
        }
    }
}

/// A restarted agent resumes feeding the watchdog well within the lower bound. Watchdog drivers
/// count whole seconds.
const WATCHDOG_TIMEOUT_RANGE: (Nanos, Nanos) = (5_000 * MILLISECOND, 300_000 * MILLISECOND);
const DEFAULT_WATCHDOG_TIMEOUT: Nanos = 10_000 * MILLISECOND;
const SHUTDOWN_DRAIN_TIMEOUT_RANGE: (Nanos, Nanos) = (0, 3_600_000 * MILLISECOND);
const DEFAULT_SHUTDOWN_DRAIN_TIMEOUT: Nanos = 15_000 * MILLISECOND;

/// The validated `[this]` section, without the identity of the member.
pub(crate) struct ThisSection {
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub status_group: Option<String>,
    pub bpffs: PathBuf,
    pub metrics: Option<SocketAddr>,
    pub unenforced_lease: bool,
    pub realtime: bool,
    pub max_concurrent_starts: usize,
    pub watchdog: PathBuf,
    pub watchdog_timeout_ns: Nanos,
    pub shutdown_drain_timeout_ns: Nanos,
    pub alerts: Vec<Alert>,
}

pub(crate) fn check_this(raw: &RawThis, m: &mut Diagnostics<'_>) -> ThisSection {
    let metrics = raw.metrics.as_ref().and_then(|given| {
        let parsed = given.value.parse::<SocketAddr>().ok().filter(|a| a.port() != 0);
        if parsed.is_none() {
            let message = format!("invalid listen address \"{}\" for `metrics`", given.value);
            m.error(&given.span, message, "use an IP address and a port, such as \"127.0.0.1:9420\" or \"[::1]:9420\"");
        }
        parsed
    });
    if let Some(unenforced) = raw.unenforced_lease.as_ref().filter(|u| u.value) {
        let message = "the lease is not enforced in the kernel on this machine";
        m.risk(
            &catalog::LEASE_NOT_ENFORCED,
            &unenforced.span,
            message,
            "the node keeps serving its VIPs if the agent hangs; use `unenforced_lease` only for testing",
        );
    }
    ThisSection {
        data_dir: check_path(raw.data_dir.as_ref(), "data_dir", "/var/lib/baton", m),
        run_dir: check_path(raw.run_dir.as_ref(), "run_dir", crate::RUN_DIR, m),
        status_group: raw.status_group.as_ref().map(|group| group.value.clone()),
        bpffs: check_path(raw.bpffs.as_ref(), "bpffs", "/sys/fs/bpf", m),
        metrics,
        unenforced_lease: raw.unenforced_lease.as_ref().is_some_and(|u| u.value),
        realtime: raw.realtime.as_ref().is_none_or(|r| r.value),
        max_concurrent_starts: raw
            .max_concurrent_starts
            .as_ref()
            .and_then(|n| usize::try_from(n.value).ok())
            .unwrap_or(DEFAULT_MAX_CONCURRENT_STARTS),
        watchdog: check_path(raw.watchdog.as_ref(), "watchdog", "/dev/watchdog", m),
        watchdog_timeout_ns: raw
            .watchdog_timeout
            .as_ref()
            .and_then(|given| check_duration(given, "watchdog_timeout", WATCHDOG_TIMEOUT_RANGE, m))
            .unwrap_or(DEFAULT_WATCHDOG_TIMEOUT),
        shutdown_drain_timeout_ns: raw
            .shutdown_drain_timeout
            .as_ref()
            .and_then(|given| check_duration(given, "shutdown_drain_timeout", SHUTDOWN_DRAIN_TIMEOUT_RANGE, m))
            .unwrap_or(DEFAULT_SHUTDOWN_DRAIN_TIMEOUT),
        alerts: raw.alerts.clone(),
    }
}

fn check_path(given: Option<&Located<String>>, key: &str, default: &str, m: &mut Diagnostics<'_>) -> PathBuf {
    let Some(given) = given else {
        return PathBuf::from(default);
    };
    let path = PathBuf::from(&given.value);
    if !path.is_absolute() {
        m.error(
            &given.span,
            format!("`{key}` must be an absolute path, but is \"{}\"", given.value),
            format!("use a path such as \"{default}\""),
        );
    }
    path
}
