//! Determines the client-facing interfaces of the nodes, and the interface of each VIP.

use baton_joining::{invitees::same_network, writer::Value};

use super::{
    groups::Cluster,
    kinds::{Translated, Vip},
};
use crate::{
    ImportOptions,
    machines::{self, DEFAULT_INTERFACE},
    report::Outcome,
};

pub(super) struct ClientInterfaces {
    /// The names in the CIB.
    original: Vec<String>,
    /// The VIPs that name an interface, with its index in `original`.
    networks: Vec<((std::net::IpAddr, u8), usize)>,
    /// Each node's name, and the names of its interfaces.
    pub by_node: Vec<(String, Vec<String>)>,
}

impl ClientInterfaces {
    /// Collects the interfaces, and asks for those that IPaddr2 chose at run time.
    pub fn collect(cluster: &Cluster<'_>, options: &ImportOptions, questions: &mut Vec<String>) -> Self {
        let primitives = cluster.units.iter().flat_map(|unit| &unit.primitives);
        let vips: Vec<_> = primitives
            .filter_map(|p| if let Translated::Vip(vip) = &p.translated { Some((p.element, vip)) } else { None })
            .collect();
        let (mut original, mut networks) = (Vec::<String>::new(), Vec::new());
        for (vip, interface) in vips.iter().filter_map(|(_, vip)| Some((vip, vip.interface.as_ref()?))) {
            let index = original.iter().position(|known| known == interface).unwrap_or(original.len());
            original.extend((index == original.len()).then(|| interface.clone()));
            networks.push(((vip.address, vip.prefix), index));
        }
        let local_names = |name: &String| {
            let given = options.nodes.iter().find(|machine| machine.name == *name);
            machines::client_interfaces(&original, given.map_or(&[], |machine| &machine.interfaces))
        };
        let by_node = cluster.members.iter().map(|member| (member.name.clone(), local_names(&member.name))).collect();
        let interfaces = Self { original, networks, by_node };
        let first = interfaces.by_node.first().and_then(|(_, names)| names.first()).cloned().unwrap_or_default();
        if !interfaces.original.is_empty() || interfaces.has_several() {
            for (element, vip) in vips.iter().filter(|(_, vip)| interfaces.index_of(vip).is_none()) {
                element.note(Outcome::Changed, format!("`nic` is not set, so the VIP is assigned to {first}"));
                questions.push(format!(
                    "the interface of {} (assumed: {first}); set `device` in its [[group.vip]], and list it in `interfaces`",
                    vip.address
                ));
            }
        } else if options.nodes.iter().all(|machine| machine.interfaces.is_empty()) {
            questions.push(format!(
                "the client-facing interface (assumed: {DEFAULT_INTERFACE}); use `--node NAME=ADDRESS,interface=INTERFACE`"
            ));
        }
        interfaces
    }

    fn has_several(&self) -> bool {
        self.by_node.iter().any(|(_, names)| names.len() > 1)
    }

    /// Returns the index of a VIP's interface: its own, or that of another VIP in the same network.
    fn index_of(&self, vip: &Vip) -> Option<usize> {
        match &vip.interface {
            Some(interface) => self.original.iter().position(|known| known == interface),
            None => self.networks.iter().find(|(network, _)| same_network(vip.address, *network)).map(|(_, at)| *at),
        }
    }

    /// Returns the `device` key, unless every node has only one client-facing interface.
    pub fn device_key(&self, vip: &Vip) -> Option<(&'static str, Value)> {
        let index = self.has_several().then(|| self.index_of(vip).unwrap_or(0))?;
        let names = self.by_node.iter().filter_map(|(node, names)| Some((node.clone(), names.get(index)?.clone())));
        Some(("device", Value::per_node(names.collect())))
    }
}
