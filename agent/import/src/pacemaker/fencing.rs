//! Translates fence devices, and chooses the fencing method of each group.

use std::collections::BTreeMap;

use baton_host::secrets::is_secret_fence_parameter;
use baton_joining::writer::{Section, Value};

use super::{
    bundles::Bundle,
    document::Element,
    groups::Cluster,
    kinds::{self, Storage, Translated},
    nodes::Member,
    operations,
    resources::Primitive,
};
use crate::{names, report::Outcome};

pub(super) const WATCHDOG: &str = "SBD is replaced by `fence = [\"watchdog\"]` in groups with shared storage, unless \
    every node has a fence device; disable sbd, which holds the watchdog, and see docs/how-to/fencing.md";
/// Agents for devices that control a single machine and therefore have no plugs.
const PER_NODE_AGENTS: [&str; 12] = [
    "fence_ipmilan",
    "fence_ipmilanplus",
    "fence_idrac",
    "fence_drac5",
    "fence_ilo",
    "fence_ilo2",
    "fence_ilo3",
    "fence_ilo4",
    "fence_ilo5",
    "fence_imm",
    "fence_redfish",
    "fence_rsa",
];
const WATCHDOG_AGENTS: [&str; 3] = ["fence_sbd", "external/sbd", "fence_watchdog"];
/// Agents that do not cut the power.
const OTHER_AGENTS: [&str; 4] = ["fence_kdump", "fence_scsi", "fence_mpath", "fence_heuristics_ping"];
/// Parameters that Baton sets itself or does not support.
const RESERVED_PARAMETERS: [&str; 7] = ["action", "option", "nodename", "plug", "port", "delay", "hostlist"];
/// Higher fencing levels are merged into this one.
const LEVELS_MAX: i64 = 9;

/// The fencing that the cluster has.
pub(super) struct Fencing {
    pub devices: Vec<Section>,
    /// Whether every node has a device that can power it off.
    pub covers_all_nodes: bool,
    pub has_watchdog: bool,
}

pub(super) fn translate(cluster: &Cluster<'_>, questions: &mut Vec<String>) -> Fencing {
    let levels = levels(cluster.configuration);
    let mut fencing =
        Fencing { devices: Vec::new(), covers_all_nodes: false, has_watchdog: cluster.properties.uses_watchdog };
    let mut found = Vec::new();
    for (unit, p) in cluster.units.iter().flat_map(|unit| unit.primitives.iter().map(move |p| (unit, p))) {
        if p.class != "stonith" {
            continue;
        } else if unit.is_stopped {
            p.element.note_tree(Outcome::LeftOut, "the fence device is stopped");
        } else if WATCHDOG_AGENTS.contains(&p.agent) {
            p.element.note_tree(Outcome::Changed, WATCHDOG);
            fencing.has_watchdog = true;
        } else {
            let is_taken = |name: &str| fencing.devices.iter().any(|other| other.text("name") == Some(name));
            match device(p, &names::unique(p.element.id(), is_taken), &cluster.members, questions) {
                Ok((device, nodes)) => {
                    fencing.devices.push(device);
                    found.push((nodes, levels.get(p.element.id()).copied()));
                }
                Err(reason) => p.element.note_tree(Outcome::LeftOut, reason),
            }
        }
    }
    // Without a topology, Pacemaker tries a node's devices in turn, and one success is enough.
    for (at, device) in fencing.devices.iter_mut().enumerate() {
        let alternatives = found.iter().filter(|(nodes, _)| nodes.iter().any(|node| found[at].0.contains(node)));
        let next = alternatives.filter_map(|(_, level)| *level).max().map_or(1, |last| LEVELS_MAX.min(last + 1));
        let level = *found[at].1.get_or_insert(next);
        device.keys.extend((level > 1).then(|| ("level", level.into())));
    }
    fencing.covers_all_nodes =
        cluster.members.iter().all(|member| found.iter().any(|(nodes, _)| nodes.contains(&member.name)));
    fencing
}

/// Returns the topology level of each device.
fn levels(configuration: Element<'_>) -> BTreeMap<&str, i64> {
    let mut levels = BTreeMap::new();
    for level in configuration.child("fencing-topology").map(|t| t.children(&["fencing-level"])).unwrap_or_default() {
        level.note_tree(Outcome::Converted, "`level` in [[fence_device]]");
        let index = level.get("index").and_then(|index| index.parse().ok()).unwrap_or(1).clamp(1, LEVELS_MAX);
        for device in level.get("devices").unwrap_or_default().split(',').map(str::trim) {
            let first = *levels.entry(device).or_insert(index);
            if first != index {
                level.note(Outcome::Changed, format!("{device} has one level for all nodes, which is {first}"));
            }
        }
    }
    levels
}

/// Returns a `[[fence_device]]` and the nodes that it can fence.
fn device(
    p: &Primitive<'_>,
    name: &str,
    members: &[Member<'_>],
    questions: &mut Vec<String>,
) -> Result<(Section, Vec<String>), String> {
    let is_cluster_glue = p.agent == "external/ipmi";
    let agent = if is_cluster_glue { "fence_ipmilan" } else { p.agent };
    if !agent.starts_with("fence_") {
        return Err(format!(
            "{agent} is a cluster-glue plugin, which Baton cannot run; add a [[fence_device]] with the `fence_*` \
             agent for the same device (docs/how-to/fencing.md)"
        ));
    }
    if OTHER_AGENTS.contains(&agent) {
        return Err(format!(
            "{agent} is not a power fencing agent; use one such as `fence_ipmilan` (docs/how-to/fencing.md)"
        ));
    }
    let plugs = plugs(p, agent, members);
    if plugs.is_empty() {
        return Err("the device does not list its nodes (`pcmk_host_list`); add a [[fence_device]] manually".to_owned());
    }
    let nodes: Vec<String> = plugs.iter().map(|(node, _)| node.clone()).collect();
    let mut device = Section::default().with("name", name).with("agent", agent);
    if plugs.iter().all(|(_, plugs)| plugs.is_empty()) {
        device.set("nodes", nodes.clone());
    } else {
        device.set("plugs", Value::Table(plugs.into_iter().map(|(node, plugs)| (node, plugs.into())).collect()));
    }
    p.parameters.take(|pair| pair.name == "pcmk_host_check" && pair.value == "static-list");
    let passed = p.parameters.take(|pair| {
        !pair.name.starts_with("pcmk_")
            && !RESERVED_PARAMETERS.contains(&pair.name)
            && !pair.value.contains(char::is_control)
    });
    let mut passed: Vec<(&str, &str)> = passed.iter().map(|pair| (pair.name, pair.value)).collect();
    if is_cluster_glue {
        p.element.note(Outcome::Changed, "external/ipmi was replaced with the equivalent fence_ipmilan");
        passed = passed.into_iter().filter_map(convert_cluster_glue_parameter).collect();
    }
    let (secrets, plain): (Vec<_>, Vec<_>) = passed.into_iter().partition(|(name, _)| is_secret_fence_parameter(name));
    if !plain.is_empty() {
        device.set("parameters", Value::Table(plain.iter().map(|(k, v)| ((*k).to_owned(), (*v).into())).collect()));
    }
    let mut files = Vec::new();
    for (key, _) in secrets {
        let file = format!("/etc/baton/{name}.{key}");
        questions.push(format!(
            "the secret file {file}; create it on all members with mode 0600, containing `{key}` for fence device {name}"
        ));
        files.push((key.to_owned(), file.into()));
    }
    if !files.is_empty() {
        device.set("secrets", Value::Table(files));
    }
    p.element.note(Outcome::Converted, "[[fence_device]]");
    operations::report_replaced(p, "Baton monitors fence devices itself");
    Ok((device, nodes))
}

fn convert_cluster_glue_parameter<'c>((name, value): (&'c str, &'c str)) -> Option<(&'c str, &'c str)> {
    Some(match name {
        "hostname" | "passwd_method" => return None,
        "ipaddr" => ("ip", value),
        "userid" => ("username", value),
        "passwd" => ("password", value),
        "priv" => ("privlvl", value),
        "interface" => ("lanplus", if value == "lanplus" { "1" } else { "0" }),
        _ => (name, value),
    })
}

/// Returns the nodes that a device can fence, each with its plugs.
fn plugs(p: &Primitive<'_>, agent: &str, members: &[Member<'_>]) -> Vec<(String, Vec<String>)> {
    let node = |host: &str| members.iter().find(|member| member.uname == host).map(|member| member.name.clone());
    let words = |text: &str| -> Vec<String> {
        text.split([' ', ',', ';', '\t']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    let is_per_node = PER_NODE_AGENTS.contains(&agent);
    let list = match p.parameters.get(&["pcmk_host_list"]) {
        None if p.agent == "external/ipmi" => p.parameters.peek(&["hostname"]),
        list => list,
    };
    let hosts = words(list.unwrap_or_default());
    // "node1:1;node2:2,3"
    let map = p.parameters.get(&["pcmk_host_map"]);
    let entries = map.unwrap_or_default().split([';', ' ']).filter_map(|entry| entry.split_once([':', '=']));
    let mapped: Vec<_> = entries.filter_map(|(host, plugs)| Some((node(host.trim())?, words(plugs)))).collect();
    if !mapped.is_empty() {
        return mapped;
    }
    if list.or(map).or(p.parameters.peek(&["plug", "port"])).is_none() && !is_per_node {
        // Pacemaker queried the agent's plug list and looked for the node names in it.
        let text = "the device does not list its nodes, so it is used for all nodes, with their names as plugs";
        p.element.note(Outcome::Changed, text);
        return members.iter().map(|member| (member.name.clone(), vec![member.uname.clone()])).collect();
    }
    let own_plug = (hosts.len() == 1).then(|| p.parameters.get(&["plug", "port"])).flatten();
    let plugs_of = |host: &String| match own_plug.filter(|plug| !plug.is_empty()) {
        Some(plug) => vec![plug.to_owned()],
        // Pacemaker passes the node name to the device as the plug.
        None if !is_per_node || hosts.len() > 1 => vec![host.clone()],
        None => Vec::new(),
    };
    hosts.iter().filter_map(|host| Some((node(host)?, plugs_of(host)))).collect()
}

impl Fencing {
    /// Returns whether Pacemaker fenced a lost node before it started that node's resources elsewhere.
    pub fn was_used(&self, cluster: &Cluster<'_>) -> bool {
        !cluster.properties.disables_fencing
            && (self.has_watchdog
                || cluster.units.iter().flat_map(|unit| &unit.primitives).any(|p| p.class == "stonith"))
    }

    /// Returns the `fence` method of a bundle, if it needs one.
    pub fn method(&self, cluster: &Cluster<'_>, bundle: &Bundle<'_>) -> Option<&'static str> {
        let using = |storage| {
            let uses =
                move |p: &&Primitive<'_>| matches!(&p.translated, Translated::Resource(r) if r.storage == storage);
            cluster.primitives(bundle).filter(uses)
        };
        let for_shared = match self {
            Self { covers_all_nodes: true, .. } => "device",
            Self { has_watchdog: true, .. } => "watchdog",
            _ => "manual",
        };
        if using(Storage::Replicated).next().is_none() {
            // Any resource that runs on only one node may have data that the importer does not recognize.
            let units = bundle.units.iter().map(|unit| &cluster.units[*unit]).filter(|unit| !unit.is_everywhere());
            let exclusive =
                units.flat_map(|unit| &unit.primitives).find(|p| matches!(p.translated, Translated::Resource(_)));
            let has_storage = using(Storage::Shared).next().is_some();
            let fenced = if self.was_used(cluster) { exclusive } else { None };
            if let Some(p) = fenced
                && !has_storage
                && for_shared == "manual"
            {
                let text = "the failover no longer waits for fencing, because some node has no imported fence device; add one, \
                    and set `fence = [\"device\"]`";
                p.element.note(Outcome::Changed, text);
                return None;
            }
            return (has_storage || fenced.is_some()).then_some(for_shared);
        }
        // DRBD fencing protects only what is on DRBD. A volume manager hides what its devices are on.
        let has_volumes = using(Storage::Shared).any(|p| ["LVM", "LVM-activate", "crypt"].contains(&p.agent));
        let mut method = "drbd";
        for p in using(Storage::Shared) {
            let device = if p.agent == "Filesystem" { kinds::disk(p) } else { String::new() };
            let is_plain_disk = ["sd", "vd", "xvd", "nvme", "md", "mapper/mpath"]
                .iter()
                .any(|prefix| device.strip_prefix("/dev/").is_some_and(|name| name.starts_with(prefix)));
            if device.starts_with("/dev/drbd") {
                continue;
            } else if is_plain_disk || device.starts_with("/dev/") && !has_volumes {
                let text = format!("{device} is not on DRBD, so the group uses `fence = [\"{for_shared}\"]`");
                p.element.note(Outcome::Changed, text);
                method = for_shared;
            } else {
                let text = format!(
                    "this storage is assumed to be on DRBD; if other nodes can access it, set `fence = [\"{for_shared}\"]`"
                );
                p.element.note(Outcome::Changed, text);
            }
        }
        Some(method)
    }
}
