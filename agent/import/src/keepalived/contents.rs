//! Adds the VIPs, routes and rules of virtual routers to their group.

use std::collections::{HashMap, HashSet};

use baton_joining::writer::{Group, Section, Value};

use super::{
    NodeConfig, address::Ip, checks, interfaces::Interfaces, matching::Router, routes::RouteOrRule, settings::Instance,
};
use crate::{
    TODO,
    report::{Outcome, Report},
    shell,
};

const ONLY_SOME_NODES: &str = "only some nodes' files have this entry; it now applies on whichever node owns the group";
const DIFFERENT_OPTIONS: &str = "the options differ between the nodes; those of the first file apply on all nodes";

/// Fills groups, and remembers which group has each address, route, rule and MAC address.
pub(super) struct Contents<'t> {
    nodes: &'t [NodeConfig],
    interfaces: &'t Interfaces,
    owners: HashMap<String, String>,
    pub questions: Vec<String>,
}

impl<'t> Contents<'t> {
    pub fn new(nodes: &'t [NodeConfig], interfaces: &'t Interfaces) -> Self {
        Self { nodes, interfaces, owners: HashMap::new(), questions: Vec::new() }
    }

    pub fn add(&mut self, routers: &[Router<'_>], group: &mut Group, report: &mut Report) {
        routers.iter().for_each(|router| self.add_addresses(router, group, report));
        let has_vips = group.sections("vip").next().is_some();
        for router in routers {
            self.add_routes_or_rules("route", |instance| &instance.routes, router, has_vips, group, report);
            self.add_routes_or_rules("rule", |instance| &instance.rules, router, has_vips, group, report);
        }
        if has_vips {
            self.set_virtual_mac(routers, group, report);
            set_announce_interval(routers, group, report);
        }
    }

    fn add_addresses(&mut self, router: &Router<'_>, group: &mut Group, report: &mut Report) {
        for address in router.instances().flat_map(|(_, instance)| &instance.addresses) {
            let ip = address.ip.to_string();
            let on_nodes = || router.instances().map(|(_, i)| i.addresses.iter().find(|other| other.ip == address.ip));
            if on_nodes().any(|own| own.is_none()) {
                report.note(address.origin, Outcome::Changed, ONLY_SOME_NODES);
            }
            if let Some(owner) = self.owners.get(&ip) {
                let first = on_nodes().flatten().next().unwrap_or(address);
                let same_file = first.origin != address.origin && first.origin.file == address.origin.file;
                if owner != group.name() {
                    let text = format!("{ip} is already in group {owner}, and a VIP can be in only one group");
                    report.note(address.origin, Outcome::Changed, text);
                } else if same_file && first.interface != address.interface {
                    report.note(
                        address.origin,
                        Outcome::Changed,
                        format!("{ip} is assigned to only one interface per node"),
                    );
                } else if (first.prefix, &first.label, first.scope) != (address.prefix, &address.label, address.scope) {
                    report.note(address.origin, Outcome::Changed, DIFFERENT_OPTIONS);
                }
                continue;
            }
            self.owners.insert(ip.clone(), group.name().to_owned());
            let mut vip = Section::default().with("address", format!("{ip}/{}", address.prefix));
            if let Ip::Placeholder(_) = address.ip {
                let (name, option) = (group.name(), shell::quote(&format!("{ip}=192.0.2.10/24")));
                self.questions
                    .push(format!("the address for the placeholder {ip} in group {name}; use `--replace {option}`"));
                vip.set("address", TODO);
            }
            vip.keys.extend(
                self.interfaces.device_key(self.nodes, |node| self.interfaces.for_address(node, router, &address.ip)),
            );
            vip.keys.extend(address.label.clone().map(|label| ("label", label.into())));
            vip.keys.extend(address.scope.map(|scope| ("scope", scope.into())));
            group.add("vip", vip);
        }
    }

    fn add_routes_or_rules(
        &mut self,
        kind: &'static str,
        of: fn(&Instance) -> &[RouteOrRule],
        router: &Router<'_>,
        has_vips: bool,
        group: &mut Group,
        report: &mut Report,
    ) {
        let mut added = HashSet::new();
        for (node, entry) in router.instances().flat_map(|(node, i)| of(i).iter().map(move |entry| (node, entry))) {
            let own = |node: usize| of(router.by_node[node]?).iter().find(|other| other.identity == entry.identity);
            let first = (0..self.nodes.len()).find_map(own).unwrap_or(entry);
            let is_duplicate =
                own(node).is_some_and(|own| own.section != entry.section || own.interface != entry.interface);
            let is_new = !added.contains(&entry.identity);
            if !has_vips {
                report.note(entry.origin, Outcome::LeftOut, "routes and rules need a group with a VIP");
            } else if let Some(owner) = self.owners.get(&entry.identity)
                && (is_new || is_duplicate)
            {
                let text = format!(
                    "group {owner} has the same route or rule; use a different `metric` or `table` for one of them"
                );
                report.note(entry.origin, Outcome::LeftOut, text);
            } else if is_new {
                added.insert(&entry.identity);
                self.owners.insert(entry.identity.clone(), group.name().to_owned());
                let mut section = entry.section.clone();
                if let Some(via) = entry.section.text("via") {
                    let gateway = |node| own(node).and_then(|own| own.section.text("via")).unwrap_or(via).to_owned();
                    let by_node =
                        self.nodes.iter().enumerate().map(|(node, config)| (config.name.clone(), gateway(node)));
                    section.set("via", Value::per_node(by_node.collect()));
                }
                if kind == "route" && entry.needs_interface() {
                    let interface = |other| self.interfaces.for_route(node, other, router, entry);
                    section.keys.extend(self.interfaces.device_key(self.nodes, interface));
                }
                group.add(kind, section);
            } else if !first.differs_only_in_gateway(entry) {
                report.note(entry.origin, Outcome::Changed, DIFFERENT_OPTIONS);
            }
            if router.instances().any(|(node, _)| own(node).is_none()) {
                report.note(entry.origin, Outcome::Changed, ONLY_SOME_NODES);
            }
        }
    }

    /// Sets the virtual MAC address. By default it is derived from the router ID (RFC 9568, section
    /// 7.3).
    fn set_virtual_mac(&mut self, routers: &[Router<'_>], group: &mut Group, report: &mut Report) {
        let instances = || routers.iter().flat_map(Router::instances).map(|(_, instance)| instance);
        let Some((instance, vmac)) = instances().find_map(|i| Some((i, i.vmac.as_ref()?))) else { return };
        let is_ipv6 = instance.addresses.iter().find_map(|address| address.ip.known()).is_some_and(|ip| ip.is_ipv6());
        let standard = [0, 0, 0x5e, 0, if is_ipv6 { 2 } else { 1 }];
        let octets = if vmac.octets.is_empty() { &standard[..] } else { &vmac.octets };
        let octets = octets.iter().copied().chain([instance.router_id.unwrap_or(0)]).take(6);
        let mut mac = octets.map(|octet| format!("{octet:02x}")).collect::<Vec<_>>().join(":");
        if self.owners.insert(mac.clone(), group.name().to_owned()).is_some() {
            mac = "auto".to_owned();
            let text = "another group has the same router ID and MAC address, so Baton generates a different address";
            report.note(vmac.origin, Outcome::Changed, text);
        }
        let is_elsewhere = |address: &super::address::Address| {
            address.interface.as_ref().is_some_and(|name| Some(name) != instance.interface.as_ref())
        };
        if instances().any(|other| other.vmac.is_none())
            || instance.addresses.iter().any(|a| is_elsewhere(a) && !a.vmac)
        {
            report.note(
                vmac.origin,
                Outcome::Changed,
                "the MAC address now applies to all VIPs of the group, on all nodes",
            );
        }
        group.settings.set("virtual_mac", mac);
    }
}

/// Uses the shortest `garp_master_refresh` of the routers. 0 disables the repetition.
fn set_announce_interval(routers: &[Router<'_>], group: &mut Group, report: &mut Report) {
    let timers = || routers.iter().flat_map(Router::instances).filter_map(|(_, instance)| instance.garp_refresh);
    let Some((shortest, _)) = timers().min_by_key(|(ms, _)| (*ms == 0, *ms)) else { return };
    let interval = if shortest == 0 { "0s".to_owned() } else { checks::duration(shortest) };
    for (_, origin) in timers().filter(|(ms, _)| *ms != shortest) {
        report.note(origin, Outcome::Changed, format!("a group has one `announce_interval`, which is {interval}"));
    }
    group.settings.set("announce_interval", interval);
}
