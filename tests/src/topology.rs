//! A cluster of network namespaces: the client and backplane networks, nodes, an arbiter, clients
//! and an observer.
//!
//! All bridges are in a separate namespace, the *wire*. One nftables transaction there changes
//! every network at the same instant, and the machines' links stay up, as with a dead switch.
//! Taking a bridge port down removes the machine's carrier instead, as with a pulled cable.

use std::{
    fmt::Write,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};

use anyhow::{Context, Result};

use crate::{
    faults::NetworkFaults,
    lab_dir::LabDir,
    netns::NetNs,
    routed::{Fabric, Routing},
    sites::Trait,
};

pub type Mac = [u8; 6];

/// The IPv4 VIP that a lab reserves for the system under test.
pub const VIP4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
/// The IPv6 VIP that a lab reserves for the system under test.
pub const VIP6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);
/// The name of the client network. The backplane networks are `bp0`, `bp1` and so on.
pub const CLIENT_NETWORK: &str = "front";

const OBSERVER_HOST: u8 = 250;
const FIRST_ROUTER_HOST: u8 = 241;
const FIRST_CLIENT_HOST: u8 = 201;
const FIRST_BACKEND_HOST: u8 = 151;

/// The machines and networks of a lab.
#[derive(Clone, Debug)]
pub struct Spec {
    /// A short name for directories and messages.
    pub name: String,
    /// The number of machines that may own the VIP, named `lb1`, `lb2` and so on.
    pub nodes: u8,
    /// Whether there is an arbiter, named `arb`.
    pub arbiter: bool,
    /// Whether the arbiter is also on the client network, where it probes the VIPs.
    pub arbiter_probes: bool,
    /// Whether there is a second arbiter, named `spare`.
    pub spare: bool,
    /// The number of redundant backplane networks.
    pub backplanes: u8,
    /// The number of client machines, named `client1` and so on.
    pub clients: u8,
    /// The number of backend machines, named `web1` and so on.
    pub backends: u8,
    /// Whether the nodes are guests ([`crate::vm::cluster`]), with a tap for each of their
    /// interfaces.
    pub guests: bool,
    /// The routers between the client and the nodes, if they are not on one segment.
    pub routing: Option<Routing>,
    /// The traits that [`crate::sites::Site::build`] gives the lab.
    pub traits: Vec<Trait>,
}

impl Spec {
    /// Returns the standard cluster: two nodes, an arbiter, two backplane networks and one client.
    pub fn standard(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            nodes: 2,
            arbiter: true,
            arbiter_probes: false,
            spare: false,
            backplanes: 2,
            clients: 1,
            backends: 0,
            guests: false,
            routing: None,
            traits: Vec::new(),
        }
    }
}

/// A machine of the lab.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The name, such as `lb1`, `arb`, `client1` or `observer`.
    pub name: String,
    /// The voter ID, or 0 if the machine is not a voter.
    pub id: u8,
    /// The machine's network namespace. For a guest, this is the namespace that has its taps.
    pub ns: NetNs,
    /// The machine's addresses on the client network, if it is connected to it.
    pub client_addresses: Option<(Ipv4Addr, Ipv6Addr)>,
    /// The MAC address on the client network, or all zeros if it is not connected.
    pub client_mac: Mac,
    /// The machine's address on each backplane network.
    pub backplane: Vec<Ipv4Addr>,
}

/// A running lab. Dropping it removes all its namespaces, processes and files.
#[derive(Debug)]
pub struct Lab {
    pub spec: Spec,
    /// The routers of a routed lab.
    pub fabric: Option<Fabric>,
    /// The nodes in order of ID, so `nodes[0]` is `lb1` with ID 1.
    pub nodes: Vec<Machine>,
    pub arbiter: Option<Machine>,
    /// A second arbiter that can replace the first.
    pub spare: Option<Machine>,
    pub clients: Vec<Machine>,
    pub backends: Vec<Machine>,
    /// The machine on the client network from which [`crate::wire`] observes.
    pub observer: Machine,
    /// Whether a scene checks the safety invariants. Agents start only in such a lab.
    pub(crate) is_observed: bool,
    network_faults: NetworkFaults,
    dir: LabDir,
}

impl Lab {
    /// Creates the namespaces, networks and addresses of `spec`.
    pub(crate) fn new(spec: Spec) -> Result<Self> {
        let lab_dir = LabDir::new(&spec.name)?;
        let wire = NetNs::new(lab_dir.path().join("wire.net"))?;
        wire.sysctl("net/ipv6/conf/all/disable_ipv6", "1")?;
        wire.sysctl("net/ipv6/conf/default/disable_ipv6", "1")?;
        // Passing bridged packets through iptables would add a cost that a real switch does not
        // have.
        if Path::new("/proc/sys/net/bridge").exists() {
            for family in ["ip", "ip6", "arp"] {
                wire.sysctl(&format!("net/bridge/bridge-nf-call-{family}tables"), "0")?;
            }
        }
        let mut batch = String::new();
        for network in networks(&spec) {
            writeln!(batch, "link add name {network} type bridge mcast_snooping 0 stp_state 0 forward_delay 0")?;
            writeln!(batch, "link set {network} up")?;
        }
        wire.ip(&batch)?;

        let build = MachineBuilder { lab_dir: &lab_dir, wire: &wire, spec: &spec };
        let node = |id| match (spec.guests, format!("lb{id}")) {
            (true, name) => build.guest(name, id),
            (false, name) => build.machine(name, id, id, true),
        };
        let nodes = (1..=spec.nodes).map(node).collect::<Result<Vec<_>>>()?;
        let arbiter_id = spec.nodes + 1;
        let arbiter_host = if spec.arbiter_probes { arbiter_id } else { 0 };
        let arbiter =
            spec.arbiter.then(|| build.machine("arb".to_owned(), arbiter_id, arbiter_host, true)).transpose()?;
        let spare = spec.spare.then(|| build.machine("spare".to_owned(), arbiter_id + 1, 0, true)).transpose()?;
        let row = |name: &str, count: u8, first: u8| -> Result<Vec<Machine>> {
            (0..count).map(|k| build.machine(format!("{name}{}", k + 1), 0, first + k, false)).collect()
        };
        let clients = row("client", spec.clients, FIRST_CLIENT_HOST)?;
        let backends = row("web", spec.backends, FIRST_BACKEND_HOST)?;
        let observer = build.machine("observer".to_owned(), 0, OBSERVER_HOST, false)?;
        let start_fabric = |routing: Routing| {
            let leaves = row("leaf", routing.leaves(spec.nodes), FIRST_ROUTER_HOST)?;
            Fabric::start(&lab_dir, routing, &nodes, leaves, clients.first().context("a routed lab needs a client")?)
        };
        let fabric = spec.routing.map(start_fabric).transpose()?;
        let network_faults = NetworkFaults::new(wire);
        Ok(Self {
            spec,
            fabric,
            nodes,
            arbiter,
            spare,
            clients,
            backends,
            observer,
            is_observed: false,
            network_faults,
            dir: lab_dir,
        })
    }

    /// Returns the directory with the lab's logs, configurations and sockets.
    pub fn dir(&self) -> &LabDir {
        &self.dir
    }

    /// Returns the handle for injecting network faults.
    pub fn network_faults(&self) -> &NetworkFaults {
        &self.network_faults
    }

    /// Returns the names of all networks: `front`, `bp0` and so on.
    pub fn networks(&self) -> Vec<String> {
        networks(&self.spec)
    }

    /// Returns the names of the backplane networks.
    pub fn backplanes(&self) -> Vec<String> {
        (0..self.spec.backplanes).map(|n| format!("bp{n}")).collect()
    }

    /// Returns the nodes and arbiters in order of ID.
    pub fn voters(&self) -> impl Iterator<Item = &Machine> {
        self.nodes.iter().chain(&self.arbiter).chain(&self.spare)
    }

    /// Returns whether a machine may own the VIP.
    pub fn is_node(&self, machine: &Machine) -> bool {
        self.node(&machine.name).is_some()
    }

    pub fn is_guest(&self, machine: &Machine) -> bool {
        self.spec.guests && self.node(&machine.name).is_some()
    }

    /// Returns the first client.
    pub fn client(&self) -> Result<&Machine> {
        self.clients.first().context("this lab has no client; add one to its spec")
    }

    /// Returns the index of the node that has this MAC address on the client network.
    pub fn node_of_mac(&self, mac: Mac) -> Option<usize> {
        self.nodes.iter().position(|n| n.client_mac == mac)
    }

    /// Returns the index of the node with this name.
    pub fn node(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|n| n.name == name)
    }

    /// Makes the observer the nodes' default gateway, which a pair probes before it fences early.
    pub fn add_gateway(&self) -> Result<()> {
        let gateway = self.gateway()?;
        self.nodes.iter().try_for_each(|node| node.ns.ip(&format!("route add default via {gateway}")))
    }

    pub fn gateway(&self) -> Result<Ipv4Addr> {
        Ok(self.observer.client_addresses.context("the observer is not on the client network")?.0)
    }

    /// Returns the prefix length of a VIP: that of the subnet for a standard VIP on the client
    /// network, and otherwise that of a host.
    pub fn prefix_length(&self, vip: IpAddr) -> u8 {
        match (vip.is_ipv4(), self.spec.routing.is_none() && Self::vips().contains(&vip)) {
            (true, true) => 24,
            (false, true) => 64,
            (true, false) => 32,
            (false, false) => 128,
        }
    }

    /// Returns the VIPs that every lab reserves.
    pub fn vips() -> [IpAddr; 2] {
        [IpAddr::V4(VIP4), IpAddr::V6(VIP6)]
    }
}

fn networks(spec: &Spec) -> Vec<String> {
    std::iter::once(CLIENT_NETWORK.to_owned()).chain((0..spec.backplanes).map(|n| format!("bp{n}"))).collect()
}

struct MachineBuilder<'a> {
    lab_dir: &'a LabDir,
    wire: &'a NetNs,
    spec: &'a Spec,
}

impl MachineBuilder<'_> {
    /// Creates a machine. `host` is the last byte of its client network addresses, or 0 for none.
    fn machine(&self, name: String, id: u8, host: u8, backplane: bool) -> Result<Machine> {
        let path = self.lab_dir.path().join(format!("{name}.net"));
        let is_contained = id != 0 && self.spec.traits.contains(&Trait::UnprivilegedLxc);
        let ns = if is_contained { NetNs::unprivileged(path)? } else { NetNs::new(path)? };
        // Disable duplicate address detection, so that IPv6 works immediately.
        for conf in ["all", "default"] {
            ns.sysctl(&format!("net/ipv6/conf/{conf}/accept_dad"), "0")?;
            ns.sysctl(&format!("net/ipv6/conf/{conf}/accept_ra"), "0")?;
        }
        let (mut wire, mut inside) = (String::new(), String::new());
        let client_mac = client_mac(host);
        let client_addresses = (host != 0).then(|| (Ipv4Addr::new(192, 0, 2, host), v6(host)));
        if let Some((v4, v6)) = client_addresses {
            add_veth(&mut wire, &mut inside, &ns, &name, CLIENT_NETWORK, "front0", client_mac)?;
            writeln!(inside, "address add {v4}/24 dev front0\naddress add {v6}/64 dev front0 nodad")?;
        }
        let mut addresses = Vec::new();
        for n in 0..if backplane { self.spec.backplanes } else { 0 } {
            let (network, address) = (format!("bp{n}"), backplane_address(n, id));
            add_veth(&mut wire, &mut inside, &ns, &name, &network, &network, backplane_mac(n, id))?;
            writeln!(inside, "address add {address}/24 dev {network}")?;
            addresses.push(address);
        }
        self.wire.ip(&wire)?;
        ns.ip(&inside)?;
        let client_mac = if client_addresses.is_some() { client_mac } else { Mac::default() };
        Ok(Machine { name, id, ns, client_addresses, client_mac, backplane: addresses })
    }

    /// Creates a guest's taps, and returns the addresses that it will have after it boots.
    fn guest(&self, name: String, id: u8) -> Result<Machine> {
        let mut batch = String::new();
        for network in networks(self.spec) {
            let end = bridge_port(&name, &network);
            writeln!(batch, "tuntap add {end} mode tap vnet_hdr\nlink set {end} master {network} up")?;
        }
        self.wire.ip(&batch)?;
        let backplane = (0..self.spec.backplanes).map(|n| backplane_address(n, id)).collect();
        let client_addresses = Some((Ipv4Addr::new(192, 0, 2, id), v6(id)));
        Ok(Machine { name, id, ns: self.wire.clone(), client_addresses, client_mac: client_mac(id), backplane })
    }
}

fn client_mac(host: u8) -> Mac {
    [2, 0, 0, 0, 0, host]
}

/// Returns the MAC address of a voter on a backplane network.
pub(crate) fn backplane_mac(number: u8, id: u8) -> Mac {
    [2, 0, 0, 1, number, id]
}

fn backplane_address(number: u8, id: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77 + number, 0, id)
}

/// Appends the `ip` commands that connect a machine's interface to a bridge with a veth pair.
fn add_veth(
    wire: &mut String,
    inside: &mut String,
    ns: &NetNs,
    machine: &str,
    network: &str,
    interface: &str,
    mac: Mac,
) -> std::fmt::Result {
    let end = bridge_port(machine, network);
    let mac = mac.map(|b| format!("{b:02x}")).join(":");
    let ns = ns.path().display();
    writeln!(wire, "link add name {end} type veth peer name {interface} address {mac} netns {ns}")?;
    writeln!(wire, "link set {end} master {network}\nlink set {end} up")?;
    writeln!(inside, "link set {interface} up")
}

/// Returns the name of the bridge port that connects a machine to a network.
pub fn bridge_port(machine: &str, network: &str) -> String {
    format!("{machine}.{network}")
}

fn v6(host: u8) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, u16::from(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_reach_each_other_until_cut() {
        let lab = Lab::new(Spec::standard("topology-test")).unwrap();
        let ping = |to: &str| {
            lab.nodes[0].ns.command("ping").args(["-c1", "-W1", "-i0.1", to]).output().unwrap().status.success()
        };
        assert!(ping("192.0.2.2") && ping("2001:db8::c9") && ping("10.77.0.3") && ping("10.78.0.2"));
        lab.network_faults().cut_off("lb2", &["front"]).unwrap();
        assert!(!ping("192.0.2.2"));
        assert!(ping("10.77.0.2"));
        lab.network_faults().heal().unwrap();
        assert!(ping("192.0.2.2"));
        lab.network_faults().cut_between("lb1", "lb2", &["bp0", "bp1"]).unwrap();
        assert!(!ping("10.77.0.2") && !ping("10.78.0.2"));
        assert!(ping("10.77.0.3") && ping("192.0.2.2"));
    }
}
