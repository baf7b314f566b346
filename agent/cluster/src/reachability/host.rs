//! What the [`Assessor`](super::Assessor) reads from its machine, and what it asks the machine to do.
//! The agent implements [`Host`] for Linux, and the simulation for a modeled network.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use super::{Evidence, LinkTest, ProbeReply, ProbeRequest, Reachability};
use crate::{
    core::Core,
    ids::{Epoch, GroupId, Index, Role, VoterId},
    time::Instant,
};

pub type MacAddress = [u8; 6];

/// The part of the configuration that concerns this node's reachability.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    /// The client interfaces.
    pub interfaces: BTreeSet<String>,
    /// The groups that may run on this node.
    pub groups: BTreeMap<GroupId, GroupLayout>,
}

#[derive(Clone, Debug)]
pub struct GroupLayout {
    pub id: GroupId,
    pub vips: Vec<IpAddr>,
    /// The client interfaces that have one of the VIPs.
    pub vip_interfaces: BTreeSet<String>,
    /// The client interfaces that one of the group's routes uses.
    pub route_interfaces: BTreeSet<String>,
    /// All client interfaces that the group requires.
    pub required_interfaces: BTreeSet<String>,
    pub announcement: Announcement,
    /// If the group has cloud providers, how often a standby tests its access to them.
    pub provider_interval: Option<Duration>,
    /// The other nodes on which the group may run.
    pub other_nodes: Vec<VoterId>,
    /// The other members that are in a position to probe the VIPs.
    pub probers: Vec<VoterId>,
}

/// How the network learns which node has a group's VIPs, apart from cloud providers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Announcement {
    /// Gratuitous ARP and unsolicited neighbor advertisements.
    Arp,
    Bgp {
        /// How long the routers may take to follow a new owner.
        confirm_time: Duration,
        /// How long they may keep the route of a node that has failed.
        settle_time: Duration,
    },
    /// Baton announces nothing. For example, a load balancer polls the nodes.
    External,
}

impl GroupLayout {
    pub(super) fn uses_bgp(&self) -> bool {
        matches!(self.announcement, Announcement::Bgp { .. })
    }

    pub(super) fn has_provider(&self) -> bool {
        self.provider_interval.is_some()
    }

    /// Whether only ARP and NDP direct the traffic, so that they also show who has the VIPs.
    pub(super) fn is_on_one_segment(&self) -> bool {
        self.announcement == Announcement::Arp && !self.has_provider()
    }
}

/// The state of this machine at one instant. No method blocks or changes anything.
pub trait Host {
    fn core(&self) -> &Core;
    fn name(&self, member: VoterId) -> String;
    fn holds_lease(&self) -> bool;
    fn peer(&self, member: VoterId) -> Peer;
    fn heartbeats(&self) -> Heartbeats<'_>;
    /// Whether an interface is up and has a carrier.
    fn is_up(&self, interface: &str) -> bool;
    /// Returns the BGP neighbors on an interface. That of an unnumbered session may have no address.
    fn routers(&self, interface: &str) -> Vec<Option<IpAddr>>;
    /// Returns what the routing daemon's last response means for a group that uses BGP.
    fn routing_fault(&self, group: &GroupId) -> Option<RoutingFault>;
    fn run(&self, group: &GroupId) -> Run;
    /// Returns what the gate has seen in an epoch, or `None` if there is no gate.
    fn traffic(&self, group: &GroupId, epoch: Epoch) -> Option<Traffic>;
    /// Whether a VIP is deliberately not served, because the nodes' configurations disagree about it.
    fn is_withheld(&self, vip: IpAddr) -> bool;
    /// Returns the MAC addresses with which this node answers for a VIP, or `None` if the VIP or its
    /// interface no longer exists.
    fn own_macs(&self, group: &GroupId, vip: IpAddr) -> Option<Vec<MacAddress>>;
}

impl dyn Host + '_ {
    pub(super) fn me(&self) -> VoterId {
        self.core().settings().me
    }

    /// Whether this node owns a group in this epoch.
    pub(super) fn owns(&self, group: &GroupId, epoch: Epoch) -> bool {
        let state = self.core().state().groups.get(group);
        state.is_some_and(|state| state.owner == Some(self.me()) && state.epoch == epoch)
    }

    /// Returns what a member has last reported about its own reachability.
    pub(super) fn reported(&self, member: VoterId, group: &GroupId) -> Option<&Evidence> {
        Some(self.core().report_of(member)?.reachability.of(group))
    }
}

/// Another member, as its heartbeats show it.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    pub sends_heartbeats: bool,
    pub holds_lease: bool,
    /// The newest log entry that its gates reflect.
    pub gate_index: Index,
    /// When its last heartbeat arrived, or when this agent started if that is later.
    pub last_seen: Instant,
}

/// A reading of the acknowledgments of this node's heartbeats.
#[derive(Clone, Debug)]
pub struct Heartbeats<'a> {
    pub read_at: Instant,
    pub interval: Duration,
    pub paths: Vec<HeartbeatPath<'a>>,
}

/// One backplane link to one member.
#[derive(Clone, Debug)]
pub struct HeartbeatPath<'a> {
    pub member: VoterId,
    pub role: Role,
    pub link: usize,
    /// A counter that changes with each acknowledgment.
    pub acknowledgments: u64,
    /// The client interface that the link uses, if it uses one.
    pub interface: Option<&'a str>,
    /// The member's address, if it is in a subnet of that interface.
    pub neighbor: Option<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutingFault {
    /// No session could export the group's routes.
    NoSession(String),
    /// A session could, but it exports nothing. That is normal on a standby.
    NotExported(String),
}

/// The state of a group's resources on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Run {
    Stopped,
    /// The VIPs are down, for example while a resource restarts.
    VipsDown,
    Running(Epoch, Confirmation),
}

/// Whether the routing daemon or the provider has confirmed the owner's announcement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// It has, or the announcement needs no confirmation.
    Confirmed,
    Pending,
    Failed(String),
}

/// The packets for a group's VIPs that the gate has seen in one epoch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// When the network last delivered a packet other than ICMP directly to this node.
    pub client_at: Option<Instant>,
    /// Whether this node has sent a packet since then.
    pub is_answered: bool,
    /// When the network last delivered an ICMP packet directly to this node.
    pub echo_at: Option<Instant>,
    /// The number of packets that other nodes have ever forwarded to this one.
    pub forwarded: u64,
}

/// Something that the assessor wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Runs a test. The same kind of test is not requested again until its result has arrived.
    Examine(Examination),
    RequestProbe(VoterId, ProbeRequest),
    ReplyToProbe(VoterId, ProbeReply),
    /// Announces a group's VIPs again.
    Announce(GroupId),
    /// Passes changed findings to the core.
    Report(Reachability),
    /// Tells the BGP announcer that no earlier owner's route competes with this node's.
    Uncontested(GroupId, Epoch),
    /// Tells the drains that another node serves a group, with its announcements confirmed.
    ServedElsewhere(GroupId, Epoch),
    /// Adds the result of an owner's first probe to the failover record.
    RecordProbe(ProbeNote),
    /// Logs that probes have begun to fail, still fail, or succeed again.
    LogProbe(ProbeNote),
    /// Logs that clients can no longer reach this node, or that they can again.
    LogChange(GroupId, Evidence),
}

/// A test with which a node shows that it could serve, without taking any traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Examination {
    Link(LinkTest),
    RoutingDaemon,
    Providers(GroupId, Epoch),
}

/// The result of a probe, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeNote {
    pub group: GroupId,
    pub epoch: Epoch,
    pub by: VoterId,
    /// Empty if the probe has succeeded.
    pub problems: Vec<String>,
}
