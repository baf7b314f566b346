//! Adds checks and notify scripts to a group. A script that only some nodes have runs only on those
//! nodes.

use std::{collections::BTreeSet, path::Path};

use baton_joining::writer::{Group, Section};

use super::{
    NodeConfig, checks, command,
    interfaces::Interfaces,
    matching::{Bundle, Router},
    settings::{NotifyScript, Settings},
    trackers::{Tracked, TrackerKind},
};
use crate::{
    Check, names,
    report::{Outcome, Report},
    shell,
};

/// How long a node refuses a group after a check failed there. It is short because keepalived
/// retries immediately.
const FAILURE_TIMEOUT: &str = "5s";

/// Merges equal keys. Returns the first value of each, with the names of the nodes that have it.
/// The list is empty if all nodes whose files are available have it.
fn merge<K: PartialEq, V>(nodes: &[NodeConfig], entries: Vec<(usize, K, V)>) -> Vec<(K, V, Vec<String>)> {
    let mut merged: Vec<(K, V, BTreeSet<usize>)> = Vec::new();
    for (node, key, value) in entries {
        match merged.iter_mut().find(|(known, ..)| *known == key) {
            Some((.., indexes)) => drop(indexes.insert(node)),
            None => merged.push((key, value, BTreeSet::from([node]))),
        }
    }
    let available = nodes.iter().filter(|node| node.settings.is_some()).count();
    let names = |indexes: BTreeSet<usize>| {
        if indexes.len() >= available {
            return Vec::new();
        }
        indexes.iter().map(|node| nodes[*node].name.clone()).collect()
    };
    merged.into_iter().map(|(key, value, indexes)| (key, value, names(indexes))).collect()
}

/// Returns everything that a bundle tracks on a node, once each.
fn tracked<'s>(bundle: &Bundle<'s>, node: usize) -> Vec<&'s Tracked> {
    let of_instances = bundle.routers.iter().filter_map(|router| router.by_node[node]).flat_map(|i| &i.tracked);
    let of_groups = bundle.sync_groups.iter().filter(|(of, _)| *of == node).flat_map(|(_, group)| &group.tracked);
    let mut seen = BTreeSet::new();
    of_instances.chain(of_groups).filter(|t| seen.insert((t.kind, &t.name, t.weight, t.reverse))).collect()
}

/// Returns, for each node, the priority that positive weights add while all checks pass.
pub(super) fn priority_bonuses(nodes: &[NodeConfig], bundle: &Bundle<'_>) -> Vec<i64> {
    let bonus = |(node, config): (usize, &NodeConfig)| {
        let settings = config.settings.as_ref()?;
        Some(tracked(bundle, node).into_iter().map(|tracked| checks::priority_bonus(tracked, settings)).sum())
    };
    let bonuses: Vec<Option<i64>> = nodes.iter().enumerate().map(bonus).collect();
    // Assume that a node without a file has the same checks.
    let usual = bonuses.iter().flatten().copied().next().unwrap_or(0);
    bonuses.into_iter().map(|bonus| bonus.unwrap_or(usual)).collect()
}

/// The checks of a bundle, before they are added to its group.
pub(super) struct Tracking<'s> {
    entries: Vec<(usize, &'s Settings, Tracked)>,
}

impl<'s> Tracking<'s> {
    /// Decides which interfaces make the group fail over. By default, Baton watches all client-facing
    /// interfaces. If keepalived ignored one of them, the group watches only its own, and gets checks
    /// for the others that keepalived tracked. A group that others follow must watch all of them.
    pub fn new(
        nodes: &'s [NodeConfig],
        interfaces: &Interfaces,
        bundle: &Bundle<'_>,
        has_followers: bool,
        group: &mut Group,
        report: &mut Report,
    ) -> Self {
        let is_plain_link =
            |settings: &Settings, t: &Tracked| t.kind == TrackerKind::Link && settings.weight_of(t) == (0, false);
        let (mut entries, mut ignores_interface) = (Vec::new(), false);
        for (node, settings) in nodes.iter().enumerate().filter_map(|(n, config)| Some((n, config.settings.as_ref()?)))
        {
            let clients = interfaces.client_interfaces(node);
            let mut all: Vec<Tracked> = tracked(bundle, node).into_iter().cloned().collect();
            for entry in all.iter_mut().filter(|entry| entry.kind == TrackerKind::Link) {
                entry.name = interfaces.local_name(node, entry.name.clone());
            }
            for instance in bundle.routers.iter().filter_map(|router| router.by_node[node]) {
                if instance.dont_track_primary {
                    continue;
                }
                let Some(name) = instance.interface.clone() else { continue };
                let (name, origin) = (interfaces.local_name(node, name), instance.interface_origin);
                if clients.contains(&name) {
                    all.push(Tracked { origin, kind: TrackerKind::Link, name, weight: None, reverse: None });
                } else if !all.iter().any(|entry| is_plain_link(settings, entry) && entry.name == name) {
                    let text = format!("{name} has no VIP, so the group no longer fails over when it goes down");
                    report.note(origin, Outcome::Changed, text);
                }
            }
            let own = interfaces.of_bundle(node, bundle);
            let is_tracked =
                |name: &String| all.iter().any(|entry| is_plain_link(settings, entry) && entry.name == *name);
            ignores_interface |= clients.iter().any(|name| !own.contains(name) && !is_tracked(name));
            entries.extend(all.into_iter().map(|entry| (node, settings, entry)));
        }
        let has_vips = bundle.routers.iter().flat_map(Router::instances).any(|(_, i)| !i.addresses.is_empty());
        let watches_own = ignores_interface && !has_followers && has_vips;
        if watches_own {
            group.settings.set("fronts", "own");
        } else if ignores_interface {
            let text = "the group now fails over when any client-facing interface goes down";
            bundle
                .routers
                .iter()
                .flat_map(Router::instances)
                .for_each(|(_, i)| report.note(i.origin, Outcome::Changed, text));
        }
        entries.retain(|(node, settings, entry)| {
            let watched = if watches_own {
                interfaces.of_bundle(*node, bundle)
            } else {
                interfaces.client_interfaces(*node).to_vec()
            };
            !(is_plain_link(settings, entry) && watched.contains(&entry.name))
        });
        Self { entries }
    }

    /// Adds the checks to the group. Returns the scripts that could not be read.
    pub fn add_checks(&self, nodes: &[NodeConfig], group: &mut Group, report: &mut Report) -> BTreeSet<String> {
        let (mut unread, mut translated) = (BTreeSet::new(), Vec::new());
        for (node, settings, tracked) in &self.entries {
            if let Some(check) = checks::translate(tracked, settings, &[], report) {
                translated.push((*node, check, (*settings, tracked)));
                unread.extend(unread_script(tracked, settings, report));
            }
        }
        for (_, (settings, tracked), only_on) in merge(nodes, translated) {
            let (kind, mut section) = match checks::translate(tracked, settings, &only_on, report) {
                Some(Check::Required(section)) => ("resource", section),
                Some(Check::Weighted(section)) => ("track", section),
                None => continue,
            };
            let is_taken = |name: &str| group.parts.iter().any(|(_, other)| other.text("name") == Some(name));
            section
                .set("name", names::unique(&tracked.name, |name| ["vip", "haproxy"].contains(&name) || is_taken(name)));
            group.add(kind, section);
        }
        if group.sections("resource").next().is_some() {
            group.settings.set("failure_timeout", FAILURE_TIMEOUT);
        }
        unread
    }
}

/// Returns the script of a check if it cannot be read. Reports a script that stops keepalived,
/// because it must fail instead.
fn unread_script(tracked: &Tracked, settings: &Settings, report: &mut Report) -> Option<String> {
    if tracked.kind != TrackerKind::Script {
        return None;
    }
    let tracker = settings.tracker(tracked)?;
    let script = command::script(&tracker.target)?;
    let Some(stops) = command::stops_keepalived(&script, Path::new(report.file_name(tracker.origin.file))) else {
        return Some(script);
    };
    if stops {
        let text = format!("{script} stops keepalived to trigger a failover; make it exit with status 1 instead");
        report.note(tracked.origin, Outcome::Changed, text);
    }
    None
}

/// The instance or sync group that a notify script belongs to.
#[derive(Clone, Copy)]
enum Subject<'s> {
    Instance(&'s str),
    SyncGroup(&'s str),
}

/// Adds the notify scripts of a bundle to its group. Returns whether any of them receives the
/// node's priority as an argument.
pub(super) fn add_notify_scripts(
    nodes: &[NodeConfig],
    bundle: &Bundle<'_>,
    group: &mut Group,
    report: &mut Report,
) -> bool {
    // keepalived calls a script once for each instance that names it.
    let of_instances = bundle.routers.iter().enumerate().flat_map(|(number, router)| {
        router.instances().map(move |(node, i)| (node, Some(number), Subject::Instance(&i.name), &i.notify_scripts))
    });
    let of_groups =
        bundle.sync_groups.iter().map(|(node, g)| (*node, None, Subject::SyncGroup(&g.name), &g.notify_scripts));
    let (mut translated, mut receives_priority) = (Vec::new(), false);
    for (node, router, subject, scripts) in of_instances.chain(of_groups) {
        // `notify` runs after the script for the specific state.
        let (generic, specific): (Vec<_>, Vec<_>) = scripts.iter().partition(|script| script.event == "notify");
        for script in specific.into_iter().chain(generic) {
            let Some((section, argv)) = notify(script, subject, &nodes[node], group.name(), report) else { continue };
            translated.push((node, (router, section, argv), ()));
            if script.event == "notify" && router.is_some() {
                receives_priority = true;
                if group.sections("track").next().is_some() {
                    let text = "the script's last argument is the priority that the node has while all checks pass";
                    report.note(script.origin, Outcome::Changed, text);
                }
            }
        }
    }
    for ((_, mut section, argv), (), only_on) in merge(nodes, translated) {
        let is_taken = |name: &str| group.sections("notify").any(|other| other.text("name") == Some(name));
        section.set("name", names::unique(section.text("name").unwrap_or_default(), is_taken));
        section.set("command", if only_on.is_empty() { argv } else { shell::only_on(&only_on, argv) });
        group.add("notify", section);
    }
    receives_priority
}

/// Returns the section of a notify script, and separately its command.
fn notify(
    script: &NotifyScript,
    subject: Subject<'_>,
    node: &NodeConfig,
    group: &str,
    report: &mut Report,
) -> Option<(Section, Vec<String>)> {
    let mut section = Section::default().with("name", script.event.as_str());
    let mut argv = command::to_argv(&script.line);
    match script.event.as_str() {
        "notify_master" => section.set("on", ["owner"]),
        "notify_backup" => section.set("on", ["standby"]),
        "notify_fault" => section.set("on", ["fault"]),
        "notify_stop" => section.set("on", ["stop"]),
        "notify" => {
            section.set("arguments", "keepalived");
            if let [shell, option, line] = &mut argv[..]
                && shell.ends_with("sh")
                && option == "-c"
                && *line == script.line
            {
                line.push_str(" \"$@\"");
                argv.push("sh".to_owned());
            }
            // Baton passes INSTANCE, the group's name, the state and the priority.
            match subject {
                Subject::Instance(name) if name == group => {}
                Subject::Instance(name) => argv = shell::with_arguments(argv, &["INSTANCE", name], "\"$3\" \"$4\""),
                Subject::SyncGroup(name) => {
                    section.set("on", ["owner", "standby", "fault"]);
                    argv = shell::with_arguments(argv, &["GROUP", name], "\"$3\" 0");
                }
            }
        }
        other => {
            let text = format!("`{other}` is not supported; use `baton events --follow` to receive every change");
            report.note(script.origin, Outcome::LeftOut, text);
            return None;
        }
    }
    let user = script.user.as_ref().or_else(|| node.settings.as_ref()?.script_user.as_ref());
    section.keys.extend(user.filter(|user| *user != "root").map(|user| ("user", user.as_str().into())));
    Some((section, argv))
}
