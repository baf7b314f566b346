//! The schema of the file: every key with its type and its span. Rules that involve several keys
//! are checked elsewhere.

use crate::{
    cluster::{
        alert::{self, Alert},
        fence_device::RawFenceDevice,
    },
    group::{
        announce::RawProvider,
        constraints::{RawCapacity, RawConstraints},
        notify::RawNotify,
        resources::RawResource,
        routes::{RawRoute, RawRule},
        tracks::RawTrack,
    },
    kind::KindParser,
    parse::{
        aliases,
        diagnostic::Diagnostics,
        group_templates,
        reader::{Located, Table, Value, as_integer, as_string},
    },
};
use std::ops::Range;
use toml::de::{DeTable, DeValue};

/// The largest value of a preference score and of `stickiness`.
pub(crate) const SCORE_MAX: i64 = 1_000_000;

/// The whole file.
#[derive(Debug, Default)]
pub(crate) struct RawConfig {
    pub cluster: RawCluster,
    pub this: RawThis,
    pub voters: Vec<RawVoter>,
    pub groups: Vec<RawGroup>,
    pub fence_devices: Vec<RawFenceDevice>,
    pub alerts: Vec<Alert>,
}

/// `[cluster]`
#[derive(Debug, Default)]
pub(crate) struct RawCluster {
    pub name: Option<Located<String>>,
    pub key_file: Option<Located<String>>,
    pub admin_key_file: Option<Located<String>>,
    pub profile: Option<Located<String>>,
    pub interval: Option<Located<String>>,
    pub lease: Option<Located<String>>,
    pub stateful_failover_delay: Option<Located<String>>,
    pub port: Option<Located<i64>>,
    pub two_nodes: Option<Located<bool>>,
    pub tie_breaker: Option<Located<String>>,
    pub fence_delay: Option<Located<String>>,
    pub stall_tolerance: Option<Located<String>>,
    pub accepted_risks: Option<Located<Vec<Located<String>>>>,
    pub migrate_from: Option<Located<String>>,
    pub probe_targets: Option<Located<Vec<Located<String>>>>,
}

/// `[this]`
#[derive(Debug, Default)]
pub(crate) struct RawThis {
    pub name: Option<Located<String>>,
    pub data_dir: Option<Located<String>>,
    pub run_dir: Option<Located<String>>,
    pub status_group: Option<Located<String>>,
    pub bpffs: Option<Located<String>>,
    pub metrics: Option<Located<String>>,
    pub unenforced_lease: Option<Located<bool>>,
    pub realtime: Option<Located<bool>>,
    pub silence_means_crash: Option<Located<bool>>,
    pub netconsole_port: Option<Located<i64>>,
    pub max_concurrent_starts: Option<Located<i64>>,
    pub watchdog: Option<Located<String>>,
    pub watchdog_timeout: Option<Located<String>>,
    pub shutdown_drain_timeout: Option<Located<String>>,
    pub accept_changes: Option<Located<bool>>,
    pub managed_by: Option<Located<String>>,
    pub bgp: Option<crate::BgpSettings>,
    pub alerts: Vec<Alert>,
}

/// `[[voter]]` or `[[member]]`
#[derive(Debug)]
pub(crate) struct RawVoter {
    pub span: Range<usize>,
    pub id: Option<Located<i64>>,
    pub name: Option<Located<String>>,
    pub role: Option<Located<String>>,
    pub backplane: Option<Located<Vec<Located<String>>>>,
    pub hook: Option<Located<Vec<Located<String>>>>,
    pub interfaces: Option<Located<Vec<Located<String>>>>,
    /// Whether `interfaces` is present, even if it has the wrong type.
    pub interfaces_given: bool,
    pub probe_interface: Option<Located<String>>,
    pub capacity: Option<RawCapacity>,
}

/// `[[group]]`
#[derive(Debug)]
pub(crate) struct RawGroup {
    pub span: Range<usize>,
    pub name: Option<Located<String>>,
    pub nodes: Option<Located<Vec<Located<String>>>>,
    pub prefer: Vec<(Located<String>, Located<i64>)>,
    pub stickiness: Option<Located<i64>>,
    pub failback: Option<Located<bool>>,
    pub drain_timeout: Option<Located<String>>,
    pub reset_connections: Option<Located<bool>>,
    pub connection_grace: Option<Located<String>>,
    pub failover_delay: Option<Located<String>>,
    pub announce: Option<Located<String>>,
    pub providers: Vec<RawProvider>,
    pub announce_interval: Option<Located<String>>,
    pub vips: Vec<RawVip>,
    pub routes: Vec<RawRoute>,
    pub rules: Vec<RawRule>,
    pub haproxies: Vec<RawHaproxy>,
    pub resources: Vec<RawResource>,
    pub migration_threshold: Option<Located<i64>>,
    pub failure_timeout: Option<Located<String>>,
    pub constraints: RawConstraints,
    pub fence: Option<Located<Vec<Located<String>>>>,
    pub on_conflict: Option<Located<String>>,
    pub required_interfaces: Option<Located<String>>,
    pub virtual_mac: Option<Located<String>>,
    pub failback_delay: Option<Located<String>>,
    pub tracks: Vec<RawTrack>,
    pub notifies: Vec<RawNotify>,
}

/// `[[group.vip]]`
#[derive(Debug)]
pub(crate) struct RawVip {
    pub span: Range<usize>,
    pub address: Option<Located<String>>,
    pub device: Option<RawByNode>,
    pub label: Option<Located<String>>,
    pub scope: Option<Located<String>>,
}

/// `[[group.haproxy]]`
#[derive(Debug)]
pub(crate) struct RawHaproxy {
    pub config: Option<RawByNode>,
    pub binary: Option<Located<String>>,
    pub managed: Option<Located<String>>,
    pub unit: Option<Located<String>>,
    pub socket: Option<Located<String>>,
    pub backends_min: Option<Located<i64>>,
    pub peers: Option<Located<String>>,
    pub on_failure: Option<Located<String>>,
    pub restarts: Option<Located<i64>>,
    pub restart_window: Option<Located<String>>,
    pub drain: Option<Located<String>>,
    pub copy_changes: Option<Located<bool>>,
}

/// A string that is the same on all nodes or set per node, such as a VIP's interface or a file.
#[derive(Debug)]
pub(crate) enum RawByNode {
    Everywhere(Located<String>),
    PerNode(Range<usize>, Vec<(Located<String>, Located<String>)>),
}

impl RawConfig {
    /// Reads a parsed file, and reports everything that violates the schema in `m`.
    pub fn read(entries: &DeTable<'_>, kinds: &[KindParser], m: &mut Diagnostics<'_>) -> Self {
        let mut root = Table::root(entries);
        let cluster = root.table(m, "cluster");
        if cluster.is_none() && root.any("cluster").is_none() {
            m.error_without_span("missing section [cluster]", "add [cluster] with at least `name` and `key_file`");
        }
        let mut members = root.tables(m, "voter", "voter");
        members.extend(root.tables(m, "member", "member"));
        members.sort_by_key(|member| member.span().start);
        let raw = Self {
            cluster: cluster.map(|t| RawCluster::read(t, m)).unwrap_or_default(),
            this: root.table(m, "this").map(|t| RawThis::read(t, m)).unwrap_or_default(),
            voters: members.into_iter().map(|t| RawVoter::read(t, m)).collect(),
            groups: root
                .tables(m, "group", "group")
                .into_iter()
                .flat_map(|t| group_templates::expand(t, m, |t, m| RawGroup::read(t, kinds, m)))
                .collect(),
            alerts: root.tables(m, "alert", "alert").into_iter().filter_map(|t| alert::read(t, m)).collect(),
            fence_devices: root
                .tables(m, "fence_device", "fence_device")
                .into_iter()
                .map(|t| RawFenceDevice::read(t, m))
                .collect(),
        };
        root.finish(m);
        raw
    }
}

impl RawCluster {
    fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let raw = Self {
            name: t.required(m, "name", "set the same cluster name on all members, such as `name = \"lb\"`"),
            key_file: t.required(
                m,
                "key_file",
                "generate a key with `baton key generate FILE`, copy it to every member, and set its path here",
            ),
            admin_key_file: t.string(m, "admin_key_file"),
            profile: t.string(m, "profile"),
            interval: t.string(m, "interval"),
            lease: t.string(m, "lease"),
            stateful_failover_delay: t.string(m, "stateful_failover_delay"),
            port: t.integer(m, "port", 1, 65_535),
            two_nodes: t.boolean(m, "two_nodes"),
            tie_breaker: t.string(m, "tie_breaker"),
            fence_delay: t.string(m, "fence_delay"),
            stall_tolerance: t.string(m, "stall_tolerance"),
            migrate_from: t.string(m, "migrate_from"),
            accepted_risks: t.strings(m, "accepted_risks", "[\"single_link\"]"),
            probe_targets: t.strings(m, "probe_targets", "[\"192.0.2.1\"]"),
        };
        t.finish(m);
        raw
    }
}

impl RawThis {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let max_concurrent_starts = t.key_name(m, aliases::MAX_CONCURRENT_STARTS);
        let raw = Self {
            name: t.string(m, "name"),
            data_dir: t.string(m, "data_dir"),
            run_dir: t.string(m, "run_dir"),
            status_group: t.string(m, "status_group"),
            bpffs: t.string(m, "bpffs"),
            metrics: t.string(m, "metrics"),
            unenforced_lease: t.boolean(m, "unenforced_lease"),
            realtime: t.boolean(m, "realtime"),
            silence_means_crash: t.boolean(m, "silence_means_crash"),
            netconsole_port: t.integer(m, "netconsole_port", 1, 65_535),
            max_concurrent_starts: t.integer(m, max_concurrent_starts, 1, 256),
            watchdog: t.string(m, "watchdog"),
            watchdog_timeout: t.string(m, "watchdog_timeout"),
            shutdown_drain_timeout: t.string(m, "shutdown_drain_timeout"),
            accept_changes: t.boolean(m, "accept_changes"),
            managed_by: t.string(m, "managed_by"),
            bgp: t.table(m, "bgp").map(|t| crate::cluster::bgp::read(t, m)),
            alerts: t.tables(m, "alert", "this.alert").into_iter().filter_map(|t| alert::read(t, m)).collect(),
        };
        t.finish(m);
        raw
    }
}

impl RawVoter {
    fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let interfaces = t.key_name(m, aliases::INTERFACES);
        let probe_interface = t.key_name(m, aliases::PROBE_INTERFACE);
        let raw = Self {
            span: t.span().clone(),
            id: t.integer(m, "id", 1, 8),
            name: t.required(m, "name", "set the member's name, which must match its `[this] name` or its host name"),
            role: t.required(
                m,
                "role",
                "use `role = \"node\"` for a member that runs groups, or `role = \"arbiter\"` for one that only votes",
            ),
            backplane: t.strings(m, "backplane", "[\"10.0.0.1\"]"),
            hook: t.strings(m, "hook", "[\"auto\"]"),
            interfaces: t.strings(m, interfaces, "[\"eth0\"]"),
            interfaces_given: t.any(interfaces).is_some(),
            probe_interface: t.string(m, probe_interface),
            capacity: RawCapacity::read(&mut t, m),
        };
        if t.any("id").is_none() {
            t.missing(m, "id", "give each member a unique ID from 1 to 8");
        }
        if t.any("backplane").is_none() {
            t.missing(
                m,
                "backplane",
                "list the member's address on each backplane link, such as `backplane = [\"10.0.0.1\"]`",
            );
        }
        t.finish(m);
        raw
    }
}

impl RawGroup {
    fn read(mut t: Table<'_, '_>, kinds: &[KindParser], m: &mut Diagnostics<'_>) -> Self {
        let raw = Self {
            span: t.span().clone(),
            name: t.required(m, "name", "set `name = \"web\"`, or use `names` to define several similar groups"),
            nodes: t.strings(m, "nodes", "[\"lb1\", \"lb2\"]"),
            prefer: read_scores(&mut t, m, "prefer", "lb1"),
            stickiness: t.integer(m, "stickiness", 0, SCORE_MAX),
            failback: t.boolean(m, "failback"),
            drain_timeout: t.string(m, "drain_timeout"),
            reset_connections: t.boolean(m, "reset_connections"),
            connection_grace: t.string(m, "connection_grace"),
            failover_delay: t.string(m, "failover_delay"),
            announce: t.string(m, "announce"),
            providers: t.tables(m, "provider", "group.provider").into_iter().map(|t| RawProvider::read(t, m)).collect(),
            announce_interval: t.string(m, "announce_interval"),
            vips: t.tables(m, "vip", "group.vip").into_iter().map(|t| RawVip::read(t, m)).collect(),
            routes: t.tables(m, "route", "group.route").into_iter().map(|t| RawRoute::read(t, m)).collect(),
            rules: t.tables(m, "rule", "group.rule").into_iter().map(|t| RawRule::read(t, m)).collect(),
            haproxies: t.tables(m, "haproxy", "group.haproxy").into_iter().map(|t| RawHaproxy::read(t, m)).collect(),
            resources: t
                .tables(m, "resource", "group.resource")
                .into_iter()
                .map(|t| RawResource::read(t, kinds, m))
                .collect(),
            migration_threshold: t.integer(m, "migration_threshold", 1, 1_000),
            failure_timeout: t.string(m, "failure_timeout"),
            constraints: RawConstraints::read(&mut t, m),
            fence: t.strings(m, "fence", "[\"local\"]"),
            on_conflict: t.string(m, "on_conflict"),
            required_interfaces: t.string(m, "fronts"),
            virtual_mac: t.string(m, "virtual_mac"),
            failback_delay: t.string(m, "failback_delay"),
            tracks: t.tables(m, "track", "group.track").into_iter().map(|t| RawTrack::read(t, m)).collect(),
            notifies: t.tables(m, "notify", "group.notify").into_iter().map(|t| RawNotify::read(t, m)).collect(),
        };
        t.finish(m);
        raw
    }
}

/// Reads a table of scores by name. `example` is a name for the help text.
pub(crate) fn read_scores(
    t: &mut Table<'_, '_>,
    m: &mut Diagnostics<'_>,
    key: &'static str,
    example: &str,
) -> Vec<(Located<String>, Located<i64>)> {
    let Some(v) = t.any(key) else { return Vec::new() };
    let DeValue::Table(entries) = v.value else {
        m.error(&v.span, format!("`{key}` must be a table of scores"), format!("use `{key} = {{ {example} = 100 }}`"));
        return Vec::new();
    };
    let mut scores = Vec::new();
    for (node, score) in Table::root(entries).entries() {
        let what = format!("the score of `{}`", node.value);
        if let Some(score) = as_integer(m, &what, &score, -SCORE_MAX, SCORE_MAX) {
            scores.push((node, score));
        }
    }
    scores
}

impl RawVip {
    fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let raw = Self {
            span: t.span().clone(),
            address: t.required(
                m,
                "address",
                "set the address with its prefix length, such as `address = \"192.0.2.10/24\"`",
            ),
            device: RawByNode::device(&mut t, m),
            label: t.string(m, "label"),
            scope: t.string(m, "scope"),
        };
        t.finish(m);
        raw
    }
}

impl RawHaproxy {
    fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let example = "/etc/haproxy/haproxy.cfg";
        let raw = Self {
            config: t.any("config").and_then(|v| RawByNode::read(&v, "config", [example, "/etc/haproxy/lb2.cfg"], m)),
            binary: t.string(m, "binary"),
            managed: t.string(m, "managed"),
            unit: t.string(m, "unit"),
            socket: t.string(m, "socket"),
            backends_min: t.integer(m, "backends_min", 0, 10_000),
            peers: t.string(m, "peers"),
            on_failure: t.string(m, "on_failure"),
            restarts: t.integer(m, "restarts", 0, 1_000),
            restart_window: t.string(m, "restart_window"),
            drain: t.string(m, "drain"),
            copy_changes: t.boolean(m, "copy_changes"),
        };
        if t.any("config").is_none() {
            t.missing(
                m,
                "config",
                &format!("set the path of the HAProxy configuration file, such as `config = \"{example}\"`"),
            );
        }
        t.finish(m);
        raw
    }
}

impl RawByNode {
    /// Reads the `device` key.
    pub fn device(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        t.any("device").and_then(|v| Self::read(&v, "device", ["eth0", "ens3"], m))
    }

    pub fn read(v: &Value<'_, '_>, key: &str, examples: [&str; 2], m: &mut Diagnostics<'_>) -> Option<Self> {
        match v.value {
            DeValue::String(s) => Some(Self::Everywhere(v.with(s.to_string()))),
            DeValue::Table(entries) => {
                let mut values = Vec::new();
                for (node, value) in Table::root(entries).entries() {
                    if let Some(value) = as_string(m, &format!("`{key}`"), &node.value, &value) {
                        values.push((node, value));
                    }
                }
                Some(Self::PerNode(v.span.clone(), values))
            }
            _ => {
                let [one, two] = examples;
                let help = format!(
                    "use `{key} = \"{one}\"`, or one value per node: `{key} = {{ lb1 = \"{one}\", lb2 = \"{two}\" }}`"
                );
                m.error(&v.span, format!("`{key}` must be a string, or a table with one string per node"), help);
                None
            }
        }
    }
}
