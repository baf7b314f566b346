//! The thread that listens to ARP and NDP on the client interfaces.
//!
//! It detects conflicts: while the gate is open for a VIP, no other machine may claim it. The
//! response follows RFC 5227, 2.4, except that an address is defended four times per second instead
//! of once in ten seconds, during which clients would follow the other machine.
//!
//! It also probes VIPs for their owner. Everything that it sends passes the gate.

mod interfaces;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    net::{IpAddr, Ipv6Addr},
    os::fd::{AsFd, OwnedFd},
    sync::{
        Arc,
        mpsc::{self, Receiver, TryRecvError},
    },
};

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use tokio::runtime;
use tracing::debug;

use self::interfaces::{ClientInterface, VipLocation, locate_vips, open_interfaces, refers_to_vip};
use super::segment::{ipv6_source, observe_claim};
use crate::{
    components::Event,
    lifecycle::active_config::ActiveConfig,
    node::NodeHandle,
    peer_message::{ProbeReply, ProbeRequest},
};
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
    reachability::prober::{Answers, Prober},
    time::nanos,
};
use baton_config::OnConflict;
use baton_host::clock;
use baton_kernel::Tables;
use baton_netlink::{
    RequestSocket,
    claim::Claim,
    frame::Frame,
    link::{self, Mac},
    route, sysctl,
};
use baton_resources::check::ping::has_route;

/// The number of echo requests per address, and the timeout of each.
const PINGS: u32 = 3;
const PING_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(300);
/// DEFEND_INTERVAL (RFC 5227, 1.1). A second claim within this time makes a conflict persistent.
const DEFEND_INTERVAL: Nanos = 10_000 * MILLISECOND;
/// The shortest interval between announcements, which limits the traffic if two machines both
/// defend an address.
const DEFEND_MIN_INTERVAL: Nanos = 250 * MILLISECOND;
/// The shortest interval between reports of a conflict about the same address.
const REPORT_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// The most concurrent probes. Further requests are dropped, and their senders retry.
const PROBES_MAX: usize = 64;
/// The most frames that are read from a socket at once. The thread pauses after a full batch, so
/// that a flood cannot monopolize a CPU.
const FRAMES_PER_BATCH: usize = 64;
const FLOOD_PAUSE: std::time::Duration = std::time::Duration::from_millis(1);
/// The stack is small because the process may lock its memory.
const STACK_BYTES: usize = 256 << 10;

/// Another machine claims a VIP that this node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipConflict {
    pub group: GroupId,
    pub epoch: Epoch,
    pub address: IpAddr,
    /// The MAC address of the other machine.
    pub mac: Mac,
    /// The number of claims since the last report.
    pub times: u64,
    /// Whether the group must be released.
    pub release: bool,
}

/// The handle of the thread, which exits when the handle is dropped.
#[derive(Debug)]
pub struct NeighborListener {
    requests: Option<mpsc::Sender<(VoterId, ProbeRequest)>>,
    wake: Arc<OwnedFd>,
}

impl NeighborListener {
    /// Starts the thread for the VIPs whose network this machine is on. An interface that is
    /// missing or has no MAC address is skipped with a warning. Echo requests run in the caller's
    /// runtime.
    pub fn start(active: &ActiveConfig, tables: Arc<Tables>, node: NodeHandle) -> io::Result<Self> {
        let (locations, runtime) = (locate_vips(active), runtime::Handle::current());
        let wake = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (requests, waiting) = mpsc::channel();
        let woken = Arc::clone(&wake);
        let thread = std::thread::Builder::new().name("neighbors".into()).stack_size(STACK_BYTES);
        thread.spawn(move || {
            let interfaces = open_interfaces(&locations);
            let (conflicts, probes, own) = (HashMap::new(), Vec::new(), (0, BTreeSet::new()));
            Worker { locations, tables, node, runtime, interfaces, conflicts, probes, own }.run(&waiting, &woken);
        })?;
        Ok(Self { requests: Some(requests), wake })
    }

    /// Probes VIPs for their owner, and sends it the result.
    pub fn probe(&self, from: VoterId, request: ProbeRequest) {
        if let Some(requests) = &self.requests {
            // The thread runs for as long as this handle exists.
            requests.send((from, request)).ok();
        }
        self.wake();
    }

    fn wake(&self) {
        // The write fails only if the counter is full, which also wakes the thread.
        rustix::io::write(&*self.wake, &1u64.to_ne_bytes()).ok();
    }
}

impl Drop for NeighborListener {
    fn drop(&mut self) {
        self.requests = None;
        self.wake();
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

struct ActiveProbe {
    from: VoterId,
    request: ProbeRequest,
    /// The request for each address, with the position of its interface in [`Worker::interfaces`].
    frames: BTreeMap<IpAddr, (usize, Frame)>,
    prober: Prober,
    /// When the prober takes its next step.
    due: Nanos,
}

struct Worker {
    locations: HashMap<IpAddr, VipLocation>,
    tables: Arc<Tables>,
    node: NodeHandle,
    runtime: runtime::Handle,
    interfaces: Vec<ClientInterface>,
    conflicts: HashMap<IpAddr, Conflict>,
    probes: Vec<ActiveProbe>,
    /// When this machine's MAC addresses were last read, and those addresses.
    own: (Nanos, BTreeSet<Mac>),
}

impl Worker {
    fn run(&mut self, requests: &Receiver<(VoterId, ProbeRequest)>, wake: &OwnedFd) {
        loop {
            if !self.wait(wake) {
                std::thread::sleep(FLOOD_PAUSE);
            }
            // Read pending replies before evaluating the probes, because the thread may have woken
            // late.
            let received_until = clock::now();
            let full = self.receive();
            loop {
                match requests.try_recv() {
                    Ok((from, request)) => self.start_probe(from, request),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return,
                }
            }
            if full {
                std::thread::sleep(FLOOD_PAUSE);
            } else {
                self.send_due_probes(received_until);
            }
            self.defend();
        }
    }

    /// Waits for a frame, a request or a deadline. Returns false if poll(2) fails.
    fn wait(&self, wake: &OwnedFd) -> bool {
        let listeners = self.interfaces.iter().flat_map(|interface| &interface.listeners).map(AsFd::as_fd);
        let mut fds: Vec<PollFd<'_>> = std::iter::once(wake.as_fd())
            .chain(listeners)
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
            .collect();
        let pending_defense =
            self.conflicts.values().filter_map(|conflict| conflict.pending_defense).map(|(_, due)| due);
        let due = self.probes.iter().map(|probe| probe.due).chain(pending_defense).min();
        let timeout = due.map(|due| {
            let left = due.saturating_sub(clock::now());
            Timespec { tv_sec: (left / 1_000_000_000) as i64, tv_nsec: (left % 1_000_000_000) as i64 }
        });
        let waited = poll(&mut fds, timeout.as_ref()).is_ok();
        let mut count = [0; 8];
        // The read fails if the eventfd was not signaled.
        rustix::io::read(wake, &mut count).ok();
        waited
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
            for probe in &mut self.probes {
                observe_claim(&mut probe.prober, claim);
            }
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
        let (epoch, GateRole::Owner { .. }) = self.tables.gates().state(slot) else { return };
        if self.tables.lease_end() <= now || self.is_own(now, claim.mac) {
            return;
        }
        let Some(location) = self.locations.get(&claim.address) else { return };
        let conflict = self.conflicts.entry(claim.address).or_default();
        if conflict.epoch != epoch {
            *conflict = Conflict { epoch, ..Conflict::default() };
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
            let vip_conflict = VipConflict { group: location.group.clone(), epoch, address, mac, times, release };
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
            if !serves || self.tables.lease_end() <= now {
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

    /// Returns whether a MAC address is this machine's, such as that of a bond member or of another
    /// interface on the same network.
    fn is_own(&mut self, now: Nanos, mac: Mac) -> bool {
        if now.saturating_sub(self.own.0) >= REPORT_INTERVAL {
            self.refresh_interfaces(now);
        }
        self.own.1.contains(&mac)
    }

    fn refresh_interfaces(&mut self, now: Nanos) {
        let Ok(links) = RequestSocket::open().and_then(|mut requests| link::list(&mut requests)) else { return };
        for interface in &mut self.interfaces {
            let found = links.iter().find(|link| link.index == interface.index).and_then(|link| link.mac);
            interface.mac = found.unwrap_or(interface.mac);
        }
        self.own = (now, links.iter().filter_map(|link| link.mac).collect());
    }

    fn start_probe(&mut self, from: VoterId, request: ProbeRequest) {
        if self.probes.len() >= PROBES_MAX {
            return debug!(%from, "too many concurrent probes; dropping the request");
        }
        if request.routed {
            return self.reply(from, ProbeReply::new(&request, Vec::new()), request.addresses);
        }
        // A bond may have changed its MAC address.
        self.refresh_interfaces(clock::now());
        // An address that cannot be probed is skipped, because the missing reply would look like a
        // missing owner.
        let frames: BTreeMap<_, _> = request.addresses.iter().filter_map(|ip| Some((*ip, self.frame(*ip)?))).collect();
        let prober = Prober::new(frames.keys().copied(), ProbeRequest::PACE);
        self.probes.push(ActiveProbe { from, request, frames, prober, due: 0 });
    }

    /// Returns the request for an address, and its interface. Returns `None` if this machine is not
    /// on that network, or has no IPv6 source address there.
    fn frame(&self, address: IpAddr) -> Option<(usize, Frame)> {
        let location = self.locations.get(&address)?;
        let at = self.interfaces.iter().position(|interface| interface.device == location.device)?;
        let interface = &self.interfaces[at];
        let from = if address.is_ipv4() {
            Ipv6Addr::UNSPECIFIED
        } else {
            let is_not_vip = |ip: &IpAddr| !self.locations.contains_key(ip);
            ipv6_source(&mut RequestSocket::open().ok()?, interface.index, is_not_vip).ok()??
        };
        Some((at, Frame::probe(address, interface.mac, from)))
    }

    /// Sends the probes that are due, and reports the finished ones. All replies up to `now` must
    /// have been read.
    fn send_due_probes(&mut self, now: Nanos) {
        for mut probe in std::mem::take(&mut self.probes) {
            if now < probe.due {
                self.probes.push(probe);
            } else if let Some(step) = probe.prober.next_step(Answers::is_complete) {
                for (at, frame) in step.ask.iter().filter_map(|address| probe.frames.get(address)) {
                    self.interfaces[*at].sender.send(&[*frame]);
                }
                probe.due = clock::now() + nanos(step.wait);
                self.probes.push(probe);
            } else {
                let reply = ProbeReply::new(&probe.request, probe.prober.answers().responders());
                let to_ping = if probe.request.ping { probe.frames.into_keys().collect() } else { Vec::new() };
                self.reply(probe.from, reply, to_ping);
            }
        }
    }

    fn reply(&self, owner: VoterId, mut reply: ProbeReply, to_ping: Vec<IpAddr>) {
        // During a planned move the VIPs are on this machine's loopback interface, and would
        // answer.
        let is_remote = |address: &IpAddr| {
            self.locations
                .get(address)
                .is_none_or(|location| self.tables.gates().state(location.slot).1 == GateRole::Closed)
        };
        let addresses = to_ping.into_iter().filter(is_remote);
        let interfaces: Vec<u32> = self.interfaces.iter().map(|interface| interface.index).collect();
        let (pings, node) = (futures::future::join_all(addresses.map(responds_to_ping)), self.node.clone());
        self.runtime.spawn(async move {
            for (address, response) in pings.await.into_iter().flatten() {
                reply.pinged.push((address, response == Some(true)));
                // The routers of another network need not know the VIP.
                let next_hop = || route::next_hop(&mut RequestSocket::open().ok()?, address, None);
                let has_no_route =
                    response == Some(false) && next_hop().is_some_and(|hop| interfaces.contains(&hop.index));
                reply.no_route.extend(has_no_route.then_some(address));
            }
            node.emit(Event::Probed(owner, reply));
        });
    }
}

/// Returns the first result of [`has_route`], if there is any. The outer `None` means that this machine
/// cannot send to the address.
async fn responds_to_ping(address: IpAddr) -> Option<(IpAddr, Option<bool>)> {
    for _ in 0..PINGS {
        if let Ok(response) = tokio::time::timeout(PING_TIMEOUT, has_route(address)).await {
            return Some((address, Some(response.ok()?)));
        }
    }
    Some((address, None))
}
