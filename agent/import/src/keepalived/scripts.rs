//! Adds checks and notify scripts to a group. A script that only some nodes have runs only on those
//! nodes.

use std::{collections::BTreeSet, path::Path};

use baton_joining::writer::{Group, Section, Value};

use super::{
    super::{
        names,
        report::{Outcome, Report},
    },
    NodeConfig,
    checks::{self, Check, Tracked, TrackerKind},
    command,
    interfaces::Interfaces,
    matching::{Bundle, Router},
    settings::{NotifyScript, Settings},
};

/// How long a node refuses a group after a check failed there. It is short because keepalived
/// retries immediately.
const FAILURE_TIMEOUT: &str = "5s";

/// A value and the indexes of the nodes that have it.
struct PerNode<T> {
    value: T,
    nodes: BTreeSet<usize>,
}

fn merge<T: PartialEq>(all: &mut Vec<PerNode<T>>, what: T, node: usize) {
    match all.iter_mut().find(|known| known.value == what) {
        Some(known) => drop(known.nodes.insert(node)),
        None => all.push(PerNode { value: what, nodes: BTreeSet::from([node]) }),
    }
}

/// Returns everything that a bundle's routers and sync groups track, each with its node's index.
fn tracked<'s>(bundle: &Bundle<'s>) -> Vec<(usize, &'s Tracked)> {
    let of_routers = bundle.routers.iter().flat_map(Router::instances);
    of_routers
        .flat_map(|(node, i)| i.tracked.iter().map(move |tracked| (node, tracked)))
        .chain(bundle.sync_groups.iter().flat_map(|(node, g)| g.tracked.iter().map(|tracked| (*node, tracked))))
        .collect()
}

/// Returns the names of the selected nodes, or nothing if they are all the nodes whose files are
/// available.
fn node_subset(all: &[NodeConfig], nodes: &BTreeSet<usize>) -> Vec<String> {
    let known = all.iter().filter(|node| node.settings.is_some()).count();
    if nodes.len() == known { Vec::new() } else { nodes.iter().map(|node| all[*node].name.clone()).collect() }
}

/// Returns, for each node, the priority that positive weights add while all checks pass, relative
/// to the lowest node.
pub(super) fn priority_bonuses(nodes: &[NodeConfig], bundle: &Bundle<'_>) -> Vec<i64> {
    let mut starts = vec![None::<i64>; nodes.len()];
    let mut seen: BTreeSet<(usize, TrackerKind, &str)> = BTreeSet::new();
    for (node, settings) in nodes.iter().enumerate().filter_map(|(n, node)| Some((n, node.settings.as_ref()?))) {
        let mine = tracked(bundle).into_iter().filter(|(of, t)| *of == node && seen.insert((node, t.kind, &t.name)));
        starts[node] = Some(mine.map(|(_, tracked)| checks::priority_bonus(tracked, settings)).sum());
    }
    // Assume that a node without a file has the same checks.
    let usual = starts.iter().flatten().copied().next().unwrap_or(0);
    let starts: Vec<i64> = starts.into_iter().map(|start| start.unwrap_or(usual)).collect();
    let least = starts.iter().copied().min().unwrap_or(0);
    starts.into_iter().map(|start| start - least).collect()
}

/// Returns whether the nodes have client-facing interfaces that the bundle does not use, and
/// keepalived tracks none of them.
pub(super) fn tracks_only_own_interfaces(interfaces: &Interfaces, bundle: &Bundle<'_>) -> bool {
    let instances = || bundle.routers.iter().flat_map(Router::instances);
    let is_foreign = |node: usize, device: &String| {
        let has = |router: &Router<'_>| {
            let mut addresses = router.instances().flat_map(|(_, i)| &i.addresses);
            addresses.any(|address| interfaces.for_address(node, router, &address.ip) == *device)
        };
        interfaces.client_interfaces(node).contains(device) && !bundle.routers.iter().any(has)
    };
    let links = tracked(bundle).into_iter().filter(|(_, t)| t.kind == TrackerKind::Link && t.weight.unwrap_or(0) == 0);
    let vrrp_interfaces = instances().filter_map(|(node, i)| Some((node, i.interface.clone()?)));
    let mut watched = links.map(|(node, t)| (node, t.name.clone())).chain(vrrp_interfaces);
    instances().any(|(node, _)| interfaces.client_interfaces(node).iter().any(|front| is_foreign(node, front)))
        && !watched.any(|(node, device)| is_foreign(node, &interfaces.local_name(node, device)))
}

/// Adds the checks of a bundle to its group. Returns the scripts that could not be read.
pub(super) fn checks(
    nodes: &[NodeConfig],
    interfaces: &Interfaces,
    bundle: &Bundle<'_>,
    group: &mut Group,
    report: &mut Report,
) -> BTreeSet<String> {
    let mut unread = BTreeSet::new();
    let mut all: Vec<PerNode<Check>> = Vec::new();
    for (node, tracked) in tracked(bundle) {
        let Some(settings) = &nodes[node].settings else { continue };
        let tracked = match tracked.kind {
            TrackerKind::Link => Tracked { name: interfaces.local_name(node, tracked.name.clone()), ..tracked.clone() },
            _ => tracked.clone(),
        };
        if let Some(check) = checks::translate(&tracked, settings, interfaces.client_interfaces(node), report) {
            merge(&mut all, check, node);
            unread.extend(unread_script(&tracked, settings, report));
        }
    }
    let (mut taken, mut has_weighted) = (Vec::<String>::new(), false);
    for PerNode { value: what, nodes: on } in all {
        let (kind, section) = match what {
            Check::Required(section) => ("resource", section),
            Check::Weighted(section) => ("track", section),
        };
        has_weighted |= kind == "track";
        let name = names::unique(section.text("name").unwrap_or_default(), |name| {
            ["vip", "haproxy"].contains(&name) || taken.iter().any(|n| n == name)
        });
        taken.push(name.clone());
        group.add(kind, restrict_to_nodes(renamed(section, name), &node_subset(nodes, &on)));
    }
    if group.sections("resource").next().is_some() {
        group.settings = std::mem::take(&mut group.settings).with("failure_timeout", FAILURE_TIMEOUT);
    }
    // keepalived compares the sums, so any difference moves the group.
    if has_weighted && !group.settings.keys.iter().any(|(key, _)| *key == "stickiness") {
        group.settings = std::mem::take(&mut group.settings).with("stickiness", 0);
    }
    unread
}

/// Returns the script of a check if it cannot be read. Reports a script that stops keepalived,
/// because it must fail instead.
fn unread_script(tracked: &Tracked, settings: &Settings, report: &mut Report) -> Option<String> {
    let probe =
        settings.trackers.get(&(tracked.kind, tracked.name.clone())).filter(|_| tracked.kind == TrackerKind::Script)?;
    let script = command::script(&probe.target)?;
    match command::stops_keepalived(&script, Path::new(report.file_name(probe.origin.file))) {
        None => return Some(script),
        Some(true) => {
            let text = format!("{script} stops keepalived to trigger a failover; make it exit with status 1 instead");
            report.note(tracked.origin, Outcome::Changed, text);
        }
        Some(false) => {}
    }
    None
}

fn renamed(mut section: Section, name: String) -> Section {
    section.keys.iter_mut().filter(|(key, _)| *key == "name").for_each(|(_, value)| *value = name.clone().into());
    section
}

/// Restricts a check or notify script to some nodes. On other nodes the command does nothing and
/// succeeds.
fn restrict_to_nodes(mut section: Section, nodes: &[String]) -> Section {
    if nodes.is_empty() {
        return section;
    }
    for (key, value) in &mut section.keys {
        let program = match (&*key, &*value) {
            (&"command", Value::List(words)) => words.clone(),
            (key, Value::Text(what)) => match command::equivalent_command(key, what) {
                Some(words) => words,
                None => continue,
            },
            _ => continue,
        };
        let case = format!("case $BATON_NODE in {}) exec \"$@\";; esac", nodes.join("|"));
        let shell = ["/bin/sh", "-c", &case, "sh"].map(str::to_owned);
        (*key, *value) = ("command", shell.into_iter().chain(program).collect::<Vec<_>>().into());
    }
    section
}

/// Adds the notify scripts of a bundle to its group.
pub(super) fn add_notify_scripts(nodes: &[NodeConfig], bundle: &Bundle<'_>, group: &mut Group, report: &mut Report) {
    let of_routers =
        bundle.routers.iter().flat_map(Router::instances).map(|(node, i)| (node, false, &i.notify_scripts));
    let of_groups = bundle.sync_groups.iter().map(|(node, g)| (*node, true, &g.notify_scripts));
    let mut all: Vec<PerNode<Section>> = Vec::new();
    for (node, of_group, add_notify_scripts) in of_routers.chain(of_groups) {
        for script in add_notify_scripts {
            if let Some(section) = notify(script, of_group, &nodes[node], report) {
                merge(&mut all, section, node);
            }
        }
    }
    for PerNode { value: what, nodes: on } in all {
        let taken = |name: &str| group.sections("notify").any(|other| other.text("name") == Some(name));
        let name = names::unique(what.text("name").unwrap_or_default(), taken);
        group.add("notify", restrict_to_nodes(renamed(what, name), &node_subset(nodes, &on)));
    }
}

fn notify(script: &NotifyScript, of_group: bool, node: &NodeConfig, report: &mut Report) -> Option<Section> {
    let state = match script.event.as_str() {
        "notify" => None,
        "notify_master" => Some("owner"),
        "notify_backup" => Some("standby"),
        "notify_fault" => Some("fault"),
        "notify_stop" => Some("stop"),
        other => {
            let text = format!("`{other}` is not supported; use `baton events --follow` to receive every change");
            report.note(script.origin, Outcome::LeftOut, text);
            return None;
        }
    };
    report.note(script.origin, Outcome::Converted, "[[group.notify]]");
    if of_group && state.is_none() {
        report.note(script.origin, Outcome::Changed, "the script's first argument is INSTANCE instead of GROUP");
    }
    let mut section = Section::default().with("name", script.event.as_str());
    section.keys.extend(state.map(|state| ("on", [state].into())));
    section = section.with("command", command::to_argv(&script.line));
    if state.is_none() {
        section = section.with("arguments", "keepalived");
    }
    let script_user = || node.settings.as_ref().and_then(|settings| settings.script_user.clone());
    let user = script.user.clone().or_else(script_user);
    section.keys.extend(user.filter(|user| user != "root").map(|user| ("user", user.into())));
    Some(section)
}
