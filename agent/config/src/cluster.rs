//! Checks `[cluster]` and `[this]`: timing, paths, the key.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use super::{
    alert::Alert,
    diagnostic::{Mistakes, did_you_mean},
    duration,
    key::{ClusterKey, KeyError},
    raw::{RawCluster, RawThis},
    reader::At,
};
use baton_cluster::{
    ids::{MILLISECOND, Nanos},
    timing::Timing,
};

/// The profiles and their timing.
const PROFILES: [(&str, Timing); 3] = [("default", Timing::DEFAULT), ("quick", Timing::QUICK), ("fast", Timing::FAST)];
/// The bounds of an interval.
const INTERVAL: (Nanos, Nanos) = (MILLISECOND / 2, 1_000 * MILLISECOND);
/// The bounds of a lease.
const LEASE: (Nanos, Nanos) = (2 * MILLISECOND, 10_000 * MILLISECOND);
/// A lease lasts at least this many intervals: one lost beat must not end it.
const INTERVALS_MIN: u64 = 3;
/// The UDP and TCP port on the backplane, unless the file says otherwise.
const PORT: u16 = 7420;
/// How many groups with resources start at once, unless the file says otherwise.
const STARTS_AT_ONCE: usize = 16;
/// Names are at most this long (as DNS labels are).
pub(super) const NAME_MAX: usize = 63;

/// The checked `[cluster]`.
pub(super) struct ClusterPart {
    pub name: String,
    pub timing: Timing,
    pub port: u16,
    pub key: Option<ClusterKey>,
    pub two_nodes: bool,
}

/// Checks `[cluster]`. What is missing or wrong gets a harmless stand-in; it is noted in `m`.
pub(super) fn check_cluster(
    raw: &RawCluster,
    file: &Path,
    key: Option<&ClusterKey>,
    m: &mut Mistakes<'_>,
) -> ClusterPart {
    if let Some(name) = &raw.name {
        check_name(name, "cluster name", m);
    }
    ClusterPart {
        name: raw.name.as_ref().map(|n| n.value.clone()).unwrap_or_default(),
        timing: check_timing(raw, m),
        port: raw.port.as_ref().and_then(|p| u16::try_from(p.value).ok()).unwrap_or(PORT),
        two_nodes: raw.two_nodes.as_ref().is_some_and(|two| two.value),
        key: raw.key_file.as_ref().and_then(|k| key.cloned().or_else(|| read_key(k, file, m))),
    }
}

/// Letters, digits, `-`, `_` and `.`, at most [`NAME_MAX`].
pub(super) fn check_name(name: &At<String>, what: &str, m: &mut Mistakes<'_>) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let good = !name.value.is_empty() && name.value.len() <= NAME_MAX && name.value.chars().all(fits);
    if !good {
        let help = format!("use 1 to {NAME_MAX} letters, digits, \"-\", \"_\" and \".\"");
        m.error(&name.span, format!("invalid {what} \"{}\"", name.value.escape_debug()), help);
    }
    good
}

fn check_timing(raw: &RawCluster, m: &mut Mistakes<'_>) -> Timing {
    let interval = raw.interval.as_ref().map(|d| check_duration(d, "interval", INTERVAL, m));
    let lease = raw.lease.as_ref().map(|d| check_duration(d, "lease", LEASE, m));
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
        return Timing::DEFAULT;
    };
    if lease < INTERVALS_MIN * interval
        && let Some(place) = &raw.lease
    {
        let message = format!(
            "the lease of {} is shorter than {INTERVALS_MIN} intervals of {}",
            duration::show(lease),
            duration::show(interval)
        );
        let help = format!(
            "one lost heartbeat would let the lease expire; set `lease` to at least {}, or `interval` to at most {}",
            duration::show(INTERVALS_MIN * interval),
            duration::show(lease / INTERVALS_MIN)
        );
        m.error(&place.span, message, help);
    }
    Timing::of(interval, lease)
}

pub(super) fn check_duration(
    given: &At<String>,
    key: &str,
    bounds: (Nanos, Nanos),
    m: &mut Mistakes<'_>,
) -> Option<Nanos> {
    let (low, high) = bounds;
    let range = format!("from {} to {}", duration::show(low), duration::show(high));
    let Some(nanos) = duration::parse(&given.value) else {
        // A number alone: with the unit that makes it possible.
        let number = given.value.trim().trim_end_matches(|c: char| !c.is_ascii_digit());
        let units = ["s", "ms", "m", "h"].map(|unit| format!("{number}{unit}"));
        let fits = |text: &&String| duration::parse(text).is_some_and(|nanos| (low..=high).contains(&nanos));
        let written = given.value.trim().ends_with("min").then_some(&units[2]).filter(|text| fits(text));
        let example = written.or_else(|| units.iter().find(fits)).cloned().unwrap_or_else(|| duration::show(low));
        m.error(
            &given.span,
            format!("invalid duration \"{}\" for `{key}`", given.value),
            format!("use a number and a unit, {range}, for example \"{example}\""),
        );
        return None;
    };
    if !(low..=high).contains(&nanos) {
        m.error(
            &given.span,
            format!("`{key}` is out of range: {}", duration::show(nanos)),
            format!("choose a duration {range}"),
        );
        return None;
    }
    Some(nanos)
}

/// A relative path starts where the configuration is, not where somebody happens to stand.
pub(super) fn beside(file: &Path, path: &str) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}

fn read_key(key_file: &At<String>, file: &Path, m: &mut Mistakes<'_>) -> Option<ClusterKey> {
    let path = beside(file, &key_file.value);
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
                         `baton keygen {}` and copy the file to every member",
                        path.display()
                    ),
                ),
            };
            m.error(&key_file.span, message, help);
            None
        }
    }
}

/// A restarted agent goes on feeding the watchdog well within the least of these; drivers count whole seconds.
const WATCHDOG: (Nanos, Nanos) = (5_000 * MILLISECOND, 300_000 * MILLISECOND);
const WATCHDOG_TIMEOUT: Nanos = 10_000 * MILLISECOND;
/// The bounds and the default of `shutdown_drain_timeout`.
const SHUTDOWN_DRAIN: (Nanos, Nanos) = (0, 3_600_000 * MILLISECOND);
const SHUTDOWN_DRAIN_TIMEOUT: Nanos = 15_000 * MILLISECOND;

/// The checked `[this]`, without who this machine is.
pub(super) struct ThisPart {
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub status_group: Option<String>,
    pub bpffs: PathBuf,
    pub metrics: Option<SocketAddr>,
    pub unenforced_lease: bool,
    pub realtime: bool,
    pub starts_at_once: usize,
    pub watchdog: PathBuf,
    pub watchdog_timeout_ns: Nanos,
    pub shutdown_drain_timeout_ns: Nanos,
    pub alerts: Vec<Alert>,
}

/// Checks `[this]`.
pub(super) fn check_this(raw: &RawThis, m: &mut Mistakes<'_>) -> ThisPart {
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
        m.warning(
            &unenforced.span,
            message,
            "the node keeps serving its VIPs if the agent hangs; use `unenforced_lease` only for testing",
        );
    }
    ThisPart {
        data_dir: check_path(raw.data_dir.as_ref(), "data_dir", "/var/lib/baton", m),
        run_dir: check_path(raw.run_dir.as_ref(), "run_dir", super::RUN_DIR, m),
        status_group: raw.status_group.as_ref().map(|group| group.value.clone()),
        bpffs: check_path(raw.bpffs.as_ref(), "bpffs", "/sys/fs/bpf", m),
        metrics,
        unenforced_lease: raw.unenforced_lease.as_ref().is_some_and(|u| u.value),
        realtime: raw.realtime.as_ref().is_none_or(|r| r.value),
        starts_at_once: raw
            .starts_at_once
            .as_ref()
            .and_then(|n| usize::try_from(n.value).ok())
            .unwrap_or(STARTS_AT_ONCE),
        watchdog: check_path(raw.watchdog.as_ref(), "watchdog", "/dev/watchdog", m),
        watchdog_timeout_ns: raw
            .watchdog_timeout
            .as_ref()
            .and_then(|given| check_duration(given, "watchdog_timeout", WATCHDOG, m))
            .unwrap_or(WATCHDOG_TIMEOUT),
        shutdown_drain_timeout_ns: raw
            .shutdown_drain_timeout
            .as_ref()
            .and_then(|given| check_duration(given, "shutdown_drain_timeout", SHUTDOWN_DRAIN, m))
            .unwrap_or(SHUTDOWN_DRAIN_TIMEOUT),
        alerts: raw.alerts.clone(),
    }
}

fn check_path(given: Option<&At<String>>, key: &str, default: &str, m: &mut Mistakes<'_>) -> PathBuf {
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
