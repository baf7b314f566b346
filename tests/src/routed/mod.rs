//! A routed client network: each node is in its own subnet and speaks BGP with a router.
//!
//! The nodes and their routers stay on the bridge of the client network, so that its faults apply.
//! The first client is behind the topmost router, and reaches a VIP only through a BGP route.

mod daemons;
pub mod ranks;

use std::{fmt::Write as _, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};

use self::daemons::Neighbor;
use crate::{
    lab_dir::LabDir,
    netns::NetNs,
    process::Proc,
    topology::{Lab, Machine},
};

const NODE_AS: u32 = 65_010;
const SPINE_AS: u32 = 65_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Daemon {
    Bird,
    Frr,
}

/// The variants of the shipped configurations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sessions {
    Ebgp,
    /// All routers are route reflectors in the nodes' AS.
    Ibgp,
    Bfd,
    /// Each node also has an unnumbered session on `up1`, a direct link to its router.
    SecondUplink,
}

/// The routers of a lab, and what the nodes announce to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Routing {
    /// The software on all nodes and routers.
    pub daemon: Daemon,
    pub sessions: Sessions,

    /// Whether each node has its own leaf below a spine, instead of one router for all.
    pub leaf_spine: bool,
    /// Whether the nodes announce the VIPs that they have as addresses, with BFD at 3 × 50 ms. This
    /// is the usual setup without Baton.
    pub by_address: bool,
    /// Baton's `settle_time`.
    pub settle_time: Duration,
}

impl Routing {
    pub const fn one_router(daemon: Daemon) -> Self {
        Self {
            daemon,
            sessions: Sessions::Ebgp,
            leaf_spine: false,
            by_address: false,
            settle_time: Duration::from_secs(300),
        }
    }

    pub const fn leaf_spine(daemon: Daemon) -> Self {
        Self { leaf_spine: true, ..Self::one_router(daemon) }
    }

    fn has_bfd(self) -> bool {
        self.by_address || self.sessions == Sessions::Bfd
    }

    /// Returns the AS number of a leaf, or of the spine for 0.
    fn router_as(self, number: u8) -> u32 {
        if self.sessions == Sessions::Ibgp { NODE_AS } else { SPINE_AS + u32::from(number) }
    }

    /// Returns the number of routers that the nodes are connected to.
    pub(crate) const fn leaves(self, nodes: u8) -> u8 {
        if self.leaf_spine { nodes } else { 1 }
    }

    /// Returns the `[this.bgp]` section of a node.
    pub(crate) fn section(self, lab: &Lab, node: &Machine) -> String {
        let (name, socket) = if self.daemon == Daemon::Bird { ("bird", "bird.ctl") } else { ("frr", "bgpd.vty") };
        let (socket, seconds) = (dir(lab.dir(), &node.name).join(socket), self.settle_time.as_secs());
        format!("\n[this.bgp]\ndaemon = \"{name}\"\nsocket = \"{}\"\nsettle_time = \"{seconds}s\"\n", socket.display())
    }
}

/// The running routers and routing daemons.
#[derive(Debug)]
pub struct Fabric {
    /// The BGP daemon of each node.
    pub node_daemons: Vec<Proc>,
    /// The BGP daemon of each leaf.
    pub leaf_daemons: Vec<Proc>,
    _others: Vec<Proc>,
    /// The routers that the nodes are connected to.
    pub leaves: Vec<Machine>,
    /// The router that the client is connected to.
    pub top: NetNs,
}

/// Returns the directory with the configuration and the sockets of a machine's daemons.
pub fn dir(lab_dir: &LabDir, machine: &str) -> PathBuf {
    lab_dir.path().join(format!("{machine}.routing"))
}

/// Returns the addresses of one end of a link. The router is host 1, and the other end host 2.
fn addresses(tier: u8, link: u8, host: u8) -> [String; 2] {
    [format!("10.{tier}.{link}.{host}"), format!("fd0{tier}:{link}::{host}")]
}

fn add_addresses(ns: &NetNs, interface: &str, [v4, v6]: &[String; 2]) -> Result<()> {
    ns.ip(&format!(
        "link set {interface} up\naddress add {v4}/24 dev {interface}\naddress add {v6}/64 dev {interface} nodad\n"
    ))
}

fn add_default_routes(ns: &NetNs, [v4, v6]: &[String; 2]) -> Result<()> {
    ns.ip(&format!("route add default via {v4}\nroute add ::/0 via {v6}\n"))
}

/// Connects a machine or a router to the router above it.
fn connect(upper: &NetNs, lower: &NetNs, tier: u8, link: u8) -> Result<()> {
    let name = format!("down{tier}-{link}");
    upper.ip(&format!("link add name {name} type veth peer name up0 netns {}\n", lower.path().display()))?;
    add_addresses(upper, &name, &addresses(tier, link, 1))?;
    add_addresses(lower, "up0", &addresses(tier, link, 2))?;
    add_default_routes(lower, &addresses(tier, link, 1))
}

/// Adds the second uplink of a node, and returns the name of the router's end.
fn connect_unnumbered(leaf: &NetNs, node: &Machine) -> Result<String> {
    let name = format!("direct{}", node.id);
    leaf.ip(&format!("link add name {name} type veth peer name up1 netns {}\n", node.ns.path().display()))?;
    for (ns, end, host) in [(leaf, &*name, 1), (&node.ns, "up1", 2)] {
        ns.ip(&format!(
            "link set {end} addrgenmode none\nlink set {end} up\naddress add fe80::{host}/64 dev {end} nodad\n"
        ))?;
        for interface in ["all", end] {
            ns.sysctl(&format!("net/ipv4/conf/{interface}/rp_filter"), "0")?;
        }
    }
    for family in ["ipv4", "ipv6"] {
        node.ns.sysctl(&format!("net/{family}/conf/front0/ignore_routes_with_linkdown"), "1")?;
    }
    node.ns.ip(
        "route add 0.0.0.0/0 via inet6 fe80::1 dev up1 metric 2000\nroute add ::/0 via fe80::1 dev up1 metric 2000\n",
    )?;
    Ok(name)
}

/// Starts the BGP daemon of a node again after it was killed.
pub fn restart_daemon(lab: &mut Lab, node: usize) -> Result<()> {
    let routing = lab.spec.routing.context("the lab is not routed")?;
    let daemon = daemons::restart(lab.dir(), routing.daemon, &lab.nodes[node].name, &lab.nodes[node].ns)?;
    lab.fabric.as_mut().context("the lab is not routed")?.node_daemons[node] = daemon;
    Ok(())
}

fn make_router(ns: &NetNs) -> Result<()> {
    let on = [
        "ipv4/ip_forward",
        "ipv6/conf/all/forwarding",
        "ipv4/fib_multipath_hash_policy",
        "ipv6/fib_multipath_hash_policy",
    ];
    on.iter().try_for_each(|name| ns.sysctl(&format!("net/{name}"), "1"))?;
    ns.sysctl("net/ipv6/conf/default/accept_dad", "0")?;
    ns.sysctl("net/ipv4/conf/all/send_redirects", "0")
}

impl Fabric {
    /// Renumbers the nodes, moves the client behind the routers, and starts all daemons.
    pub(crate) fn start(
        lab_dir: &LabDir,
        routing: Routing,
        nodes: &[Machine],
        leaves: Vec<Machine>,
        client: &Machine,
    ) -> Result<Self> {
        for machine in nodes.iter().chain(&leaves) {
            // Unlike the kernel's default, a network manager restores these after a link flap.
            machine.ns.sysctl("net/ipv6/conf/front0/keep_addr_on_down", "1")?;
            machine.ns.ip("address flush dev front0 scope global\n")?;
        }
        for leaf in &leaves {
            make_router(&leaf.ns)?;
            leaf.ns.sysctl("net/ipv4/conf/front0/send_redirects", "0")?;
        }
        let first = leaves.first().context("a routed lab needs a router")?.ns.clone();
        let top = if routing.leaf_spine { NetNs::new(lab_dir.path().join("spine.net"))? } else { first };
        make_router(&top)?;
        client.ns.ip("link del front0\n")?;
        connect(&top, &client.ns, 9, 1)?;

        let (mut node_daemons, mut others, mut spine_neighbors) = (Vec::new(), Vec::new(), Vec::new());
        let mut leaf_daemons = Vec::new();
        for (leaf, number) in leaves.iter().zip(1..) {
            let (leaf_as, mut neighbors, mut unnumbered) = (routing.router_as(number), Vec::new(), String::new());
            for node in nodes.iter().filter(|node| !routing.leaf_spine || node.id == number) {
                let (router, own) = (addresses(1, node.id, 1), addresses(1, node.id, 2));
                add_addresses(&leaf.ns, "front0", &router)?;
                add_addresses(&node.ns, "front0", &own)?;
                add_default_routes(&node.ns, &router)?;
                if routing.sessions == Sessions::SecondUplink {
                    unnumbered +=
                        &daemons::unnumbered_session(routing.daemon, leaf_as, &connect_unnumbered(&leaf.ns, node)?);
                }
                let text = daemons::node_configuration(routing, node.id, leaf_as);
                let mut started = daemons::start(lab_dir, routing, &node.name, &node.ns, &text)?;
                node_daemons.extend(started.pop());
                others.extend(started);
                neighbors.push(Neighbor { local: router, remote: own, number: NODE_AS, bfd: routing.has_bfd() });
            }
            if routing.leaf_spine {
                connect(&top, &leaf.ns, 2, number)?;
                let ([v4, v6], up) = (addresses(2, number, 2), addresses(2, number, 1));
                let mut routes = format!("route add 10.1.{number}.0/24 via {v4}\n");
                writeln!(routes, "route add fd01:{number}::/64 via {v6}")?;
                top.ip(&routes)?;
                neighbors.push(Neighbor {
                    local: [v4.clone(), v6.clone()],
                    remote: up.clone(),
                    number: routing.router_as(0),
                    bfd: false,
                });
                spine_neighbors.push(Neighbor { local: up, remote: [v4, v6], number: leaf_as, bfd: false });
            }
            let text = daemons::router_configuration(routing.daemon, leaf_as, &neighbors) + &unnumbered;
            others.extend(daemons::start(lab_dir, routing, &leaf.name, &leaf.ns, &text)?);
            leaf_daemons.extend(others.pop());
        }
        if routing.leaf_spine {
            let text = daemons::router_configuration(routing.daemon, routing.router_as(0), &spine_neighbors);
            others.extend(daemons::start(lab_dir, routing, "spine", &top, &text)?);
        }
        Ok(Self { node_daemons, leaf_daemons, _others: others, leaves, top })
    }
}
