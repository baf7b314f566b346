//! Presents a snapshot, the gate's records and the routing daemon's last response to the assessor.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use baton_cluster::{
    core::Core,
    ids::{Epoch, GroupId, Nanos, VoterId},
    reachability::host::{Confirmation, HeartbeatPath, Heartbeats, Host, MacAddress, Peer, RoutingFault, Run, Traffic},
    time::Instant,
};
use baton_kernel::{Enforcement, Tables};
use baton_resources::bgp::check_exports;
use baton_telemetry::run::{BgpSession, GroupRun, RunState};

use super::layout::client_interfaces;
use crate::node::Snapshot;

/// What the assessor reads in addition to the snapshot.
pub(super) struct Sources {
    pub traffic: Box<dyn Fn(u32, Epoch) -> Option<Traffic> + Send>,
    /// The routing daemon's last response.
    pub sessions: Option<Result<Vec<BgpSession>, String>>,
}

pub(super) struct Readings<'a> {
    pub snapshot: &'a Snapshot,
    pub runs: &'a BTreeMap<GroupId, GroupRun>,
    pub sources: &'a Sources,
}

/// Reads what the gate in a slot has seen in an epoch.
pub fn read_traffic(tables: &Tables, slot: u32, epoch: Epoch) -> Option<Traffic> {
    let direct = tables.tenures().deliveries(slot, epoch);
    let unless_never = |at: Nanos| if at == 0 { None } else { Some(Instant::from_nanos(at)) };
    Some(Traffic {
        client_at: unless_never(direct.client_at),
        is_answered: direct.is_answered,
        echo_at: unless_never(direct.echo_at),
        forwarded: tables.gates().counters(slot)?.taken,
    })
}

impl Readings<'_> {
    /// Returns the configured name of the client interface that a backplane link uses.
    fn client_interface_of(&self, link: usize) -> Option<&str> {
        let datapath = &self.snapshot.datapath;
        let interface = datapath.network.find(datapath.backplane.get(link)?)?;
        client_interfaces(self.snapshot.config()).map(String::as_str).find(|name| interface.has_name(name))
    }
}

impl Host for Readings<'_> {
    fn core(&self) -> &Core {
        &self.snapshot.core
    }

    fn name(&self, member: VoterId) -> String {
        self.snapshot.name(member)
    }

    fn holds_lease(&self) -> bool {
        self.snapshot.holds_lease()
    }

    fn peer(&self, member: VoterId) -> Peer {
        let peer = self.snapshot.peer(member);
        Peer {
            sends_heartbeats: self.snapshot.receives_heartbeats(member),
            holds_lease: peer.holds_lease,
            gate_index: peer.gate_index,
            last_seen: Instant::from_nanos(peer.last_seen.max(self.snapshot.datapath.started)),
        }
    }

    fn heartbeats(&self) -> Heartbeats<'_> {
        let datapath = &self.snapshot.datapath;
        let mut paths = Vec::new();
        for peer in self.snapshot.config().peers() {
            for (number, address) in peer.current_addresses().enumerate() {
                let interface = self.client_interface_of(number);
                let is_neighbor = interface.is_some_and(|name| datapath.network.has_own_address(name, address));
                paths.push(HeartbeatPath {
                    member: peer.id,
                    role: peer.role,
                    link: number,
                    acknowledgments: datapath.acknowledgments.get(&(peer.id, number)).copied().unwrap_or(0),
                    interface,
                    neighbor: if is_neighbor { Some(address) } else { None },
                });
            }
        }
        let interval = Duration::from_nanos(datapath.heartbeat_interval);
        Heartbeats { read_at: Instant::from_nanos(datapath.now), interval, paths }
    }

    fn is_up(&self, interface: &str) -> bool {
        self.snapshot.datapath.network.find(interface).is_some_and(|link| link.ready())
    }

    fn routers(&self, interface: &str) -> Vec<Option<IpAddr>> {
        let Some(Ok(sessions)) = &self.sources.sessions else { return Vec::new() };
        let network = &self.snapshot.datapath.network;
        let mut routers = Vec::new();
        for BgpSession { neighbor, .. } in sessions {
            // A neighbor is an address, an interface, or `address%interface`.
            let (address, named_interface) = neighbor.split_once('%').unwrap_or((neighbor, neighbor));
            let address = address.parse().ok();
            if named_interface == interface || address.is_some_and(|ip| network.has_own_address(interface, ip)) {
                routers.push(address);
            }
        }
        routers
    }

    fn routing_fault(&self, group: &GroupId) -> Option<RoutingFault> {
        let sessions = match self.sources.sessions.as_ref()? {
            Ok(sessions) => sessions,
            Err(error) => return Some(RoutingFault::NoSession(error.clone())),
        };
        let group = self.snapshot.config().shared.groups.get(group)?;
        let families = [group.addresses().any(|vip| vip.is_ipv4()), group.addresses().any(|vip| vip.is_ipv6())];
        if let Err(error) = check_exports(sessions, families, false) {
            return Some(RoutingFault::NoSession(error));
        }
        check_exports(sessions, families, true).err().map(RoutingFault::NotExported)
    }

    fn run(&self, group: &GroupId) -> Run {
        let Some(run) = self.runs.get(group) else { return Run::Stopped };
        let vips = run.resources.iter().find(|resource| resource.name == baton_config::ADDRESSES);
        if vips.is_some_and(|vips| !matches!(vips.state, RunState::Running | RunState::Unmanaged)) {
            return Run::VipsDown;
        }
        let Some(epoch) = run.epoch else { return Run::Stopped };
        let confirmation = match run.unconfirmed() {
            None => Confirmation::Confirmed,
            Some(problem) => problem.error.clone().map_or(Confirmation::Pending, Confirmation::Failed),
        };
        Run::Running(epoch, confirmation)
    }

    fn traffic(&self, group: &GroupId, epoch: Epoch) -> Option<Traffic> {
        (self.sources.traffic)(self.snapshot.active.slots.of(group)?, epoch)
    }

    fn is_withheld(&self, vip: IpAddr) -> bool {
        self.snapshot.active.withheld.has(&vip)
    }

    fn own_macs(&self, group: &GroupId, vip: IpAddr) -> Option<Vec<MacAddress>> {
        let datapath = &self.snapshot.datapath;
        let group = self.snapshot.config().shared.groups.get(group)?;
        let configured = group.vips.iter().find(|configured| configured.address == vip)?;
        datapath.network.find(configured.interface.get(&self.snapshot.me())?)?;
        match group.virtual_mac {
            // Only a BPF program writes the virtual MAC address into frames.
            Some(mac) if datapath.enforcement == Enforcement::Bpf => Some(vec![mac]),
            // A bond with ARP load balancing gives each client the address of a different member.
            _ => Some(datapath.network.macs().map(|mac| mac.0).collect()),
        }
    }
}
