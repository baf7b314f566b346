//! Validates `[[group.resource]]`: the keys that all kinds share, and the start order. Each kind
//! reads its other keys itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
};

use super::{
    cluster::{check_duration, check_name},
    diagnostic::Diagnostics,
    haproxy::choice,
    kinds::{self, Kind},
    model::{FailurePolicy, Resource},
    reader::{Located, Table, as_string},
};
use baton_cluster::ids::{MILLISECOND, Nanos};
use toml::de::DeValue;

/// The resource name of a group's VIPs, for use in `requires`.
pub const ADDRESSES: &str = "vip";
/// The resource name of a group's HAProxy instances.
pub const HAPROXY: &str = "haproxy";
/// The maximum number of resources per group. A longer list should be split into several groups.
const RESOURCES_MAX: usize = 64;
const TIMEOUT_RANGE: (Nanos, Nanos) = (100 * MILLISECOND, 24 * 3_600_000 * MILLISECOND);
const INTERVAL_RANGE: (Nanos, Nanos) = (100 * MILLISECOND, 24 * 3_600_000 * MILLISECOND);

/// A `[[group.resource]]` section whose kind-specific keys have already been read.
#[derive(Debug)]
pub(super) struct RawResource {
    pub(super) span: Range<usize>,
    pub(super) name: Option<Located<String>>,
    pub(super) kind: Option<Kind>,
    /// What the resource appears to do with exclusive storage, for a section that has other errors.
    pub(super) likely_storage: Option<String>,
    requires: Option<Located<Vec<Located<String>>>>,
    on_failure: Option<Located<String>>,
    start_timeout: Option<Located<String>>,
    stop_timeout: Option<Located<String>>,
    monitor_timeout: Option<Located<String>>,
    monitor_interval: Option<Located<String>>,
    everywhere: Option<Located<bool>>,
}

impl RawResource {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let name =
            t.required(m, "name", "give the resource a name that is unique in the group, such as `name = \"data\"`");
        let kind = t.required(m, "kind", "set the resource kind, such as `kind = \"script\"`");
        let mut raw = Self {
            span: t.span().clone(),
            name,
            kind: None,
            likely_storage: kind.as_ref().and_then(|kind| likely_storage(&kind.value, &t)),
            requires: t.strings(m, "requires", "[\"data\"]"),
            on_failure: t.string(m, "on_failure"),
            start_timeout: t.string(m, "start_timeout"),
            stop_timeout: t.string(m, "stop_timeout"),
            monitor_timeout: t.string(m, "monitor_timeout"),
            monitor_interval: t.string(m, "monitor_interval"),
            everywhere: t.boolean(m, "everywhere"),
        };
        match &kind {
            Some(kind) => raw.kind = kinds::read(kind, &mut t, m),
            // Without a kind, the valid keys are unknown.
            None => t.allow_unknown_keys(),
        }
        t.finish(m);
        raw
    }
}

/// Guesses a resource's use of storage, so that an error in the resource does not hide a missing
/// fence.
fn likely_storage(kind: &str, t: &Table<'_, '_>) -> Option<String> {
    let text = |key: &str| t.inner().get(key).and_then(|value| value.get_ref().as_str());
    match kind {
        "filesystem" => {
            text("device").filter(|d| d.starts_with("/dev/") || d.contains('=')).map(|d| format!("mounts {d}"))
        }
        "lvm" => Some("activates volumes".to_owned()),
        "drbd" => Some("writes to a replicated disk".to_owned()),
        "libvirt" => Some("runs a VM that writes to its disks".to_owned()),
        "rbd" if text("snapshot").is_none() => Some("maps an image".to_owned()),
        _ => None,
    }
}

/// Validates the resources of one group, and returns them in file order.
pub(super) fn check(raw: &[RawResource], m: &mut Diagnostics<'_>) -> Vec<Resource> {
    if let Some(surplus) = raw.get(RESOURCES_MAX) {
        let message = format!("too many resources in the group: {}", raw.len());
        m.error(
            &surplus.span,
            message,
            format!("the maximum is {RESOURCES_MAX}; split the group, and order the parts with `after`"),
        );
    }
    let raw = raw.get(..RESOURCES_MAX).unwrap_or(raw);
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for name in raw.iter().filter_map(|r| r.name.as_ref()) {
        check_name(name, "resource name", m);
        if name.value == ADDRESSES || name.value == HAPROXY {
            let message = format!(
                "the name \"{}\" is reserved for the group's {}",
                name.value,
                if name.value == ADDRESSES { "VIPs" } else { "HAProxy" }
            );
            m.error(&name.span, message, "give the resource another name");
        } else if !seen.insert(&name.value) {
            m.error(&name.span, format!("duplicate resource name \"{}\"", name.value), "use a unique name");
        }
    }
    let mut checked = Vec::new();
    let mut previous: Option<&str> = None;
    for r in raw {
        let requires = check_requires(r, previous, &seen, m);
        previous = r.name.as_ref().map(|n| n.value.as_str());
        let (Some(name), Some(kind)) = (&r.name, &r.kind) else { continue };
        let defaults = kind.keys().default_timeouts();
        let time = |given: &Option<Located<String>>, key, bounds, defaults, m: &mut Diagnostics<'_>| {
            given.as_ref().and_then(|d| check_duration(d, key, bounds, m)).unwrap_or(defaults)
        };
        checked.push(Resource {
            name: name.value.clone(),
            kind: kind.clone(),
            requires,
            on_failure: choice(
                &r.on_failure,
                "on_failure",
                &[
                    ("restart", FailurePolicy::Restart),
                    ("move", FailurePolicy::Move),
                    ("ignore", FailurePolicy::Ignore),
                ],
                m,
            ),
            start_timeout_ns: time(&r.start_timeout, "start_timeout", TIMEOUT_RANGE, defaults.start, m),
            stop_timeout_ns: time(&r.stop_timeout, "stop_timeout", TIMEOUT_RANGE, defaults.stop, m),
            monitor_timeout_ns: time(&r.monitor_timeout, "monitor_timeout", TIMEOUT_RANGE, defaults.monitor, m),
            monitor_interval_ns: time(&r.monitor_interval, "monitor_interval", INTERVAL_RANGE, defaults.interval, m),
            everywhere: check_everywhere(r, kind, m),
        });
    }
    kinds::link_siblings(checked.iter_mut().map(|resource| &mut resource.kind));
    check_cycles(raw, &checked, m);
    check_replicas(raw, &checked, m);
    check_migrating(raw, &checked, m);
    checked
}

/// Returns the value of `everywhere`, which only plain services support.
fn check_everywhere(r: &RawResource, kind: &Kind, m: &mut Diagnostics<'_>) -> bool {
    let Some(given) = r.everywhere.as_ref().filter(|given| given.value) else { return false };
    let help = match kind {
        _ if kind.keys().may_run_everywhere() => return true,
        Kind::Check(_) => "use `scope = \"node\"` to run the check on every node",
        Kind::Ocf(_) => "use `replicas = true` to run it on every node and promote it on the owner",
        _ => "remove `everywhere`; it applies to the kinds systemd, process, script and ocf",
    };
    m.error(&given.span, format!("this resource of kind \"{}\" does not support `everywhere`", kind.word()), help);
    false
}

/// Checks that a resource that runs on every node requires nothing that runs only on the owner.
fn check_replicas(raw: &[RawResource], resources: &[Resource], m: &mut Diagnostics<'_>) {
    let replicates = |name: &str| resources.iter().any(|r| r.name == name && r.replicates());
    for r in resources.iter().filter(|r| r.replicates()) {
        let Some(required) = r.requires.iter().find(|name| !replicates(name)) else { continue };
        let Some(section) = raw.iter().find(|o| o.name.as_ref().is_some_and(|n| n.value == r.name)) else { continue };
        let message = format!(
            "\"{}\" runs on every node of the group, but requires \"{required}\", which runs only on the owner",
            r.name
        );
        m.error(&section.span, message, "list it first, or set `requires = []`");
    }
}

/// Checks the rules for live migration. A migrating resource is briefly on both nodes, so
/// everything that it requires must be as well.
fn check_migrating(raw: &[RawResource], resources: &[Resource], m: &mut Diagnostics<'_>) {
    let mut migrating = resources.iter().filter(|r| r.kind.migrates());
    let Some(first) = migrating.next() else { return };
    let section = |of: &Resource| raw.iter().find(|r| r.name.as_ref().is_some_and(|n| n.value == of.name));
    if let Some(section) = migrating.next().and_then(section) {
        let message = format!("`migrate` is set for more than one VM in the group (also for \"{}\")", first.name);
        m.error(
            &section.span,
            message,
            "use one group per VM; otherwise a VM that fails to migrate would block one that has already moved",
        );
    }
    if let (Some(required), Some(section)) =
        (first.requires.iter().find(|n| *n != ADDRESSES && *n != HAPROXY), section(first))
    {
        let message = format!(
            "\"{}\" cannot be live-migrated because it requires \"{required}\", which runs on only one node at a time",
            first.name
        );
        let help = "remove `migrate`, so that the VM shuts down for a switchover, or put its disks on storage outside \
            the group that both nodes can access at the same time (NFS, or Ceph through QEMU)";
        m.error(&section.span, message, help);
    }
}

fn check_requires(
    r: &RawResource,
    previous: Option<&str>,
    names: &BTreeSet<&str>,
    m: &mut Diagnostics<'_>,
) -> Vec<String> {
    let Some(given) = &r.requires else {
        return previous.map(str::to_owned).into_iter().collect();
    };
    let mut requires = Vec::new();
    for name in &given.value {
        let own = r.name.as_ref().is_some_and(|n| n.value == name.value);
        let special = name.value == ADDRESSES || name.value == HAPROXY;
        if own {
            m.error(
                &name.span,
                "the resource requires itself",
                "list the other resources that must start first, or use `[]`",
            );
        } else if !special && !names.contains(name.value.as_str()) {
            let hint = m.hint(&name.value, names.iter().copied());
            m.error(
                &name.span,
                format!("unknown resource \"{}\"{hint}", name.value),
                format!("list resources of this group, or \"{ADDRESSES}\" for its VIPs"),
            );
        } else if !requires.contains(&name.value) {
            requires.push(name.value.clone());
        }
    }
    requires
}

/// Reports dependency cycles, whose resources would never start.
fn check_cycles(raw: &[RawResource], resources: &[Resource], m: &mut Diagnostics<'_>) {
    let mut started: BTreeSet<&str> = BTreeSet::from([ADDRESSES, HAPROXY]);
    loop {
        let before = started.len();
        for r in resources {
            if r.requires
                .iter()
                .all(|name| started.contains(name.as_str()) || !resources.iter().any(|o| o.name == *name))
            {
                started.insert(&r.name);
            }
        }
        if started.len() == before {
            break;
        }
    }
    let stuck: Vec<&str> = resources.iter().map(|r| r.name.as_str()).filter(|n| !started.contains(n)).collect();
    let section = stuck.first().and_then(|name| raw.iter().find(|r| r.name.as_ref().is_some_and(|n| n.value == *name)));
    if let Some(section) = section {
        let message = format!("these resources cannot start because of a dependency cycle: {}", stuck.join(", "));
        m.error(&section.span, message, "remove an entry from `requires` to break the cycle");
    }
}

/// Reads `environment = { NAME = "value" }`.
pub(super) fn environment(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> BTreeMap<String, String> {
    let Some(v) = t.any("environment") else { return BTreeMap::new() };
    let DeValue::Table(entries) = v.value else {
        m.error(&v.span, "`environment` must be a table of strings", "use `environment = { LANG = \"C\" }`");
        return BTreeMap::new();
    };
    let mut environment = BTreeMap::new();
    for (name, value) in Table::root(entries).entries() {
        let Some(value) = as_string(m, "`environment`", &name.value, &value) else { continue };
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if name.value.is_empty()
            || name.value.starts_with(|c: char| c.is_ascii_digit())
            || !name.value.chars().all(plain)
        {
            m.error(
                &name.span,
                format!("invalid environment variable name \"{}\"", name.value),
                "use letters, digits and \"_\"",
            );
        } else if value.value.contains('\0') {
            m.error(&value.span, "an environment variable cannot contain a NUL byte", "remove it");
        } else {
            environment.insert(name.value, value.value);
        }
    }
    environment
}

/// Reads a required command: the absolute path of an executable and its arguments. No shell is
/// involved, and a single string is an executable without arguments.
pub(super) fn command(
    t: &mut Table<'_, '_>,
    key: &'static str,
    example: &str,
    m: &mut Diagnostics<'_>,
) -> Option<Vec<String>> {
    let help = format!(
        "list the executable and its arguments (no shell is used), such as `{key} = [\"{example}\", \"--flag\"]`"
    );
    let Some(v) = t.any(key) else {
        t.missing(m, key, &help);
        return None;
    };
    let argv = match v.value {
        DeValue::String(line) if is_command_line(line) => {
            let message = format!(
                "`{key}` is a command line in a single string, which would be treated as the name of an executable"
            );
            m.error(&v.span, message, suggest_argument_list(key, line));
            return None;
        }
        DeValue::String(program) => vec![program.to_string()],
        _ => t.strings(m, key, &format!("[\"{example}\"]"))?.value.into_iter().map(|argument| argument.value).collect(),
    };
    if let [line] = &argv[..]
        && is_command_line(line)
    {
        let message = format!(
            "`{key}` is a command line in a single list item, which would be treated as the name of an \
                     executable"
        );
        m.error(&v.span, message, suggest_argument_list(key, line));
        return None;
    }
    let absolute = argv.first().is_some_and(|program| Path::new(program).is_absolute());
    if !absolute || argv.iter().any(|argument| argument.contains('\0')) {
        let given = argv.first().map_or_else(String::new, |program| format!("\"{}\"", program.escape_debug()));
        m.error(&v.span, format!("`{key}` must begin with the absolute path of an executable: {given}"), help);
        return None;
    }
    Some(argv)
}

fn suggest_argument_list(key: &str, line: &str) -> String {
    let argv: Vec<String> = line.split_whitespace().map(|argument| format!("{argument:?}")).collect();
    format!("use one list item per argument: `{key} = [{}]`", argv.join(", "))
}

/// Returns whether a string is an executable with arguments, as opposed to a path that contains a
/// space.
fn is_command_line(text: &str) -> bool {
    let Some((program, rest)) = text.trim().split_once(char::is_whitespace) else { return false };
    let next = rest.split_whitespace().next().unwrap_or_default();
    let continues_path = next.contains('/') && !next.starts_with(['/', '-', '.']) && !next.contains(':');
    Path::new(program).is_absolute() && !continues_path && !Path::new(text).is_file()
}

/// Splits "host:port". An IPv6 address must be in brackets.
pub(super) fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0 && text.bytes().last().is_some_and(|b| b.is_ascii_digit()))?;
    let good = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
        Some(v6) => v6.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
    };
    good.then_some((host, port))
}

/// Validates a value of the form "host:port".
pub(super) fn host_port(given: &Located<String>, key: &str, m: &mut Diagnostics<'_>) -> Option<String> {
    if split_host_port(&given.value).is_none() {
        let message = format!("invalid host and port \"{}\" for `{key}`", given.value.escape_debug());
        m.error(&given.span, message, format!("use the form `{key} = \"127.0.0.1:5432\"` or \"[::1]:5432\""));
        return None;
    }
    Some(given.value.clone())
}
