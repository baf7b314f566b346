//! Validates `[[group.haproxy]]`: the configuration file on each node, who starts HAProxy, and what
//! happens when it exits.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    path::PathBuf,
};

use crate::{
    group::node_named,
    model::{DrainMode, Haproxy, HaproxyFailurePolicy, ManagedBy, Voter},
    parse::{
        diagnostic::Diagnostics,
        raw::{RawByNode, RawHaproxy},
        reader::Located,
        values::{absolute, check_duration, choice, choice_or},
    },
};
use baton_types::ids::{Nanos, VoterId};

const DEFAULT_BINARY: &str = "/usr/sbin/haproxy";
const DEFAULT_UNIT: &str = "haproxy.service";
const DEFAULT_BACKENDS_MIN: u32 = 1;
const DEFAULT_RESTARTS: u32 = 3;
const DEFAULT_RESTART_WINDOW: Nanos = 60 * SECOND;
const SECOND: Nanos = 1_000_000_000;
/// A shorter window could not hold one restart of an HAProxy that takes a second to start. With
/// more than a day, restarts would effectively never expire.
const RESTART_WINDOW_RANGE: (Nanos, Nanos) = (SECOND, 86_400 * SECOND);

/// The last group that has named each configuration file on each node, and its section.
#[derive(Default)]
pub(crate) struct UsedConfigFiles(HashMap<(VoterId, PathBuf), (String, Haproxy)>);

/// Where the configuration names the file of each node.
type FileSpans<'a> = Vec<(&'a Voter, Range<usize>)>;

pub(crate) fn check(
    r: &RawHaproxy,
    group: &str,
    nodes: &[VoterId],
    voters: &BTreeMap<VoterId, Voter>,
    used_files: &mut UsedConfigFiles,
    m: &mut Diagnostics<'_>,
) -> Haproxy {
    let (config, spans) = check_config(r, nodes, voters, m);
    let managed = check_managed(r, m);
    let on_failure = choice(
        &r.on_failure,
        "on_failure",
        &[("move", HaproxyFailurePolicy::Move), ("restart", HaproxyFailurePolicy::Restart)],
        m,
    );
    let drain = choice(
        &r.drain,
        "drain",
        &[("auto", DrainMode::Auto), ("soft", DrainMode::Soft), ("leave", DrainMode::Leave)],
        m,
    );
    let number = |given: &Option<Located<i64>>, default| {
        given.as_ref().and_then(|n| u32::try_from(n.value).ok()).unwrap_or(default)
    };
    let restart_window =
        r.restart_window.as_ref().and_then(|w| check_duration(w, "restart_window", RESTART_WINDOW_RANGE, m));
    let socket = r.socket.as_ref().map(|s| absolute(s, "socket", "/run/haproxy/admin.sock", m));
    if let Some(peers) = r.peers.as_ref().filter(|p| p.value.is_empty() || p.value.contains(char::is_whitespace)) {
        let message = format!("invalid section name \"{}\" for `peers`", peers.value);
        m.error(
            &peers.span,
            message,
            "use the name of a `peers` section in the HAProxy configuration, or omit the key to use all sections",
        );
    }
    let section = Haproxy {
        config,
        binary: r
            .binary
            .as_ref()
            .map_or_else(|| PathBuf::from(DEFAULT_BINARY), |b| absolute(b, "binary", DEFAULT_BINARY, m)),
        managed,
        socket,
        backends_min: number(&r.backends_min, DEFAULT_BACKENDS_MIN),
        is_backends_min_explicit: r.backends_min.is_some(),
        peers: r.peers.as_ref().map(|p| p.value.clone()),
        on_failure,
        restarts: number(&r.restarts, DEFAULT_RESTARTS),
        restart_window: restart_window.unwrap_or(DEFAULT_RESTART_WINDOW),
        drain,
        copy_changes: r.copy_changes.as_ref().is_none_or(|given| given.value),
    };
    check_sharing(&section, group, spans, used_files, m);
    section
}

/// Returns the configuration file on each node of the group.
fn check_config<'a>(
    r: &RawHaproxy,
    nodes: &[VoterId],
    voters: &'a BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> (BTreeMap<VoterId, PathBuf>, FileSpans<'a>) {
    let example = "/etc/haproxy/haproxy.cfg";
    let nodes = nodes.iter().filter_map(|id| voters.get(id));
    let mut files = BTreeMap::new();
    let mut spans = Vec::new();
    match &r.config {
        None => {}
        Some(RawByNode::Everywhere(file)) => {
            let path = absolute(file, "config", example, m);
            spans = nodes.map(|node| (node, file.span.clone())).collect();
            files.extend(spans.iter().map(|(node, _)| (node.id, path.clone())));
        }
        Some(RawByNode::PerNode(span, table)) => {
            for (name, file) in table {
                node_named(name, voters, m);
                absolute(file, "config", example, m);
            }
            for node in nodes {
                match table.iter().find(|(name, _)| *name.value == *node.name) {
                    Some((_, file)) => {
                        files.insert(node.id, PathBuf::from(&file.value));
                        spans.push((node, file.span.clone()));
                    }
                    None => m.error(
                        span,
                        format!("HAProxy has no configuration file for node \"{}\"", node.name),
                        format!("add `{} = \"{example}\"`", node.name),
                    ),
                }
            }
        }
    }
    (files, spans)
}

/// Checks that the groups which share an instance agree on how it runs.
fn check_sharing(
    section: &Haproxy,
    group: &str,
    spans: FileSpans<'_>,
    used_files: &mut UsedConfigFiles,
    m: &mut Diagnostics<'_>,
) {
    for (node, span) in spans {
        let Some(file) = section.config.get(&node.id) else { continue };
        let before = used_files.0.insert((node.id, file.clone()), (group.to_owned(), section.clone()));
        let Some((other, theirs)) = before else { continue };
        let used = format!("{} is already used by group \"{other}\" on node \"{}\"", file.display(), node.name);
        if other == group {
            return m.error(&span, used, "remove one of the two sections");
        }
        if let Some(key) = section.instance_conflict(&theirs) {
            let help = "groups that name the same file share one HAProxy; give both sections the same value";
            return m.error(&span, format!("{used}, with a different {key}"), help);
        }
    }
}

fn check_managed(r: &RawHaproxy, m: &mut Diagnostics<'_>) -> ManagedBy {
    let by_systemd = choice_or(&r.managed, "managed", &[("process", false), ("systemd", true)], false, m);
    if !by_systemd {
        if let Some(unit) = &r.unit {
            let help = "add `managed = \"systemd\"` if systemd starts HAProxy, or remove `unit`";
            m.error(&unit.span, "`unit` applies only when systemd manages HAProxy", help);
        }
        return ManagedBy::Process;
    }
    for (given, key) in
        [(r.restarts.as_ref().map(|n| &n.span), "restarts"), (span(&r.restart_window), "restart_window")]
    {
        if let Some(given) = given {
            let help = "set `Restart=` and `StartLimitBurst=` in the unit instead";
            m.error(given, format!("`{key}` has no effect when systemd manages HAProxy"), help);
        }
    }
    let unit = r.unit.as_ref().map_or(DEFAULT_UNIT, |u| u.value.as_str());
    let plain = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    if let Some(given) = r.unit.as_ref()
        && (!unit.ends_with(".service") || !unit.chars().all(plain))
    {
        let message = format!("invalid service name \"{unit}\" for `unit`");
        m.error(&given.span, message, format!("use the full unit name, such as \"{DEFAULT_UNIT}\""));
    }
    ManagedBy::Systemd(unit.to_owned())
}

fn span(given: &Option<Located<String>>) -> Option<&Range<usize>> {
    given.as_ref().map(|g| &g.span)
}
