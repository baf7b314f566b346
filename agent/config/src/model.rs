//! The validated configuration: what the agent runs on. Every rule of docs/reference/configuration.md holds for a [`Config`].

mod services;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

use serde::Serialize;

pub use self::services::{DrainMode, Fence, Haproxy, Managed, OnFailed, OnFailure, Resource};
use super::{
    alert::Alert,
    constraints::Capacity,
    fence_device::FenceDevice,
    fronts::Fronts,
    key::ClusterKey,
    kinds::{Kind, Scope},
    notify::Notify,
    routes::{AddressScope, Route, Rule},
    tracks::Track,
};
use baton_cluster::{
    ids::{GroupId, MILLISECOND, Nanos, Role, VoterId},
    placement::Constraints,
    settings::FAILBACK_AFTER,
    timing::Timing,
};

/// A configuration without mistakes, as seen from this machine.
#[derive(Clone, Debug)]
pub struct Config {
    /// What is the same on all machines.
    pub shared: Shared,
    /// What is this machine's own.
    pub this: This,
    /// The cluster's key.
    pub key: ClusterKey,
    /// A digest over [`Shared`]: equal on machines whose files say the same (comments, order and layout apart).
    pub digest: u64,
    /// Doubts that do not stop the agent, for the log and the status.
    pub warnings: Vec<String>,
}

/// The part of the configuration that must be equal on all machines.
#[derive(Clone, Debug, Serialize)]
pub struct Shared {
    /// The cluster's name.
    pub name: String,
    /// Interval, lease and what follows from them.
    pub timing: Timing,
    /// The UDP port of the beats and the TCP port of the RPC, on the backplane.
    pub port: u16,
    /// The voters, by id.
    pub voters: BTreeMap<VoterId, Voter>,
    /// The groups, by name.
    pub groups: BTreeMap<GroupId, Group>,
    /// Whether the voters are two machines without an arbiter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub two_nodes: bool,
    /// How the two nodes decide when to fence. The defaults are not in the digest, which earlier versions must match.
    #[serde(skip_serializing_if = "crate::PairFencing::is_default")]
    pub pair_fencing: crate::PairFencing,
    /// What switches nodes off, in the file's order. Not in the digest of a file that has none: earlier versions know none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fence_devices: Vec<FenceDevice>,
}

/// This machine's own part.
#[derive(Clone, Debug)]
pub struct This {
    /// Which voter this machine is.
    pub id: VoterId,
    /// Its name.
    pub name: Arc<str>,
    /// Where the durable log, the state and the failover records are kept.
    pub data_dir: PathBuf,
    /// Where the control socket is.
    pub run_dir: PathBuf,
    /// The Unix group whose members may see status and events.
    pub status_group: Option<String>,
    /// Where bpffs is mounted.
    pub bpffs: PathBuf,
    /// Where HTTP (metrics, status) listens; `None`: nowhere.
    pub metrics: Option<SocketAddr>,
    /// Go on without BPF: the lease is then kept by the agent alone, which the status warns of.
    pub unenforced_lease: bool,
    /// Ask for SCHED_FIFO and locked memory.
    pub realtime: bool,
    /// How many groups with resources may be starting at once.
    pub starts_at_once: usize,
    /// The watchdog that resets this machine, for groups that are fenced so.
    pub watchdog: PathBuf,
    /// After how long without being fed it does, ns.
    pub watchdog_timeout_ns: Nanos,
    /// How long an orderly stop waits for open connections to end, in nanoseconds.
    pub shutdown_drain_timeout_ns: Nanos,
    /// Whom it tells when something needs a person.
    pub alerts: Vec<Alert>,
}

/// One voter.
#[derive(Clone, Debug, Serialize)]
pub struct Voter {
    /// Its number.
    pub id: VoterId,
    /// Its name.
    pub name: Arc<str>,
    /// Node or arbiter.
    pub role: Role,
    /// Its links, in the order that all voters share.
    pub links: Vec<Link>,
    /// Its front devices; none on an arbiter.
    pub front: Vec<String>,
    /// An arbiter's device on the network of the fronts, by which it asks who answers for the VIPs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asks: Option<String>,
    /// What it offers to groups that say what they need; `None`: as much as is asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}

/// One voter's end of one backplane link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Link {
    /// The address.
    pub address: IpAddr,
    /// Which BPF hook measures the beats.
    pub hook: Hook,
}

/// Which BPF hook a link uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Hook {
    /// The agent decides.
    #[default]
    Auto,
    /// TCX, or clsact below 6.6.
    Tc,
    /// Native XDP.
    Xdp,
}

/// One group.
#[derive(Clone, Debug, Serialize)]
pub struct Group {
    /// Its name.
    pub id: GroupId,
    /// The nodes that may run it; never empty.
    pub nodes: Vec<VoterId>,
    /// Scores, higher is better; nodes not named score 0.
    pub prefer: BTreeMap<VoterId, i32>,
    /// The score of staying where it is.
    pub stickiness: i32,
    /// Whether it goes back to a better node that returns.
    pub failback: bool,
    /// For how long the better node must have been so before it does, ns.
    #[serde(skip_serializing_if = "is_default_failback")]
    pub failback_delay_ns: Nanos,
    /// The checks that weigh.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tracks: Vec<Track>,
    /// The programs that are called when its state changes on a node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notifies: Vec<Notify>,
    /// How long open flows may go on on the old owner after a planned move, ns. Not in the digest where it is the default:
    /// earlier versions know none.
    #[serde(skip_serializing_if = "is_default_drain")]
    pub drain_timeout_ns: Nanos,
    /// The interval at which the owner announces the VIPs again, in nanoseconds; 0 for never.
    #[serde(skip_serializing_if = "is_default_announce")]
    pub announce_interval_ns: Nanos,
    /// Its virtual addresses, in the file's order.
    pub vips: Vec<Vip>,
    /// The routes that go with it, in the file's order. Not in the digest of a file that has none: earlier versions know none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The rules that go with it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
    /// Its HAProxys, in the file's order. Not in the digest of a file that has none: earlier versions know none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub haproxies: Vec<Haproxy>,
    /// Its other resources, in the file's order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<Resource>,
    /// What keeps a dead owner away from the group's storage; empty for a group without any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fence: Vec<Fence>,
    /// So many failures of one resource on one node move the group.
    #[serde(skip_serializing_if = "is_default_threshold")]
    pub migration_threshold: u32,
    /// After how long a failure is forgotten, ns.
    #[serde(skip_serializing_if = "is_default_failure")]
    pub failure_timeout_ns: Nanos,
    /// What is done when somebody outside the cluster claims one of its addresses.
    #[serde(skip_serializing_if = "OnConflict::is_default")]
    pub on_conflict: OnConflict,
    /// The Ethernet address that goes with its VIPs; none: each node speaks by its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_mac: Option<[u8; 6]>,
    /// Which fronts of its node must be up.
    #[serde(skip_serializing_if = "Fronts::is_all")]
    pub fronts: Fronts,
    /// What binds it to other groups and to its node.
    #[serde(skip_serializing_if = "Constraints::is_empty")]
    pub constraints: Constraints,
}

impl Group {
    /// The names by which its resources are called, in the order in which they start.
    pub fn resource_names(&self) -> Vec<&str> {
        let haproxy = (!self.haproxies.is_empty()).then_some("haproxy");
        let addresses = (!self.vips.is_empty()).then_some(super::ADDRESSES);
        self.resources.iter().map(|r| r.name.as_str()).chain(haproxy).chain(addresses).collect()
    }

    /// Whether a resource is a health check that must pass on a node before the node can own the group.
    ///
    /// A check that requires something which runs only on the owner cannot: it may pass only after the start.
    pub fn decides_eligibility(&self, check: &Resource) -> bool {
        let on_every_node = matches!(&check.kind, Kind::Check(check) if check.scope != Scope::Group);
        let (mut seen, mut pending) = (BTreeSet::new(), Vec::from_iter(&check.requires));
        while let Some(name) = pending.pop() {
            match self.resources.iter().find(|resource| resource.name == *name) {
                Some(required) if required.must_not_run_twice() => return false,
                Some(required) if seen.insert(name) => pending.extend(&required.requires),
                None if name == super::ADDRESSES => return false,
                _ => {}
            }
        }
        on_every_node && check.on_failure != OnFailed::Ignore
    }

    /// Whether its storage is the resource of DRBD with this name.
    pub fn has_drbd(&self, name: &str) -> bool {
        self.resources.iter().any(|r| matches!(&r.kind, Kind::Drbd(drbd) if drbd.resource == name))
    }

    /// How long its resources may take to stop, one after the other at worst; `None` for a group of which nothing has to be stopped
    /// before another node starts it.
    pub fn stop_limit(&self) -> Option<Nanos> {
        let limits = self.resources.iter().map(|r| r.stop_timeout_ns * if r.kind.keys().is_demoted() { 2 } else { 1 });
        let fenced = self.fence.iter().any(|fence| fence.is_awaited());
        (fenced || self.resources.iter().any(Resource::must_not_run_twice))
            .then(|| limits.fold(0, Nanos::saturating_add))
    }
}

/// How long open flows may go on, unless the group says otherwise: five minutes.
pub const DRAIN_TIMEOUT: Nanos = 300_000 * MILLISECOND;

/// How many failures move a group, unless it says otherwise.
pub const MIGRATION_THRESHOLD: u32 = 3;
/// After how long a failure is forgotten, unless the group says otherwise: ten minutes.
pub const FAILURE_TIMEOUT: Nanos = 600_000 * MILLISECOND;

/// The default of `announce_interval`.
pub const ANNOUNCE_INTERVAL: Nanos = 30_000 * MILLISECOND;

fn is_default_announce(nanos: &Nanos) -> bool {
    *nanos == ANNOUNCE_INTERVAL
}

fn is_default_failback(nanos: &Nanos) -> bool {
    *nanos == FAILBACK_AFTER
}

fn is_default_threshold(threshold: &u32) -> bool {
    *threshold == MIGRATION_THRESHOLD
}

fn is_default_failure(nanos: &Nanos) -> bool {
    *nanos == FAILURE_TIMEOUT
}

fn is_default_drain(nanos: &Nanos) -> bool {
    *nanos == DRAIN_TIMEOUT
}

/// What is done when somebody outside the cluster claims an address that is served (RFC 5227, 2.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OnConflict {
    /// It is announced again, at most four times a second.
    #[default]
    Defend,
    /// The group is given up here when it happens again within ten seconds.
    Release,
    /// It is only told of.
    Report,
}

impl OnConflict {
    /// The words of the configuration.
    pub(super) const WORDS: [(&'static str, Self); 3] =
        [("defend", Self::Defend), ("release", Self::Release), ("report", Self::Report)];

    fn is_default(&self) -> bool {
        *self == Self::Defend
    }
}

/// One virtual address.
#[derive(Clone, Debug, Serialize)]
pub struct Vip {
    /// The address.
    pub address: IpAddr,
    /// The prefix length of its network.
    pub prefix: u8,
    /// The device it stands on, for each node that may own it.
    pub device: BTreeMap<VoterId, String>,
    /// Its label (IPv4), as `ip address` shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// Where it is valid.
    #[serde(skip_serializing_if = "AddressScope::is_default")]
    pub scope: AddressScope,
}

impl Config {
    /// This machine as a voter.
    ///
    /// Validation has shown that it is there; the `None` is for the type alone.
    pub fn me(&self) -> Option<&Voter> {
        self.shared.voters.get(&self.this.id)
    }

    /// A short number for the cluster, for the head of the heartbeats: they differ between clusters on one network.
    pub fn cluster_hash(&self) -> u32 {
        super::digest::name_hash(&self.shared.name)
    }

    /// The path of the control socket.
    pub fn socket(&self) -> PathBuf {
        super::socket_in(&self.this.run_dir)
    }
}

impl Shared {
    /// The voters and their roles, by id: what `Entry::Configure` and the core take.
    pub fn roles(&self) -> Vec<(VoterId, Role)> {
        self.voters.values().map(|v| (v.id, v.role)).collect()
    }

    /// A voter's name, or its number if nobody has that number.
    pub fn name_of(&self, id: VoterId) -> Arc<str> {
        self.voters.get(&id).map_or_else(|| Arc::from(id.to_string()), |v| v.name.clone())
    }

    /// The voter with a name.
    pub fn voter_named(&self, name: &str) -> Option<&Voter> {
        self.voters.values().find(|v| &*v.name == name)
    }

    /// How many backplane links there are.
    pub fn links(&self) -> usize {
        self.voters.values().next().map_or(0, |v| v.links.len())
    }
}
