//! The thread that listens to ARP and NDP on the client interfaces.
//!
//! It detects conflicts: while the gate is open for a VIP, no other machine may claim it. The
//! response follows RFC 5227, 2.4, except that an address is defended four times per second instead
//! of once in ten seconds, during which clients would follow the other machine.
//!
//! It also probes VIPs for their owner. Everything that it sends passes the gate.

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
use tracing::{debug, warn};

use crate::{
    components::Event,
    lifecycle::active_config::ActiveConfig,
    node::NodeHandle,
    peer_message::{PeerMessage, ProbeReply, ProbeRequest},
};
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
};
use baton_config::OnConflict;
use baton_host::clock;
use baton_kernel::Tables;
use baton_netlink::{
    NetlinkError, RequestSocket, address,
    claim::Claim,
    frame::Frame,
    link::{self, Mac},
    listener::{Family, Listener},
    packet::PacketSocket,
    sysctl,
};
use baton_resources::check::ping::ping;

/// The number of echo requests per address, and the timeout of each.
const PINGS: u32 = 3;
const PING_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(300);
/// DEFEND_INTERVAL (RFC 5227, 1.1): a second claim within this is a conflict that lasts.
const DEFEND_INTERVAL: Nanos = 10_000 * MILLISECOND;
/// Two machines that both insist send no more than one announcement each in this time.
const DEFEND_MIN_INTERVAL: Nanos = 250 * MILLISECOND;
/// An address that is claimed again and again is told of so often.
const REPORT_INTERVAL: Nanos = 1_000 * MILLISECOND;
/// How often a question is asked.
const PROBE_ATTEMPTS: u32 = 3;
/// How long each time is listened where nobody waits for the answer.
const PROBE_INTERVAL: Nanos = 100 * MILLISECOND;
/// Questions of other machines that are worked on at once; more are dropped, and asked again.
const PROBES_MAX: usize = 64;
/// Frames read of one socket in a turn. After a full turn the thread rests: whoever floods the front gets no processor for it.
const FRAMES_PER_BATCH: usize = 64;
const FLOOD_PAUSE: std::time::Duration = std::time::Duration::from_millis(1);
/// The thread's stack: memory may be locked.
const STACK_BYTES: usize = 256 << 10;

/// A VIP as it stands here.
#[derive(Clone, Debug)]
struct VipLocation {
    /// Its group.
    pub group: GroupId,
    /// The group's row in the gate.
    pub slot: u32,
    /// The device on whose network it is.
    pub device: String,
    /// What is done when somebody else claims it.
    pub on_conflict: OnConflict,
    /// The Ethernet address that goes with the group.
    pub virtual_mac: Option<Mac>,
}

/// Somebody else claims a VIP that is served here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipConflict {
    /// The group.
    pub group: GroupId,
    /// The epoch in which it is served here.
    pub epoch: Epoch,
    /// The VIP.
    pub address: IpAddr,
    /// Who claims it.
    pub mac: Mac,
    /// How often that was heard since the last time that it was told.
    pub times: u64,
    /// Whether the group is to be given up.
    pub release: bool,
}

/// The handle of the thread, which ends with it.
#[derive(Debug)]
pub struct NeighborListener {
    requests: Option<mpsc::Sender<(VoterId, ProbeRequest)>>,
    wake: Arc<OwnedFd>,
}

impl NeighborListener {
    /// Starts the thread for the VIPs whose network this machine is on. An interface that is missing or
    /// has no MAC address is skipped with a warning. Echo requests run in the caller's runtime.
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
            // The thread ends only with this handle.
            requests.send((from, request)).ok();
        }
        self.wake();
    }

    fn wake(&self) {
        // A counter that is full wakes as well.
        rustix::io::write(&*self.wake, &1u64.to_ne_bytes()).ok();
    }
}

impl Drop for NeighborListener {
    fn drop(&mut self) {
        self.requests = None;
        self.wake();
    }
}

/// A device with VIPs on its network.
struct ClientInterface {
    /// As the configuration names it.
    device: String,
    /// As the kernel does.
    name: String,
    index: u32,
    mac: Mac,
    sender: PacketSocket,
    listeners: Vec<Listener>,
}

/// What is known of a VIP that others claim.
#[derive(Debug, Default)]
struct Conflict {
    epoch: Epoch,
    /// The last claim.
    last: Nanos,
    /// When it was last defended.
    defended: Option<Nanos>,
    /// It was claimed since then: by which front it is to be defended, and when.
    pending_defense: Option<(usize, Nanos)>,
    logged_at: Option<Nanos>,
    /// Claims since then.
    times: u64,
    released: Option<Nanos>,
}

/// A question that is being asked.
struct ActiveProbe {
    from: VoterId,
    request: ProbeRequest,
    /// What asks for each address, and the front that it is sent by.
    frames: Vec<(usize, Frame)>,
    answers: BTreeMap<IpAddr, BTreeSet<Mac>>,
    times: u32,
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
    /// The Ethernet addresses of this machine's devices, and when they were looked up.
    own: (Nanos, BTreeSet<Mac>),
}

/// Whether what is said of an address on a device is about the VIP. On another device a link-local address is another one.
fn refers_to_vip(address: IpAddr, device: &str, location: &VipLocation) -> bool {
    !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()) || location.device == device
}

fn open_interfaces(locations: &HashMap<IpAddr, VipLocation>) -> Vec<ClientInterface> {
    let devices: BTreeSet<&String> = locations.values().map(|location| &location.device).collect();
    let open = |device: &str| -> Result<ClientInterface, NetlinkError> {
        let found = link::by_name(&mut RequestSocket::open()?, device)?;
        let why = "the interface has no MAC address";
        let mac = found.mac.ok_or_else(|| NetlinkError::NoEthernet { device: device.to_owned(), why })?;
        let here = |v4: bool| locations.iter().any(|(ip, location)| location.device == device && ip.is_ipv4() == v4);
        let families = [(here(true), Family::Arp), (here(false), Family::Advertisements)];
        let listeners = families.into_iter().filter(|(wanted, _)| *wanted);
        Ok(ClientInterface {
            device: device.to_owned(),
            name: found.name,
            index: found.index,
            mac,
            sender: PacketSocket::open(found.index)?,
            listeners: listeners.map(|(_, family)| Listener::open(found.index, family)).collect::<Result<_, _>>()?,
        })
    };
    let opened = devices.into_iter().filter_map(|device| {
        open(device)
            .map_err(|error| {
                warn!(
                    interface = %device,
                    %error,
                    "cannot watch for VIP conflicts on this interface until the agent is reloaded"
                )
            })
            .ok()
    });
    opened.collect()
}

impl Worker {
    fn run(&mut self, requests: &Receiver<(VoterId, ProbeRequest)>, wake: &OwnedFd) {
        loop {
            if !self.wait(wake) {
                std::thread::sleep(FLOOD_PAUSE);
            }
            // A turn reads what has come before it judges: the thread may have been late.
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

    /// Waits until something is heard, asked or due. False: it cannot wait.
    fn wait(&self, wake: &OwnedFd) -> bool {
        let listeners = self.interfaces.iter().flat_map(|interface| &interface.listeners).map(AsFd::as_fd);
        let mut fds: Vec<PollFd<'_>> = std::iter::once(wake.as_fd())
            .chain(listeners)
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
            .collect();
        let pending_defense =
            self.conflicts.values().filter_map(|conflict| conflict.pending_defense).map(|(_, due)| due);
        let due = self.probes.iter().map(|probes| probes.due).chain(pending_defense).min();
        let timeout = due.map(|due| {
            let left = due.saturating_sub(clock::now());
            Timespec { tv_sec: (left / 1_000_000_000) as i64, tv_nsec: (left % 1_000_000_000) as i64 }
        });
        let waited = poll(&mut fds, timeout.as_ref()).is_ok();
        let mut count = [0; 8];
        // Nobody may have woken it.
        rustix::io::read(wake, &mut count).ok();
        waited
    }

    /// Takes what has been heard. Returns whether there may be more.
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
            // An announcement says nothing about whether questions reach its sender.
            for probes in self.probes.iter_mut().filter(|_| claim.solicited) {
                if let Some(macs) = probes.answers.get_mut(&claim.address) {
                    macs.insert(claim.mac);
                }
            }
            if claim.mac != self.interfaces[at].mac {
                self.handle_claim(now, at, claim);
            }
        }
        full
    }

    /// Somebody with another Ethernet address claims a VIP. That matters while it is served here.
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
        // By the group's own Ethernet address it may be this machine's, sent back by a network with a loop or by a second front. It is
        // told of, since a machine that was left running with it could not be noticed otherwise.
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

    /// Announces the VIPs that others have claimed, each once it is due and as long as it is served here.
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

    /// Whether a device of this machine has the Ethernet address: a bond's member, or a front on the same network.
    fn is_own(&mut self, now: Nanos, mac: Mac) -> bool {
        if now.saturating_sub(self.own.0) >= REPORT_INTERVAL {
            self.refresh_interfaces(now);
        }
        self.own.1.contains(&mac)
    }

    /// Looks up the devices as they are now.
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
            return debug!(%from, "too many questions at once: this one is dropped");
        }
        // A bond may have changed its own.
        self.refresh_interfaces(clock::now());
        // What this machine cannot ask for is left out: silence would mean that nobody answers.
        let known = request.addresses.iter().filter_map(|ip| Some((*ip, self.frame(*ip)?)));
        let (addresses, frames): (Vec<_>, Vec<_>) = known.unzip();
        let answers = addresses.into_iter().map(|ip| (ip, BTreeSet::new())).collect();
        self.probes.push(ActiveProbe { from, request, frames, answers, times: 0, due: 0 });
    }

    /// What asks for an address, and by which front. `None`: this machine is not on its network, or has no IPv6 address of its own
    /// there to ask from.
    fn frame(&self, address: IpAddr) -> Option<(usize, Frame)> {
        let location = self.locations.get(&address)?;
        let at = self.interfaces.iter().position(|interface| interface.device == location.device)?;
        let interface = &self.interfaces[at];
        let from = if address.is_ipv4() { Ipv6Addr::UNSPECIFIED } else { self.ipv6_source(interface)? };
        Some((at, Frame::probe(address, interface.mac, from)))
    }

    /// Asks what is due at an instant up to which all has been heard, and tells what has been answered.
    fn send_due_probes(&mut self, now: Nanos) {
        let mut probes = std::mem::take(&mut self.probes);
        probes.retain_mut(|probes| {
            if probes.due > now {
                return true;
            }
            let answered = probes.answers.values().all(|macs| !macs.is_empty());
            if probes.times == PROBE_ATTEMPTS || probes.times > 0 && answered {
                let ProbeRequest { group, epoch, number, ping, .. } = probes.request.clone();
                let macs = |macs: &BTreeSet<Mac>| macs.iter().map(|mac| mac.0).collect();
                let found = probes.answers.iter().map(|(ip, heard)| (*ip, macs(heard))).collect();
                self.reply(probes.from, ProbeReply { group, epoch, number, found, pinged: Vec::new() }, ping);
                return false;
            }
            for (at, frame) in &probes.frames {
                self.interfaces[*at].sender.send(&[*frame]);
            }
            (probes.times, probes.due) = (probes.times + 1, clock::now() + PROBE_INTERVAL);
            true
        });
        self.probes = probes;
    }

    /// An IPv6 address of this machine's own on a device: the link-local one, else another that is no VIP.
    fn ipv6_source(&self, interface: &ClientInterface) -> Option<Ipv6Addr> {
        let present =
            RequestSocket::open().and_then(|mut requests| address::list(&mut requests, interface.index)).ok()?;
        let own = present.into_iter().filter(|found| !found.unusable && !self.locations.contains_key(&found.ip));
        let own = own.filter_map(|found| if let IpAddr::V6(ip) = found.ip { Some(ip) } else { None });
        own.max_by_key(Ipv6Addr::is_unicast_link_local)
    }

    fn reply(&self, owner: VoterId, mut reply: ProbeReply, with_ping: bool) {
        // During a planned move the VIPs are on this machine's loopback interface, and would answer.
        let is_remote = |address: &IpAddr| {
            self.locations
                .get(address)
                .is_none_or(|location| self.tables.gates().state(location.slot).1 == GateRole::Closed)
        };
        let addresses =
            reply.found.iter().map(|(address, _)| *address).filter(|address| with_ping && is_remote(address));
        let (pings, node) = (futures::future::join_all(addresses.map(responds_to_ping)), self.node.clone());
        self.runtime.spawn(async move {
            reply.pinged = pings.await.into_iter().flatten().collect();
            node.send_message(owner, &PeerMessage::ProbeReply(reply));
        });
    }
}

/// Returns whether an address responds, or `None` if this machine cannot send to it.
async fn responds_to_ping(address: IpAddr) -> Option<(IpAddr, bool)> {
    for _ in 0..PINGS {
        if let Ok(sent) = tokio::time::timeout(PING_TIMEOUT, ping(address, None)).await {
            return sent.ok().map(|()| (address, true));
        }
    }
    Some((address, false))
}

fn locate_vips(ActiveConfig { config, slots, .. }: &ActiveConfig) -> HashMap<IpAddr, VipLocation> {
    let probe_interface = config.me().and_then(|me| me.probe_interface.as_ref());
    let vips = config.shared.groups.values().flat_map(|group| group.vips.iter().map(move |vip| (group, vip)));
    let locations = vips.filter_map(|(group, vip)| {
        let (slot, device) = (slots.of(&group.id)?, vip.interface.get(&config.this.id).or(probe_interface)?.clone());
        let (on_conflict, virtual_mac) = (group.on_conflict, group.virtual_mac.map(Mac));
        Some((vip.address, VipLocation { group: group.id.clone(), slot, device, on_conflict, virtual_mac }))
    });
    locations.collect()
}
