//! Translates virtual routers into groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_joining::writer::{Document, Group};

use super::{
    NodeConfig,
    address::Ip,
    contents::Contents,
    interfaces::Interfaces,
    ipvs,
    matching::{self, Bundle, Router},
    placement::Priorities,
    scripts::{self, Tracking},
    settings::Settings,
    tolerance,
};
use crate::{
    ImportOptions, Imported,
    machines::{self, DEFAULT_INTERFACE, Node, TODO},
    names,
    report::{Outcome, Report, SourceLine},
};

/// The state of a translation in progress.
struct Translation<'t> {
    nodes: &'t [NodeConfig],
    options: &'t ImportOptions,
    report: Report,
    interfaces: &'t Interfaces,
    contents: Contents<'t>,
    document: Document,
    questions: Vec<String>,
    /// The priorities that had to be guessed, by node.
    guesses: BTreeMap<usize, Vec<String>>,
    /// The check scripts that could not be read.
    unread_scripts: BTreeSet<String>,
    /// The source lines of each group.
    spans: Vec<Vec<(SourceLine, SourceLine)>>,
}

/// Builds a configuration from the files of all nodes.
pub(super) fn translate(nodes: &[NodeConfig], options: &ImportOptions, mut report: Report) -> Imported {
    let routers = matching::routers(nodes, &mut report);
    let interfaces = Interfaces::collect(nodes, &routers, options);
    let heartbeats = heartbeats(nodes, &routers, &interfaces);
    let mut translation = Translation {
        nodes,
        options,
        report,
        interfaces: &interfaces,
        contents: Contents::new(nodes, &interfaces),
        document: machines::document("keepalived", options.cluster.as_deref(), options),
        questions: Vec::new(),
        guesses: BTreeMap::new(),
        unread_scripts: BTreeSet::new(),
        spans: Vec::new(),
    };
    translation.add_voters(&heartbeats);

    translation.report_unused_trackers();
    for bundle in matching::bundles(nodes, routers) {
        translation.add_bundle(&bundle);
    }
    translation.finish(options)
}

/// Returns the VRRP source address of each node if all are known, preferring an interface without
/// VIPs.
fn heartbeats(nodes: &[NodeConfig], routers: &[Router<'_>], interfaces: &Interfaces) -> Vec<Option<IpAddr>> {
    let of = |router: &Router<'_>| -> Option<Vec<IpAddr>> {
        let mut known: Vec<Option<IpAddr>> = router.by_node.iter().map(|i| i.and_then(|i| i.source_address)).collect();
        let peers = router.instances().flat_map(|(_, i)| i.peers.iter().copied());
        let mut unassigned: Vec<IpAddr> = peers.filter(|peer| !known.contains(&Some(*peer))).collect();
        unassigned.dedup();
        let mut unassigned = unassigned.into_iter();
        known.iter_mut().filter(|own| own.is_none()).for_each(|own| *own = unassigned.next());
        let known: Vec<IpAddr> = known.into_iter().collect::<Option<_>>()?;
        let apart: BTreeSet<&IpAddr> = known.iter().collect();
        let vip = |ip: &IpAddr| {
            routers.iter().flat_map(Router::instances).any(|(_, i)| i.addresses.iter().any(|a| a.ip == Ip::Known(*ip)))
        };
        (apart.len() == known.len() && !known.iter().any(vip)).then_some(known)
    };
    let clients = |router: &Router<'_>| {
        router.instances().any(|(node, i)| {
            i.interface.as_ref().is_some_and(|device| interfaces.client_interfaces(node).contains(device))
        })
    };
    let mut order: Vec<&Router<'_>> = routers.iter().collect();
    order.sort_by_key(|router| clients(router));
    let found = order.into_iter().find_map(of);
    found.map_or_else(|| vec![None; nodes.len()], |known| known.into_iter().map(Some).collect())
}

impl Translation<'_> {
    fn add_voters(&mut self, heartbeats: &[Option<IpAddr>]) {
        let instances = || self.nodes.iter().filter_map(|node| node.settings.as_ref()).flat_map(|s| &s.instances);
        let unknown = instances().all(|i| i.interface.is_none() && i.addresses.iter().all(|a| a.interface.is_none()));
        if unknown && self.options.nodes.iter().all(|machine| machine.interfaces.is_empty()) {
            let text = format!(
                "the client-facing interface (assumed: {DEFAULT_INTERFACE}); use `--node NAME=ADDRESS,interface=INTERFACE`"
            );
            self.questions.push(text);
        }
        let mut nodes = Vec::new();
        for (number, (node, heartbeats)) in self.nodes.iter().zip(heartbeats).enumerate() {
            if node.name.starts_with(TODO) {
                self.questions.push(format!("the name of node {}; use `--node NAME=ADDRESS`", number + 1));
            }
            nodes.push(Node {
                name: node.name.clone(),
                heartbeat_address: *heartbeats,
                interfaces: self.interfaces.client_interfaces(number).to_vec(),
            });
        }
        if self.options.network_tie_breaker {
            let cluster = std::mem::take(&mut self.document.cluster).with("two_nodes", true);
            self.document.cluster = cluster.with_comment("tie_breaker", "network", baton_config::SPLIT_BRAIN_RISK);
        }
        self.document.voters =
            machines::voters(&nodes, self.options, self.options.network_tie_breaker, &mut self.questions);
        self.report_peer_addresses(&nodes);
    }

    /// Reports how the VRRP source and peer addresses were used.
    fn report_peer_addresses(&mut self, nodes: &[Node]) {
        let known = nodes.iter().all(|node| node.heartbeat_address.is_some());
        let (outcome, text) = match (self.options.nodes.is_empty(), known) {
            (true, true) => (Outcome::Converted, "`backplane`"),
            (true, false) => (Outcome::Changed, "the addresses of some nodes are unknown; use `--node NAME=ADDRESS`"),
            (false, _) if machines::keeps_old_network(nodes, self.options) => {
                (Outcome::Converted, "the last link in `backplane`")
            }
            (false, _) => (Outcome::NotNeeded, "`backplane` uses the addresses from `--node`"),
        };
        for instance in self.nodes.iter().filter_map(|node| node.settings.as_ref()).flat_map(|s| &s.instances) {
            instance.peer_origins.iter().for_each(|origin| self.report.note(*origin, outcome, text));
        }
    }

    /// Reports the trackers that no node uses.
    fn report_unused_trackers(&mut self) {
        let all = || self.nodes.iter().filter_map(|node| node.settings.as_ref());
        let used: BTreeSet<SourceLine> = all().flat_map(Settings::tracked).map(|probe| probe.origin).collect();
        for probe in all().flat_map(|settings| settings.trackers.values()).filter(|probe| !used.contains(&probe.origin))
        {
            let text = "nothing tracks this check, so keepalived does not run it either";
            self.report.note_range(probe.origin, probe.end, Outcome::NotNeeded, text);
        }
    }

    fn add_bundle(&mut self, bundle: &Bundle<'_>) {
        // A group has one virtual MAC address, so each such instance gets its own group, which
        // follows the first one.
        let has_vmac = bundle.routers.iter().flat_map(Router::instances).any(|(_, instance)| instance.vmac.is_some());
        let is_split = has_vmac && bundle.routers.len() > 1;
        let mut lead: Option<String> = None;
        for routers in bundle.routers.chunks(if is_split { 1 } else { bundle.routers.len() }) {
            let instances = || routers.iter().flat_map(Router::instances).map(|(_, instance)| instance);
            let name = match instances().next() {
                Some(instance) if is_split => &instance.name,
                _ => &bundle.name,
            };
            let name = names::unique(name, |name| self.document.groups.iter().any(|group| group.name() == name));
            let mut group = Group::new(&name);
            self.contents.add(routers, &mut group, &mut self.report);
            tolerance::set_grace(self.nodes, routers, self.options, &mut group, &mut self.report);
            let mut spans: Vec<_> = instances().map(|instance| (instance.origin, instance.end)).collect();
            if let Some(lead) = &lead {
                group.settings.set("with", [lead.as_str()]);
            } else {
                self.add_behavior(bundle, is_split, &mut group);
                spans.extend(bundle.sync_groups.iter().map(|(_, group)| (group.origin, group.end)));
            }
            // Some instances have no VIP and exist only to run notify scripts.
            if group.parts.iter().all(|(kind, _)| !["vip", "notify"].contains(kind)) {
                let text = "the instance has no usable VIP and no notify script";
                instances().for_each(|i| self.report.note_range(i.origin, i.end, Outcome::LeftOut, text));
                continue;
            }
            lead.get_or_insert(name);
            self.spans.push(spans);
            self.document.groups.push(group);
        }
    }

    /// Adds the checks, notify scripts and placement of a bundle to its first group.
    fn add_behavior(&mut self, bundle: &Bundle<'_>, has_followers: bool, group: &mut Group) {
        let (nodes, report) = (self.nodes, &mut self.report);
        let Some(priorities) = Priorities::new(nodes, bundle, self.options, &mut self.guesses, report) else { return };
        let tracking = Tracking::new(nodes, self.interfaces, bundle, has_followers, group, report);
        self.unread_scripts.extend(tracking.add_checks(nodes, group, report));
        let exact_scores = scripts::add_notify_scripts(nodes, bundle, group, report);
        priorities.apply(nodes, exact_scores, group, report);
    }

    fn finish(self, options: &ImportOptions) -> Imported {
        let Self { nodes, mut report, mut document, mut questions, .. } = self;
        let settings = || nodes.iter().filter_map(|node| node.settings.as_ref());
        ipvs::translate(
            &settings().map(|settings| &settings.ipvs).collect::<Vec<_>>(),
            &mut document.groups,
            &mut report,
        );
        for alert in settings().filter_map(|settings| settings.mail.translate(&mut report)) {
            // The nodes usually differ only in the sender.
            if document.alerts.is_empty() {
                document.alerts.push(alert);
            }
        }
        questions.extend(self.contents.questions);
        for (node, guesses) in &self.guesses {
            let (name, guesses) = (&nodes[*node].name, guesses.join(", "));
            questions.push(format!(
                "the priority of {name} (assumed: {guesses}); use `--priority {name}=NUMBER`, or import that node's file \
                 too"
            ));
        }
        if !self.unread_scripts.is_empty() {
            let scripts = Vec::from_iter(self.unread_scripts).join(", ");
            questions.push(format!(
                "whether {scripts} stops keepalived to trigger a failover, as many check scripts do; if so, make it exit \
                 with status 1 instead"
            ));
        }
        for (group, spans) in document.groups.iter_mut().zip(&self.spans) {
            group.settings.comments = report.comments(spans);
        }
        report.note_defaults(&super::defaults::differences(
            &document.groups,
            settings().all(|own| own.script_user.is_some()),
        ));
        let suggestions = Vec::from_iter(super::haproxy::add_or_offer(&mut document.groups, options.haproxy.as_ref()));
        Imported { toml: document.render(), secret: false, report, questions, suggestions }
    }
}
