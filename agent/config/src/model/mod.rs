//! The validated configuration. Every rule in docs/reference/configuration.md holds for a
//! [`Config`].

mod group;
mod local;
mod services;
mod trial;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use serde::Serialize;

pub use self::{
    group::{
        DEFAULT_ANNOUNCE_INTERVAL, DEFAULT_DRAIN_TIMEOUT, DEFAULT_FAILURE_TIMEOUT, DEFAULT_MIGRATION_THRESHOLD, Group,
        OnConflict, Vip,
    },
    local::LocalConfig,
    trial::OldDaemon,
};
use crate::{
    cluster::fence_device::FenceDevice,
    group::{announce::Announce, constraints::Capacity},
    key::ClusterKey,
};
use baton_types::{
    health::Condition,
    ids::{GroupId, Role, VoterId},
    timing::Timing,
};

pub use self::services::{DrainMode, FailurePolicy, Fence, Haproxy, HaproxyFailurePolicy, ManagedBy, Resource};

/// A valid configuration, as seen from this machine.
#[derive(Clone, Debug)]
pub struct Config {
    pub shared: ClusterConfig,
    /// The complete configuration, while `shared` is that of a trial.
    pub after_cutover: Option<Arc<ClusterConfig>>,
    pub this: LocalConfig,
    pub key: ClusterKey,
    /// The text from which the configuration was read, including `[this]`.
    pub text: SecretText,
    /// A digest of [`ClusterConfig`]. It is equal on members whose files differ only in comments,
    /// order and layout.
    pub digest: u64,
    /// Warnings that do not stop the agent. They appear in the log and the status.
    pub warnings: Vec<Condition>,
}

/// Text that must not be logged.
#[derive(Clone, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct SecretText(pub String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretText")
    }
}

/// The part of the configuration that must be equal on all members.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterConfig {
    pub name: String,
    /// The heartbeat interval, the lease duration and the values derived from them.
    pub timing: Timing,
    /// The UDP port for heartbeats and the TCP port for RPC, on the backplane.
    pub port: u16,
    pub voters: BTreeMap<VoterId, Voter>,
    pub groups: BTreeMap<GroupId, Group>,
    /// Whether the cluster consists of two nodes without an arbiter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub two_nodes: bool,
    /// How the two nodes decide when to fence. The defaults are not in the digest, which earlier
    /// versions must match.
    #[serde(skip_serializing_if = "crate::PairFencing::is_default")]
    pub pair_fencing: crate::PairFencing,
    /// The fence devices in file order. An empty list is left out of the digest, because earlier
    /// versions do not have this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fence_devices: Vec<FenceDevice>,
    /// The key without which the nodes accept no change. See [`Config::admin_key_path`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_key_file: Option<String>,
    /// The codes of the standing risks that an operator has accepted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted_risks: BTreeSet<String>,
    /// The daemon beside which a new cluster runs as a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migrate_from: Option<OldDaemon>,
    /// The alert receivers of all members.
    #[serde(rename = "alert", skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<crate::Alert>,
}

/// A member of the cluster: a node or an arbiter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Voter {
    pub id: VoterId,
    pub name: Arc<str>,
    pub role: Role,
    /// The backplane links, in the same order on all members.
    pub links: Vec<Link>,
    /// The client interfaces. An arbiter has none.
    #[serde(rename = "front")]
    pub interfaces: Vec<String>,
    /// The interface on the client network through which an arbiter probes the VIPs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "asks")]
    pub probe_interface: Option<String>,
    /// The capacity for groups that declare `needs`, or `None` for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}

impl Voter {
    /// Returns the address that the member has on each link, which may differ from the configured one.
    pub fn current_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.links.iter().map(|link| baton_host::address_book::current(self.id, link.address))
    }
}

/// One member's end of one backplane link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Link {
    pub address: IpAddr,
    /// The BPF hook that processes heartbeats on this link.
    pub hook: Hook,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Hook {
    /// The agent decides.
    #[default]
    Auto,
    /// TCX, or clsact on kernels before 6.6.
    Tc,
    /// Native XDP.
    Xdp,
}

impl Config {
    /// Returns whether both have the same cluster-wide settings, including the one that the digest omits.
    pub fn has_same_settings(&self, other: &Self) -> bool {
        let explicit = |config: &Self| -> Vec<bool> {
            let sections = config.as_written().groups.values().flat_map(|group| &group.haproxies);
            sections.map(|section| section.is_backends_min_explicit).collect()
        };
        self.digest == other.digest && explicit(self) == explicit(other)
    }

    /// Returns whether a group's VIPs are local routes on this node, instead of addresses.
    pub fn has_local_routes(&self, group: &Group) -> bool {
        group.announce == Announce::Bgp
            && self.this.bgp.as_ref().is_some_and(|bgp| bgp.daemon == crate::RoutingDaemon::Frr)
    }

    /// Returns the path of the admin key, given that of the configuration file.
    pub fn admin_key_path(&self, file: &Path) -> Option<PathBuf> {
        self.shared.admin_key_file.as_ref().map(|path| crate::cluster::resolve_relative_to(file, path))
    }

    /// Returns the other members.
    pub fn peers(&self) -> impl Iterator<Item = &Voter> {
        self.shared.voters.values().filter(|voter| voter.id != self.this.id)
    }

    /// Returns this machine's member entry. Validation guarantees that it exists.
    pub fn me(&self) -> Option<&Voter> {
        self.shared.voters.get(&self.this.id)
    }

    /// Returns a short hash of the cluster name. Heartbeat headers carry it to distinguish clusters
    /// on one network.
    pub fn cluster_hash(&self) -> u32 {
        crate::digest::name_hash(&self.shared.name)
    }

    /// Returns the path of the control socket.
    pub fn socket(&self) -> PathBuf {
        crate::socket_in(&self.this.run_dir)
    }
}

impl ClusterConfig {
    /// Returns the longest [`Group::reload_timeout`].
    pub fn reload_timeout(&self) -> std::time::Duration {
        self.groups.values().map(Group::reload_timeout).max().unwrap_or_default()
    }

    /// Returns the addresses of the VIPs of all groups.
    pub fn vip_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.groups.values().flat_map(Group::addresses)
    }

    /// Returns the address and port of a member on each backplane link.
    pub fn endpoints(&self, member: &Voter) -> Vec<SocketAddr> {
        member.current_addresses().map(|address| SocketAddr::new(address, self.port)).collect()
    }

    /// Returns the members and their roles, sorted by ID, as `Entry::Configure` and the core expect
    /// them.
    pub fn roles(&self) -> Vec<(VoterId, Role)> {
        self.voters.values().map(|v| (v.id, v.role)).collect()
    }

    /// Returns a member's name, or its ID as text if the ID is unknown.
    pub fn name_of(&self, id: VoterId) -> Arc<str> {
        self.voters.get(&id).map_or_else(|| Arc::from(id.to_string()), |v| v.name.clone())
    }

    pub fn voter_named(&self, name: &str) -> Option<&Voter> {
        self.voters.values().find(|v| &*v.name == name)
    }

    /// Returns the number of backplane links.
    pub fn links(&self) -> usize {
        self.voters.values().next().map_or(0, |v| v.links.len())
    }
}
