//! Fence devices: what switches a node off from outside.

use std::collections::BTreeMap;

use baton_host::secrets::is_telling;
use roxmltree::Node;

use super::{
    super::{
        draft::{Section, Value},
        ledger::{Fate, Ledger},
        names,
    },
    Member,
    document::{Lines, attribute, child, children},
    resources::{Primitive, Unit},
};

/// Agents of a device that each machine has for itself: it knows no plugs.
const OWN: [&str; 12] = [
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
/// Baton says these itself, or has them elsewhere.
const OTHERS: [&str; 7] = ["action", "option", "nodename", "plug", "port", "delay", "hostlist"];
/// Secrets that do not sound like one.
const QUIET_SECRETS: [&str; 3] = ["hexadecimal_kg", "community", "snmp_community"];
/// Devices of later levels than this are tried with the last ones.
const LEVELS_MAX: i64 = 9;

/// By device, the level of the topology at which it is tried.
pub(super) fn levels(configuration: Node<'_, '_>, lines: &Lines, ledger: &mut Ledger) -> BTreeMap<String, i64> {
    let Some(topology) = child(configuration, "fencing-topology") else { return BTreeMap::new() };
    lines.all(topology, Fate::Taken, "`level` in [[fence_device]]", ledger);
    let level = |node: Node<'_, '_>| attribute(node, "index").parse::<i64>().unwrap_or(1).clamp(1, LEVELS_MAX);
    children(topology, "fencing-level")
        .flat_map(|node| {
            attribute(node, "devices").split(',').map(move |device| (device.trim().to_owned(), level(node)))
        })
        .collect()
}

/// The `[[fence_device]]` sections, and whom each switches off.
pub(super) fn devices(
    units: &[Unit],
    members: &[Member],
    levels: &BTreeMap<String, i64>,
    questions: &mut Vec<String>,
    ledger: &mut Ledger,
) -> Vec<(Section, Vec<String>)> {
    let mut devices: Vec<(Section, Vec<String>)> = Vec::new();
    for p in units.iter().flat_map(|unit| &unit.primitives).filter(|p| p.class == "stonith") {
        let p = &of_glue(p, ledger);
        if !p.agent.starts_with("fence_") || ["fence_watchdog", "fence_kdump"].contains(&p.agent.as_str()) {
            let text = format!(
                "{} is not a power fencing agent; use one such as `fence_ipmilan` (docs/how-to/fencing.md)",
                p.agent
            );
            ledger.note(p.place, Fate::Left, text);
            continue;
        }
        let mut plugs = plugs(p, members);
        let says = ["pcmk_host_list", "pcmk_host_map", "plug", "port"];
        if plugs.is_empty() && p.parameter(&says).is_none() && !OWN.contains(&p.agent.as_str()) {
            // The agent was asked for its list, in which Pacemaker looked for the nodes' names.
            plugs = members.iter().map(|member| (member.name.clone(), vec![member.known_as.clone()])).collect();
            ledger.note(
                p.place,
                Fate::Changed,
                "the device does not list its nodes, so it is used for all nodes, with their names as plugs",
            );
        }
        if plugs.is_empty() {
            let text = "the device does not list its nodes (`pcmk_host_list`); add a [[fence_device]] manually";
            ledger.note(p.place, Fate::Left, text);
            continue;
        }
        let taken = |name: &str| devices.iter().any(|(other, _)| other.text("name") == Some(name));
        let name = names::free(&p.id, taken);
        let nodes: Vec<String> = plugs.iter().map(|(node, _)| node.clone()).collect();
        let mut device = Section::default().with("name", name.clone()).with("agent", p.agent.clone());
        device = match plugs.iter().all(|(_, plugs)| plugs.is_empty()) {
            true => device.with("nodes", nodes.clone()),
            false => {
                device.with("plugs", Value::Table(plugs.into_iter().map(|(n, plugs)| (n, plugs.into())).collect()))
            }
        };
        let told = p.parameters.iter().filter(|(name, value)| {
            !name.starts_with("pcmk_") && !OTHERS.contains(&name.as_str()) && !value.chars().any(char::is_control)
        });
        let (secrets, plain): (Vec<_>, Vec<_>) = told.partition(|(name, _)| is_secret(name));
        if !plain.is_empty() {
            let plain = plain.into_iter().map(|(name, value)| (name.clone(), value.clone().into()));
            device = device.with("parameters", Value::Table(plain.collect()));
        }
        if !secrets.is_empty() {
            let place = |(key, _): &(String, String)| (key.clone(), format!("/etc/baton/{name}.{key}"));
            let places: Vec<(String, String)> = secrets.into_iter().map(place).collect();
            for (key, place) in &places {
                questions.push(format!(
                    "the secret file {place}; create it on all members with mode 0600, containing `{key}` for \
                         fence device {name}"
                ));
            }
            let places = places.into_iter().map(|(key, place)| (key, place.into()));
            device = device.with("secrets", Value::Table(places.collect()));
        }
        if let Some(level) = levels.get(&p.id).filter(|level| **level > 1) {
            device = device.with("level", *level);
        }
        ledger.note(p.place, Fate::Taken, "[[fence_device]]");
        devices.push((device, nodes));
    }
    devices
}

/// An agent of cluster-glue under the name and with the parameters of the one that does the same.
fn of_glue(p: &Primitive, ledger: &mut Ledger) -> Primitive {
    let mut p = p.clone();
    if p.agent == "external/ipmi" {
        ledger.note(p.place, Fate::Changed, "external/ipmi was replaced with the equivalent fence_ipmilan");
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
    let place = ["_script", "_file", "_path"].iter().any(|end| name.ends_with(end));
    !place && (is_telling(name) || QUIET_SECRETS.contains(&name))
}

/// Whom a device switches off, each with the plugs that it has there.
fn plugs(p: &Primitive, members: &[Member]) -> Vec<(String, Vec<String>)> {
    let known = |host: &str| members.iter().find(|member| member.known_as == host).map(|member| member.name.clone());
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
            // The cluster tells the device the node's name.
            _ if !OWN.contains(&p.agent.as_str()) || hosts.len() > 1 => vec![host.clone()],
            _ => Vec::new(),
        };
        Some((known(host)?, plugs))
    };
    hosts.iter().filter_map(one).collect()
}
