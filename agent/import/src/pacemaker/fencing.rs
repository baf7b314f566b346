//! Translates fence devices.

use std::collections::BTreeMap;

use baton_host::secrets::is_secret_name;
use roxmltree::Node;

use baton_joining::writer::{Section, Value};

use super::{
    super::{
        names,
        report::{Outcome, Report},
    },
    Member,
    document::{Lines, attribute, child, children},
    resources::{Primitive, Unit},
};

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
/// Parameters that Baton sets itself or that have their own keys.
const RESERVED_PARAMETERS: [&str; 7] = ["action", "option", "nodename", "plug", "port", "delay", "hostlist"];
/// Secret parameters whose names do not suggest it.
const OTHER_SECRETS: [&str; 3] = ["hexadecimal_kg", "community", "snmp_community"];
/// Higher fencing levels are merged into this one.
const LEVELS_MAX: i64 = 9;

/// Returns the topology level of each device.
pub(super) fn levels(configuration: Node<'_, '_>, lines: &Lines, report: &mut Report) -> BTreeMap<String, i64> {
    let Some(topology) = child(configuration, "fencing-topology") else { return BTreeMap::new() };
    lines.note_tree(topology, Outcome::Converted, "`level` in [[fence_device]]", report);
    let level = |node: Node<'_, '_>| attribute(node, "index").parse::<i64>().unwrap_or(1).clamp(1, LEVELS_MAX);
    children(topology, "fencing-level")
        .flat_map(|node| {
            attribute(node, "devices").split(',').map(move |device| (device.trim().to_owned(), level(node)))
        })
        .collect()
}

/// Returns the `[[fence_device]]` sections, each with the nodes that it can fence.
pub(super) fn devices(
    units: &[Unit],
    members: &[Member],
    levels: &BTreeMap<String, i64>,
    questions: &mut Vec<String>,
    report: &mut Report,
) -> Vec<(Section, Vec<String>)> {
    let mut devices: Vec<(Section, Vec<String>)> = Vec::new();
    for p in units.iter().flat_map(|unit| &unit.primitives).filter(|p| p.class == "stonith") {
        let p = &convert_cluster_glue_agent(p, report);
        if !p.agent.starts_with("fence_") || ["fence_watchdog", "fence_kdump"].contains(&p.agent.as_str()) {
            let text = format!(
                "{} is not a power fencing agent; use one such as `fence_ipmilan` (docs/how-to/fencing.md)",
                p.agent
            );
            report.note(p.origin, Outcome::LeftOut, text);
            continue;
        }
        let mut plugs = plugs(p, members);
        let target_keys = ["pcmk_host_list", "pcmk_host_map", "plug", "port"];
        if plugs.is_empty() && p.parameter(&target_keys).is_none() && !PER_NODE_AGENTS.contains(&p.agent.as_str()) {
            // Pacemaker queried the agent's plug list and looked for the node names in it.
            plugs = members.iter().map(|member| (member.name.clone(), vec![member.uname.clone()])).collect();
            report.note(
                p.origin,
                Outcome::Changed,
                "the device does not list its nodes, so it is used for all nodes, with their names as plugs",
            );
        }
        if plugs.is_empty() {
            let text = "the device does not list its nodes (`pcmk_host_list`); add a [[fence_device]] manually";
            report.note(p.origin, Outcome::LeftOut, text);
            continue;
        }
        let taken = |name: &str| devices.iter().any(|(other, _)| other.text("name") == Some(name));
        let name = names::unique(&p.id, taken);
        let nodes: Vec<String> = plugs.iter().map(|(node, _)| node.clone()).collect();
        let mut device = Section::default().with("name", name.clone()).with("agent", p.agent.clone());
        device = match plugs.iter().all(|(_, plugs)| plugs.is_empty()) {
            true => device.with("nodes", nodes.clone()),
            false => {
                device.with("plugs", Value::Table(plugs.into_iter().map(|(n, plugs)| (n, plugs.into())).collect()))
            }
        };
        let passed = p.parameters.iter().filter(|(name, value)| {
            !name.starts_with("pcmk_")
                && !RESERVED_PARAMETERS.contains(&name.as_str())
                && !value.chars().any(char::is_control)
        });
        let (secrets, plain): (Vec<_>, Vec<_>) = passed.partition(|(name, _)| is_secret(name));
        if !plain.is_empty() {
            let plain = plain.into_iter().map(|(name, value)| (name.clone(), value.clone().into()));
            device = device.with("parameters", Value::Table(plain.collect()));
        }
        if !secrets.is_empty() {
            let secret_file = |(key, _): &(String, String)| (key.clone(), format!("/etc/baton/{name}.{key}"));
            let secret_files: Vec<(String, String)> = secrets.into_iter().map(secret_file).collect();
            for (key, secret_file) in &secret_files {
                questions.push(format!(
                    "the secret file {secret_file}; create it on all members with mode 0600, containing `{key}` for \
                         fence device {name}"
                ));
            }
            let secret_files = secret_files.into_iter().map(|(key, secret_file)| (key, secret_file.into()));
            device = device.with("secrets", Value::Table(secret_files.collect()));
        }
        if let Some(level) = levels.get(&p.id).filter(|level| **level > 1) {
            device = device.with("level", *level);
        }
        report.note(p.origin, Outcome::Converted, "[[fence_device]]");
        devices.push((device, nodes));
    }
    devices
}

/// Converts a cluster-glue agent and its parameters to the equivalent fence agent.
fn convert_cluster_glue_agent(p: &Primitive, report: &mut Report) -> Primitive {
    let mut p = p.clone();
    if p.agent == "external/ipmi" {
        report.note(p.origin, Outcome::Changed, "external/ipmi was replaced with the equivalent fence_ipmilan");
        p.agent = "fence_ipmilan".to_owned();
        let named = p.parameter(&["pcmk_host_list", "pcmk_host_map"]).is_some();
        p.parameters.retain(|(name, _)| name != "passwd_method" && !(named && name == "hostname"));
        for (name, value) in &mut p.parameters {
            let new = match name.as_str() {
                "hostname" => "pcmk_host_list",
                "ipaddr" => "ip",
                "userid" => "username",
                "passwd" => "password",
                "priv" => "privlvl",
                "interface" => {
                    *value = if value == "lanplus" { "1" } else { "0" }.to_owned();
                    "lanplus"
                }
                _ => continue,
            };
            new.clone_into(name);
        }
    }
    p
}

fn is_secret(name: &str) -> bool {
    let secret_file = ["_script", "_file", "_path"].iter().any(|end| name.ends_with(end));
    !secret_file && (is_secret_name(name) || OTHER_SECRETS.contains(&name))
}

/// Returns the nodes that a device can fence, each with its plugs.
fn plugs(p: &Primitive, members: &[Member]) -> Vec<(String, Vec<String>)> {
    let known = |host: &str| members.iter().find(|member| member.uname == host).map(|member| member.name.clone());
    let words = |text: &str| -> Vec<String> {
        text.split([' ', ',', ';', '\t']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    // "node1:1;node2:2,3"
    let map = p.parameter(&["pcmk_host_map"]).unwrap_or_default();
    let mapped: Vec<(String, Vec<String>)> = map
        .split([';', ' '])
        .filter_map(|pair| pair.split_once([':', '=']))
        .filter_map(|(host, plugs)| Some((known(host.trim())?, words(plugs))))
        .collect();
    if !mapped.is_empty() {
        return mapped;
    }
    let hosts = words(p.parameter(&["pcmk_host_list"]).unwrap_or_default());
    let own = p.parameter(&["plug", "port"]).filter(|plug| !plug.is_empty());
    let one = |host: &String| {
        let plugs = match own {
            Some(plug) if hosts.len() == 1 => vec![plug.to_owned()],
            // Pacemaker passes the node name to the device as the plug.
            _ if !PER_NODE_AGENTS.contains(&p.agent.as_str()) || hosts.len() > 1 => vec![host.clone()],
            _ => Vec::new(),
        };
        Some((known(host)?, plugs))
    };
    hosts.iter().filter_map(one).collect()
}
