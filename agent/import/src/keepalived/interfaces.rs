//! Maps interface names to nodes. A name that differs between nodes becomes a per-node table.

use baton_joining::writer::Value;

use super::{
    super::{
        ImportOptions,
        machines::{self, DEFAULT_INTERFACE},
    },
    NodeConfig,
    address::Ip,
    matching::{Bundle, Router},
    routes::RouteOrRule,
};

/// The client-facing interfaces of every node.
pub(super) struct Interfaces {
    /// For each node, the names in the keepalived files and the names on the node itself.
    client_interfaces: Vec<(Vec<String>, Vec<String>)>,
}

impl Interfaces {
    pub fn collect(nodes: &[NodeConfig], routers: &[Router<'_>], options: &ImportOptions) -> Self {
        let mut interfaces = Self { client_interfaces: vec![Default::default(); nodes.len()] };
        let mut all_nodes = Vec::new();
        for (node, NodeConfig { name, .. }) in nodes.iter().enumerate() {
            let mut original: Vec<String> = Vec::new();
            for router in routers {
                let addresses = router.instances().flat_map(|(_, i)| &i.addresses);
                let routes = router.instances().flat_map(|(from, i)| i.routes.iter().map(move |route| (from, route)));
                let routes = routes.filter(|(_, route)| route.needs_interface());
                let found = addresses
                    .map(|a| interfaces.for_address(node, router, &a.ip))
                    .chain(routes.map(|(from, route)| interfaces.for_route(from, node, router, route)));
                for interface in found.collect::<Vec<_>>() {
                    if !original.contains(&interface) {
                        original.push(interface);
                    }
                }
            }
            if original.is_empty() {
                let vrrp = routers.iter().flat_map(Router::instances).filter_map(|(_, i)| i.interface.clone());
                original.extend(vrrp.take(1));
            }
            let given =
                options.nodes.iter().find(|m| m.name == *name).map(|m| m.interfaces.clone()).unwrap_or_default();
            let local_names = machines::client_interfaces(&original, &given);
            all_nodes.push((original, local_names));
        }
        interfaces.client_interfaces = all_nodes;
        interfaces
    }

    pub fn client_interfaces(&self, node: usize) -> &[String] {
        &self.client_interfaces[node].1
    }

    /// Returns the name on a node of an interface that the files mention.
    pub fn local_name(&self, node: usize, interface: String) -> String {
        let (original, local_names) = &self.client_interfaces[node];
        original
            .iter()
            .position(|known| *known == interface)
            .and_then(|at| local_names.get(at))
            .cloned()
            .unwrap_or(interface)
    }

    /// Returns the interface of an address on a node, taken from that node's file or else from
    /// another node's file.
    pub fn for_address(&self, node: usize, router: &Router<'_>, ip: &Ip) -> String {
        let original = router.by_node[node];
        let all = original.into_iter().chain(router.instances().map(|(_, instance)| instance));
        let named = all.filter_map(|i| Some((i, i.addresses.iter().find(|a| a.ip == *ip)?))).next();
        let interface = named.and_then(|(i, address)| {
            let usual = address.interface.is_none() || address.interface == i.interface;
            // An address on the instance's `interface` uses each node's own `interface`.
            let here = if usual { original.and_then(|original| original.interface.clone()) } else { None };
            here.or_else(|| address.interface.clone()).or_else(|| i.interface.clone())
        });
        self.local_name(node, interface.unwrap_or_else(|| DEFAULT_INTERFACE.to_owned()))
    }

    /// Returns the interface on a node of a route that is defined in the file of node `from`.
    pub fn for_route(&self, from: usize, node: usize, router: &Router<'_>, wanted: &RouteOrRule) -> String {
        let Some(instance) = router.by_node[from] else { return DEFAULT_INTERFACE.to_owned() };
        // Prefer the same route in the node's own file.
        let original =
            router.by_node[node].and_then(|i| i.routes.iter().find(|route| route.identity == wanted.identity));
        let interface = router.by_node[node].unwrap_or(instance).interface.clone();
        let named = original.unwrap_or(wanted).interface.clone();
        // A route through the instance's `interface` uses each node's own `interface`.
        let device =
            named.filter(|device| original.is_some() || Some(device) != instance.interface.as_ref()).or(interface);
        self.local_name(node, device.unwrap_or_else(|| DEFAULT_INTERFACE.to_owned()))
    }

    /// Returns the interfaces of a bundle's VIPs and routes on a node.
    pub fn of_bundle(&self, node: usize, bundle: &Bundle<'_>) -> Vec<String> {
        let mut names = Vec::new();
        for router in &bundle.routers {
            for (from, instance) in router.instances() {
                names.extend(instance.addresses.iter().map(|address| self.for_address(node, router, &address.ip)));
                let routes = instance.routes.iter().filter(|route| route.needs_interface());
                names.extend(routes.map(|route| self.for_route(from, node, router, route)));
            }
        }
        names
    }

    /// Returns the `device` key, unless every node has only one client-facing interface.
    pub fn device_key(&self, nodes: &[NodeConfig], on: impl Fn(usize) -> String) -> Option<(&'static str, Value)> {
        if self.client_interfaces.iter().all(|(_, local_names)| local_names.len() == 1) {
            return None;
        }
        let by_node = nodes.iter().enumerate().map(|(node, config)| (config.name.clone(), on(node)));
        Some(("device", Value::per_node(by_node.collect())))
    }
}
