//! Network faults: failed cables and switches, one-way loss, partitions, and links that go down.
//!
//! Packet loss is implemented by nftables rules on the bridges, which match the direction of a
//! frame. All rules of a lab change in one transaction. A machine's links stay up unless the fault
//! specifies otherwise.

use std::{
    collections::BTreeSet,
    fmt::Write,
    net::Ipv4Addr,
    sync::{Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use anyhow::{Context, Result};

use crate::{
    netns::NetNs,
    topology::{CLIENT_NETWORK, Lab, Machine, bridge_port},
};

/// How long a VRRP router with default timers takes to replace its twin.
pub const ROUTER_FAILOVER: Duration = Duration::from_millis(3_600);
/// The mark of the frames that a distributed gateway handles without the network.
const LOCAL: u32 = 0x6a7e;

/// A rule that drops frames from one machine, to one machine, or between two. At least one of
/// `from` and `to` is set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    network: String,
    from: Option<String>,
    to: Option<String>,
    /// The share of frames to drop at random.
    percent: u8,
    /// An nftables expression that selects the frames, or nothing for all.
    selector: String,
}

/// The active faults on a lab's networks.
#[derive(Debug)]
pub struct NetworkFaults {
    ns: NetNs,
    faults: Mutex<Faults>,
    distributed_gateway: OnceLock<Ipv4Addr>,
}

#[derive(Debug, Default)]
struct Faults {
    losses: BTreeSet<Loss>,
    down: BTreeSet<String>,
    /// Whether losses are being collected for [`NetworkFaults::replace`].
    is_collecting: bool,
}

impl NetworkFaults {
    pub(crate) fn new(ns: NetNs) -> Self {
        Self { ns, faults: Mutex::default(), distributed_gateway: OnceLock::new() }
    }

    /// Returns the namespace that has the bridges.
    pub fn switch(&self) -> &NetNs {
        &self.ns
    }

    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Cuts a machine off from the networks in both directions. Its links stay up, as with a dead
    /// switch.
    pub fn cut_off(&self, machine: &str, networks: &[impl AsRef<str>]) -> Result<()> {
        self.add_losses(networks.iter().flat_map(|n| [loss(n, Some(machine), None), loss(n, None, Some(machine))]))
    }

    /// Drops all frames between two machines. Each can still reach all others.
    pub fn cut_between(&self, one: &str, other: &str, networks: &[impl AsRef<str>]) -> Result<()> {
        self.add_losses(
            networks.iter().flat_map(|n| [loss(n, Some(one), Some(other)), loss(n, Some(other), Some(one))]),
        )
    }

    /// Drops all frames that a machine sends.
    pub fn drop_outbound(&self, machine: &str, networks: &[impl AsRef<str>]) -> Result<()> {
        self.add_losses(networks.iter().map(|n| loss(n, Some(machine), None)))
    }

    /// Drops all frames that are sent to a machine.
    pub fn drop_inbound(&self, machine: &str, networks: &[impl AsRef<str>]) -> Result<()> {
        self.add_losses(networks.iter().map(|n| loss(n, None, Some(machine))))
    }

    /// Drops the UDP datagrams that a machine sends, like a firewall that allows only TCP.
    pub fn block_udp(&self, machine: &str, networks: &[impl AsRef<str>]) -> Result<()> {
        self.add_losses(
            networks.iter().map(|n| Loss { selector: "meta l4proto udp ".to_owned(), ..loss(n, Some(machine), None) }),
        )
    }

    /// Drops all frames between two machines except ARP.
    pub fn pass_only_arp(&self, one: &str, other: &str, networks: &[impl AsRef<str>]) -> Result<()> {
        let both_ways =
            networks.iter().flat_map(|n| [loss(n, Some(one), Some(other)), loss(n, Some(other), Some(one))]);
        self.add_losses(both_ways.map(|loss| Loss { selector: "ether type != arp ".to_owned(), ..loss }))
    }

    /// Makes the gateway of [`Lab::add_gateway`] answer nothing. Its machine still observes the wire.
    pub fn silence_gateway(&self, lab: &Lab) -> Result<()> {
        let outbound = loss(&CLIENT_NETWORK, Some(&lab.observer.name), None);
        let replies = ["arp operation reply ", "icmp type echo-reply "];
        self.add_losses(replies.into_iter().map(|selector| Loss { selector: selector.to_owned(), ..outbound.clone() }))
    }

    /// Lets a gateway answer machines that are cut off, as their own hypervisor or leaf switch would.
    pub fn distribute_gateway(&self, address: Ipv4Addr) {
        self.distributed_gateway.get_or_init(|| address);
    }

    /// Stops flooding the ARP requests for addresses that no machine has, until the lab ends.
    pub fn stop_flooding(&self) -> Result<()> {
        let rules = "table bridge flooding { chain forward { type filter hook forward priority 0;\n\
                     ether daddr ff:ff:ff:ff:ff:ff arp daddr ip != { 192.0.2.0/24, 10.0.0.0/8 } drop\n}\n}\n";
        self.ns.run_with_input("nft", &["-f", "-"], rules)
    }

    /// Replaces all dropping of frames with what `inject` adds, in one step.
    pub fn replace(&self, inject: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.faults().losses.clear();
        self.faults().is_collecting = true;
        let injected = inject(self);
        self.faults().is_collecting = false;
        injected.and_then(|()| self.apply(&self.faults().losses))
    }

    /// Drops a share of the frames to and from a machine, like a bad cable or an overloaded port.
    pub fn add_packet_loss(&self, machine: &str, network: &str, percent: u8) -> Result<()> {
        self.add_outbound_packet_loss(machine, network, percent)?;
        self.add_losses([Loss { percent, ..loss(&network, None, Some(machine)) }].into_iter())
    }

    /// Drops a share of the frames that a machine sends.
    pub fn add_outbound_packet_loss(&self, machine: &str, network: &str, percent: u8) -> Result<()> {
        self.add_losses([Loss { percent, ..loss(&network, Some(machine), None) }].into_iter())
    }

    /// Limits the rate toward a machine with a queue of 1,000 packets, until the lab ends.
    pub fn limit_rate(&self, machine: &str, network: &str, megabits: u32) -> Result<()> {
        let qdisc = format!(
            "qdisc add dev {} root tbf rate {megabits}mbit burst 64k limit 1514000\n",
            bridge_port(machine, network)
        );
        self.ns.run_with_input("tc", &["-batch", "-"], &qdisc)
    }

    /// Takes a machine's link down, so that its interface loses the carrier.
    pub fn link_down(&self, machine: &str, network: &str) -> Result<()> {
        let mut faults = self.faults();
        let end = bridge_port(machine, network);
        self.ns.ip(&format!("link set {end} down"))?;
        faults.down.insert(end);
        Ok(())
    }

    /// Deletes and re-creates a voter's backplane interface, as reloading a driver or reconfiguring
    /// a VLAN does.
    pub fn recreate_interface(&self, machine: &Machine, backplane: usize) -> Result<()> {
        let network = format!("bp{backplane}");
        let (end, ns) = (bridge_port(&machine.name, &network), machine.ns.path().display());
        let address = machine.backplane.get(backplane).context("the machine has no such link")?;
        self.ns.ip(&format!(
            "link del {end}\nlink add name {end} type veth peer name {network} netns {ns}\nlink set {end} master {network}\nlink set {end} up"
        ))?;
        machine.ns.ip(&format!("link set {network} up\naddress add {address}/24 dev {network}"))
    }

    /// Removes all network faults.
    pub fn heal(&self) -> Result<()> {
        let mut faults = self.faults();
        let ups: String = faults.down.iter().map(|end| format!("link set {end} up\n")).collect();
        if !ups.is_empty() {
            self.ns.ip(&ups)?;
            faults.down.clear();
        }
        if !faults.losses.is_empty() {
            faults.losses.clear();
            self.apply(&faults.losses)?;
        }
        Ok(())
    }

    fn add_losses(&self, losses: impl Iterator<Item = Loss>) -> Result<()> {
        let mut faults = self.faults();
        faults.losses.extend(losses);
        if faults.is_collecting { Ok(()) } else { self.apply(&faults.losses) }
    }

    fn apply(&self, losses: &BTreeSet<Loss>) -> Result<()> {
        self.ns.run_with_input("nft", &["-f", "-"], &rules(losses, self.distributed_gateway.get()))
    }
}

fn loss(network: &impl AsRef<str>, from: Option<&str>, to: Option<&str>) -> Loss {
    let network = network.as_ref().to_owned();
    Loss { network, from: from.map(str::to_owned), to: to.map(str::to_owned), percent: 100, selector: String::new() }
}

/// Returns the complete rule set. It declares the table before deleting it, so that it also works
/// the first time.
fn rules(losses: &BTreeSet<Loss>, distributed_gateway: Option<&Ipv4Addr>) -> String {
    let mut text = String::from(
        "table bridge lab\ndelete table bridge lab\ntable bridge lab {\n chain forward {\n  \
         type filter hook forward priority 0; policy accept;\n",
    );
    if let Some(ip) = distributed_gateway {
        let requests = [format!("arp operation request arp daddr ip {ip}"), format!("ip daddr {ip} ip protocol icmp")];
        let replies = [format!("arp operation reply arp saddr ip {ip}"), format!("ip saddr {ip} ip protocol icmp")];
        text.extend(requests.iter().chain(&replies).map(|frames| format!("  {frames} meta mark set {LOCAL}\n")));
    }
    for Loss { network, from, to, percent, selector } in losses {
        text.push_str("  ");
        for (keyword, machine) in [("iifname", from), ("oifname", to)] {
            if let Some(machine) = machine {
                // Writing to a string cannot fail.
                write!(text, "{keyword} \"{}\" ", bridge_port(machine, network)).unwrap_or_default();
            }
        }
        text.push_str(selector);
        if distributed_gateway.is_some() && selector.is_empty() {
            write!(text, "meta mark != {LOCAL} ").unwrap_or_default();
        }
        if *percent < 100 {
            write!(text, "numgen random mod 100 < {percent} ").unwrap_or_default();
        }
        text.push_str("drop\n");
    }
    text.push_str(" }\n}\n");
    text
}
