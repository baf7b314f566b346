//! The thread that listens to ARP and NDP on the client interfaces.
//!
//! It detects conflicts: while the gate is open for a VIP, no other machine may claim it. The
//! response follows RFC 5227, 2.4, except that an address is defended four times per second instead
//! of once in ten seconds, during which clients would follow the other machine.
//!
//! Everything that it sends passes the gate.

mod interfaces;
mod predecessors;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::IpAddr,
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use tracing::debug;

use self::{
    interfaces::{ClientInterface, VipLocation, locate_vips, open_interfaces, refers_to_vip},
    predecessors::Predecessors,
};
use crate::{components::Event, configuration::active::ActiveConfig, node::NodeHandle};
use baton_backplane::heartbeat::HeartbeatState;
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, MILLISECOND, Nanos},
};
use baton_config::OnConflict;
use baton_host::{clock, descriptors, wakeup::Wakeup, workers};
use baton_kernel::Tables;
use baton_netlink::{RequestSocket, claim::Claim, frame::Frame, link::Mac, link_cache, sysctl};

/// DEFEND_INTERVAL (RFC 5227, 1.1). A second claim within this time makes a conflict persistent.
const DEFEND_INTERVAL: Nanos = 10_000 * MILLISECOND;
/// The shortest interval between announcements, which limits the traffic if two machines both
/// defend an address.
const DEFEND_MIN_INTERVAL: Nanos = 250 * MILLISECOND;
/// The shortest interval between reports of a conflict about the same address.
const REPORT_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// The most frames that are read from a socket at once. The thread pauses after a full batch, so
/// that a flood cannot monopolize a CPU.
const FRAMES_PER_BATCH: usize = 64;
const FLOOD_PAUSE: Duration = Duration::from_millis(1);

/// Another machine claims a VIP that this node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipConflict {
    pub group: GroupId,
    pub epoch: Epoch,
    pub address: IpAddr,
    /// The MAC address of the other machine.
    pub mac: Mac,
    /// Whether that machine had the VIP before this node.
    pub is_previous_owner: bool,
    /// The number of claims since the last report.
    pub times: u64,
    /// Whether the group must be released.
    pub release: bool,
}

/// The handle of the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub struct NeighborListener {
    stop: Arc<Wakeup>,
}

impl NeighborListener {
    /// Starts the thread for this node's VIPs. An interface that is missing or has no MAC address is skipped
    /// with a warning.
    pub fn start(
        active: &ActiveConfig,
        tables: Arc<Tables>,
        heartbeats: Arc<HeartbeatState>,
        node: NodeHandle,
    ) -> io::Result<Self> {
        let locations = locate_vips(active);
        let stop = Arc::new(Wakeup::new()?);
        let stopped = Arc::clone(&stop);
        workers::NEIGHBORS.spawn(move || {
            let interfaces = open_interfaces(&locations);
            Worker {
                locations: locations.clone(),
                tables: Arc::clone(&tables),
                heartbeats: Arc::clone(&heartbeats),
                node: node.clone(),
                interfaces,
                conflicts: HashMap::new(),
                predecessors: Predecessors::default(),
                own: (0, BTreeSet::new()),
            }
            .run(&stopped);
        })?;
        Ok(Self { stop })
    }
}

impl Drop for NeighborListener {
    fn drop(&mut self) {
        self.stop.send();
    }
}

/// The state of a VIP that another machine claims.
#[derive(Debug, Default)]
struct Conflict {
    epoch: Epoch,
    /// The time of the last claim.
    last: Nanos,
    /// The time of the last defense.
    defended: Option<Nanos>,
    /// The interface and the time of the next defense, if the VIP was claimed since the last one.
    pending_defense: Option<(usize, Nanos)>,
    logged_at: Option<Nanos>,
    /// The number of claims since the last report.
    times: u64,
    released: Option<Nanos>,
}

struct Worker {
    locations: HashMap<IpAddr, VipLocation>,
    tables: Arc<Tables>,
    heartbeats: Arc<HeartbeatState>,
    node: NodeHandle,
    interfaces: Vec<ClientInterface>,
    conflicts: HashMap<IpAddr, Conflict>,
    predecessors: Predecessors,
    /// When this machine's MAC addresses were last read, and those addresses.
    own: (Nanos, BTreeSet<Mac>),
}

impl Worker {
    fn run(&mut self, stop: &Wakeup) {
        while !stop.take() {
            let listeners = self.interfaces.iter().flat_map(|interface| &interface.listeners).map(AsFd::as_fd);
            let defenses = self.conflicts.values().filter_map(|conflict| conflict.pending_defense).map(|(_, due)| due);
            let due = defenses.chain(self.predecessors.deadline()).min();
            let timeout = due.map(|due| Duration::from_nanos(due.saturating_sub(clock::now())));
            descriptors::wait_until_readable(listeners.chain([stop.as_fd()]), timeout);
            if self.receive() {
                std::thread::sleep(FLOOD_PAUSE);
            }
            self.defend();
            self.ask_previous_owner();
        }
        workers::dismiss();
    }

    /// Handles a batch of received frames. Returns whether there may be more.
    fn receive(&mut self) -> bool {
        let (mut claims, mut full) = (Vec::new(), false);
        for (at, interface) in self.interfaces.iter().enumerate() {
            for listener in &interface.listeners {
                full |= listener.receive(FRAMES_PER_BATCH, |claim| {
                    if self
                        .locations
                        .get(&claim.address)
                        .is_some_and(|location| refers_to_vip(claim.address, &interface.device, location))
                    {
                        claims.push((at, claim));
                    }
                });
            }
        }
        let now = clock::now();
        for (at, claim) in claims {
            if claim.mac != self.interfaces[at].mac {
                self.handle_claim(now, at, claim);
            }
        }
        full
    }

    /// Handles a claim of a VIP by another MAC address. It is a conflict only while this node
    /// serves the VIP.
    fn handle_claim(&mut self, now: Nanos, at: usize, claim: Claim) {
        let Some(slot) = self.locations.get(&claim.address).map(|location| location.slot) else { return };
        let (epoch, GateRole::Owner { .. }) = self.tables.gates().state(slot) else {
            return self.predecessors.record(claim.address, claim.mac);
        };
        if self.tables.lease_end() <= now || self.is_own(now, claim.mac) {
            return;
        }
        let Some(location) = self.locations.get(&claim.address) else { return };
        let conflict = self.conflicts.entry(claim.address).or_default();
        if conflict.epoch != epoch {
            *conflict = Conflict { epoch, ..Conflict::default() };
        }
        let owned_for = now.saturating_sub(self.tables.gates().active_since(slot));
        if self.predecessors.is_late_claim(claim.address, claim.mac, owned_for) {
            // The repetitions of this node's announcement correct any neighbor that has believed it.
            return;
        }
        let again = conflict.last != 0 && now.saturating_sub(conflict.last) <= DEFEND_INTERVAL;
        // Maintenance may have kept the group here.
        let released = conflict.released.is_some_and(|at| now.saturating_sub(at) <= DEFEND_INTERVAL);
        // A claim with the group's virtual MAC address may be this node's own frame, returned by a
        // network loop or a second interface. It is still reported, because that is the only way to
        // notice another machine that uses the address.
        let ours = location.virtual_mac == Some(claim.mac);
        let release = location.on_conflict == OnConflict::Release && again && !released && !ours;
        conflict.last = now;
        conflict.times += 1;
        if release {
            conflict.released = Some(now);
        }
        if location.on_conflict != OnConflict::Report && !release && !released && !ours {
            conflict.pending_defense =
                Some((at, conflict.defended.map_or(now, |at| now.max(at + DEFEND_MIN_INTERVAL))));
        }
        if release || conflict.logged_at.is_none_or(|logged_at| now.saturating_sub(logged_at) >= REPORT_INTERVAL) {
            conflict.logged_at = Some(now);
            let times = std::mem::take(&mut conflict.times);
            let (address, mac) = (claim.address, claim.mac);
            let group = location.group.clone();
            let is_previous_owner = !ours && self.predecessors.contains(address, mac);
            let vip_conflict = VipConflict { group, epoch, address, mac, is_previous_owner, times, release };
            self.node.emit(Event::VipConflict(vip_conflict));
        }
    }

    /// Sends the announcements that are due, for contested VIPs that this node still serves.
    fn defend(&mut self) {
        let now = clock::now();
        for (address, conflict) in &mut self.conflicts {
            let Some((at, _)) = conflict.pending_defense.filter(|(_, due)| *due <= now) else { continue };
            conflict.pending_defense = None;
            let gate = self.locations.get(address).map(|location| self.tables.gates().state(location.slot));
            let serves = matches!(gate, Some((epoch, GateRole::Owner { .. })) if epoch == conflict.epoch);
            // A node that gives way to its partner still has the rest of a lease, but must attract no clients.
            if !serves || self.tables.lease_end().min(self.heartbeats.renews_until(&self.tables)) <= now {
                continue;
            }
            conflict.defended = Some(now);
            let interface = &self.interfaces[at];
            interface.sender.send(&[Frame::announcement(
                *address,
                interface.mac,
                sysctl::is_ipv6_router(&interface.name),
            )]);
        }
    }

    /// An answer arrives like any other claim.
    fn ask_previous_owner(&mut self) {
        let now = clock::now();
        let is_served = |vip| {
            // A frame to a virtual MAC address would come to this node.
            let location = self.locations.get(&vip).filter(|location| location.virtual_mac.is_none());
            location.is_some_and(|it| self.tables.gates().state(it.slot).1 == GateRole::Owner { steer: None })
        };
        if let Some((vip, mac)) = self.predecessors.take_question(now, is_served)
            && let Some(location) = self.locations.get(&vip)
            && let Some(interface) = self.interfaces.iter().find(|interface| interface.device == location.device)
            && let Err(error) = interface.ask(vip, mac)
        {
            debug!(%vip, %error, "cannot ask the previous owner");
        }
    }

    /// Returns whether a MAC address is this machine's, such as that of a bond member or of another
    /// interface on the same network.
    fn is_own(&mut self, now: Nanos, mac: Mac) -> bool {
        if now.saturating_sub(self.own.0) >= REPORT_INTERVAL {
            self.refresh_interfaces(now);
        }
        self.own.1.contains(&mac)
    }

    fn refresh_interfaces(&mut self, now: Nanos) {
        let Ok(links) = RequestSocket::open().and_then(|mut requests| link_cache::list(&mut requests)) else { return };
        for interface in &mut self.interfaces {
            let found = links.iter().find(|link| link.index == interface.index).and_then(|link| link.mac);
            interface.mac = found.unwrap_or(interface.mac);
        }
        self.own = (now, links.iter().filter_map(|link| link.mac).collect());
    }
}
