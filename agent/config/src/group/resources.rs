//! Validates `[[group.resource]]`: the keys that all kinds share, and the start order. Each kind
//! reads its other keys itself.

use std::{collections::BTreeSet, ops::Range};

use crate::{
    cluster::check_name,
    kind::{self, KindParser, ResourceKind},
    model::{FailurePolicy, Resource},
    parse::{
        diagnostic::Diagnostics,
        reader::{Located, Table},
        values::{check_duration, choice},
    },
};
use baton_types::ids::{MILLISECOND, Nanos};

/// The resource name of a group's VIPs, for use in `requires`.
pub const ADDRESSES: &str = "vip";
/// The resource name of a group's HAProxy instances.
pub const HAPROXY: &str = "haproxy";
/// The kinds that have their own section, and whose name is therefore also the resource name.
pub const SECTION_KINDS: [&str; 2] = [ADDRESSES, HAPROXY];
/// The maximum number of resources per group. A longer list should be split into several groups.
const RESOURCES_MAX: usize = 64;
const TIMEOUT_RANGE: (Nanos, Nanos) = (100 * MILLISECOND, 24 * 3_600_000 * MILLISECOND);
const INTERVAL_RANGE: (Nanos, Nanos) = (100 * MILLISECOND, 24 * 3_600_000 * MILLISECOND);

/// A `[[group.resource]]` section whose kind-specific keys have already been read.
#[derive(Debug)]
pub(crate) struct RawResource {
    pub(crate) span: Range<usize>,
    pub(crate) name: Option<Located<String>>,
    pub(crate) kind: Option<ResourceKind>,
    /// What the resource appears to do with exclusive storage, for a section that has other errors.
    pub(crate) likely_storage: Option<String>,
    requires: Option<Located<Vec<Located<String>>>>,
    on_failure: Option<Located<String>>,
    start_timeout: Option<Located<String>>,
    stop_timeout: Option<Located<String>>,
    monitor_timeout: Option<Located<String>>,
    monitor_interval: Option<Located<String>>,
    everywhere: Option<Located<bool>>,
}

impl RawResource {
    pub fn read(mut t: Table<'_, '_>, kinds: &[KindParser], m: &mut Diagnostics<'_>) -> Self {
        let name =
            t.required(m, "name", "give the resource a name that is unique in the group, such as `name = \"data\"`");
        let kind = t.required(m, "kind", "set the resource kind, such as `kind = \"script\"`");
        let mut raw = Self {
            span: t.span().clone(),
            name,
            kind: None,
            likely_storage: None,
            requires: t.strings(m, "requires", "[\"data\"]"),
            on_failure: t.string(m, "on_failure"),
            start_timeout: t.string(m, "start_timeout"),
            stop_timeout: t.string(m, "stop_timeout"),
            monitor_timeout: t.string(m, "monitor_timeout"),
            monitor_interval: t.string(m, "monitor_interval"),
            everywhere: t.boolean(m, "everywhere"),
        };
        match &kind {
            Some(name) => match kind::parse(kinds, name, &mut t, m) {
                Ok(kind) => raw.kind = Some(kind),
                Err(storage) => raw.likely_storage = storage,
            },
            // Without a kind, the valid keys are unknown.
            None => t.allow_unknown_keys(),
        }
        t.finish(m);
        raw
    }
}

/// Validates the resources of one group, and returns them in file order.
pub(crate) fn check(raw: &[RawResource], m: &mut Diagnostics<'_>) -> Vec<Resource> {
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
        if SECTION_KINDS.contains(&name.value.as_str()) {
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
        let defaults = kind.properties().timeouts;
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
    check_cycles(raw, &checked, m);
    check_replicas(raw, &checked, m);
    check_migrating(raw, &checked, m);
    checked
}

/// Returns the value of `everywhere`, which only plain services support.
fn check_everywhere(r: &RawResource, kind: &ResourceKind, m: &mut Diagnostics<'_>) -> bool {
    let Some(given) = r.everywhere.as_ref().filter(|given| given.value) else { return false };
    let Err(help) = kind.properties().everywhere else { return true };
    m.error(&given.span, format!("this resource of kind \"{}\" does not support `everywhere`", kind.name()), help);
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
    let mut migrating = resources.iter().filter(|r| r.kind.properties().migrates);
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
        (first.requires.iter().find(|n| !SECTION_KINDS.contains(&n.as_str())), section(first))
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
        let special = SECTION_KINDS.contains(&name.value.as_str());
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
    let mut started: BTreeSet<&str> = BTreeSet::from(SECTION_KINDS);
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
