//! A group and its VIPs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::Serialize;

use super::{FailurePolicy, Fence, Haproxy, Resource};
use crate::group::{
    announce::{Announce, Provider},
    health_check::Scope,
    notify::Notify,
    required_interfaces::RequiredInterfaces,
    routes::{AddressScope, Route, Rule},
    tracks::Track,
};
use baton_types::{
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    placement::{Constraints, FAILBACK_AFTER},
};

/// A set of VIPs and resources that run together on one node.
#[derive(Clone, Debug, Serialize)]
pub struct Group {
    pub id: GroupId,
    /// The nodes that may run the group. The list is never empty.
    pub nodes: Vec<VoterId>,
    /// The score of each node. Higher is better, and unlisted nodes score 0.
    pub prefer: BTreeMap<VoterId, i32>,
    /// The score for staying on the current node.
    pub stickiness: i32,
    /// Whether the group moves back when a node with a better score returns.
    pub failback: bool,
    /// How long the other node must have had the better score before a failback, in nanoseconds.
    #[serde(skip_serializing_if = "is_default_failback")]
    pub failback_delay_ns: Nanos,
    /// The weighted checks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tracks: Vec<Track>,
    /// The commands that run when the group's state changes on a node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notifies: Vec<Notify>,
    /// How long open flows may continue on the old owner after a planned move, in nanoseconds. The
    /// default is left out of the digest, because earlier versions do not have this field.
    #[serde(skip_serializing_if = "is_default_drain")]
    pub drain_timeout_ns: Nanos,
    /// Whether a new owner resets the TCP connections of the previous one. The default is left out
    /// of the digest.
    #[serde(skip_serializing_if = "is_true")]
    pub reset_connections: bool,
    /// The configured grace period in nanoseconds. See [`Self::connection_grace`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection_grace_ns: Option<Nanos>,
    /// How long the group waits for an owner that cannot serve, if the configuration sets that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_delay_ns: Option<Nanos>,
    /// The interval at which the owner announces the VIPs again, in nanoseconds; 0 for never.
    #[serde(skip_serializing_if = "is_default_announce")]
    pub announce_interval_ns: Nanos,
    #[serde(skip_serializing_if = "Announce::is_default")]
    pub announce: Announce,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub providers: Vec<Provider>,
    /// The VIPs in file order.
    pub vips: Vec<Vip>,
    /// The routes in file order. An empty list is left out of the digest, because earlier versions
    /// do not have this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The policy routing rules.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<Rule>,
    /// The HAProxy instances in file order. An empty list is left out of the digest, because
    /// earlier versions do not have this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub haproxies: Vec<Haproxy>,
    /// The `[[group.resource]]` sections in file order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<Resource>,
    /// The methods that keep a failed owner from writing to the group's storage. The list is empty
    /// for a group without storage.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fence: Vec<Fence>,
    /// The number of failures of one resource on one node that moves the group.
    #[serde(skip_serializing_if = "is_default_threshold")]
    pub migration_threshold: u32,
    /// The time after which a failure expires, in nanoseconds.
    #[serde(skip_serializing_if = "is_default_failure")]
    pub failure_timeout_ns: Nanos,
    #[serde(skip_serializing_if = "OnConflict::is_default")]
    pub on_conflict: OnConflict,
    /// The MAC address that moves with the VIPs. With `None`, each node uses its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_mac: Option<[u8; 6]>,
    /// The client interfaces that must be up on the group's node.
    #[serde(skip_serializing_if = "RequiredInterfaces::is_all")]
    #[serde(rename = "fronts")]
    pub required_interfaces: RequiredInterfaces,
    /// The placement constraints and capacity needs.
    #[serde(skip_serializing_if = "Constraints::is_empty")]
    pub constraints: Constraints,
}

impl Group {
    /// Returns how long the services that have no configurable timeout may take to validate and load their files.
    pub fn reload_timeout(&self) -> std::time::Duration {
        if self.haproxies.is_empty() { std::time::Duration::ZERO } else { Haproxy::RELOAD_TIMEOUT }
    }

    /// Returns whether the group has a service that runs on all its nodes.
    pub fn has_node_services(&self) -> bool {
        !self.haproxies.is_empty() || self.resources.iter().any(|resource| resource.everywhere)
    }

    /// Returns whether Baton leads clients to the owner. Otherwise a load balancer may have to ask for it.
    pub fn is_announced(&self) -> bool {
        self.announce != Announce::None && !self.vips.is_empty()
    }

    /// Returns how long a node is avoided after the group has failed there.
    pub fn failure_penalty_ns(&self) -> Nanos {
        if self.resources.is_empty() { baton_types::placement::FAILURE_EXPIRES } else { self.failure_timeout_ns }
    }

    /// Returns the addresses of the group's VIPs, in file order.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.vips.iter().map(|vip| vip.address)
    }

    /// Returns whether this configuration of the group can stop a resource that another one has
    /// started. Resources match by what they hold, or by name if that is unknown.
    pub fn can_stop(&self, kind: &str, name: &str, holds: Option<&str>) -> bool {
        let mut of_kind = self.resources.iter().filter(|resource| resource.kind.name() == kind);
        of_kind.any(|resource| holds.map_or(resource.name == name, |held| resource.kind.config().releases(held)))
    }

    /// Returns whether the group has storage, a database or a guest, which running twice could damage.
    pub fn has_state(&self) -> bool {
        crate::two_nodes::state_of(self).is_some()
    }

    /// Returns whether ARP and NDP alone direct the traffic, so that they also show who has the VIPs.
    pub fn is_on_one_segment(&self) -> bool {
        self.announce == Announce::Arp && self.providers.is_empty()
    }

    /// Returns whether routers or a provider must follow a change of owner, which Baton then confirms.
    pub fn has_confirmed_path(&self) -> bool {
        self.announce == Announce::Bgp || !self.providers.is_empty()
    }

    /// Returns the names of the group's resources, in start order.
    pub fn resource_names(&self) -> Vec<&str> {
        let haproxy = (!self.haproxies.is_empty()).then_some(crate::HAPROXY);
        let addresses = (!self.vips.is_empty()).then_some(crate::ADDRESSES);
        self.resources.iter().map(|r| r.name.as_str()).chain(haproxy).chain(addresses).collect()
    }

    /// Returns whether a resource is a health check that must pass on a node before the node can
    /// own the group.
    ///
    /// A check that requires an owner-only resource does not count, because it may pass only after
    /// the start.
    pub fn decides_eligibility(&self, check: &Resource) -> bool {
        let on_every_node = check.kind.properties().check.as_ref().is_some_and(|check| check.scope != Scope::Group);
        let (mut seen, mut pending) = (BTreeSet::new(), Vec::from_iter(&check.requires));
        while let Some(name) = pending.pop() {
            match self.resources.iter().find(|resource| resource.name == *name) {
                Some(required) if required.must_not_run_twice() => return false,
                Some(required) if seen.insert(name) => pending.extend(&required.requires),
                None if name == crate::ADDRESSES => return false,
                _ => {}
            }
        }
        on_every_node && check.on_failure != FailurePolicy::Ignore
    }

    /// Returns whether a node may have to run a resource of the group other than a health check.
    pub fn runs_services_on(&self, node: VoterId) -> bool {
        self.nodes.contains(&node) && !self.resources.iter().all(Resource::is_health_check)
    }

    /// Returns whether a running agent can switch from this configuration of the group to `new`
    /// without touching any resource except the VIPs and the health checks.
    pub fn is_reloadable_to(&self, new: &Self) -> bool {
        // Listing every field forces a decision about each new one.
        let Self {
            id,
            nodes,
            fence,
            virtual_mac,
            routes,
            rules,
            haproxies,
            announce,
            providers: _,
            resources: _,
            prefer: _,
            stickiness: _,
            failback: _,
            failback_delay_ns: _,
            constraints: _,
            tracks: _,
            notifies: _,
            vips: _,
            drain_timeout_ns: _,
            reset_connections: _,
            connection_grace_ns: _,
            failover_delay_ns: _,
            announce_interval_ns: _,
            migration_threshold: _,
            failure_timeout_ns: _,
            on_conflict: _,
            required_interfaces: _,
        } = self;
        (id, nodes, fence, virtual_mac) == (&new.id, &new.nodes, &new.fence, &new.virtual_mac)
            && (routes, rules, haproxies) == (&new.routes, &new.rules, &new.haproxies)
            && *announce == new.announce
            && self.without_checks() == new.without_checks()
    }

    /// Returns the resources that are not health checks. A check in `requires` is replaced by its
    /// own requirements.
    fn without_checks(&self) -> Vec<Resource> {
        let resolve = |resource: &Resource| {
            let (mut seen, mut pending, mut requires) =
                (BTreeSet::new(), Vec::from_iter(&resource.requires), Vec::new());
            while let Some(name) = pending.pop() {
                match self.resources.iter().find(|other| other.name == *name && other.is_health_check()) {
                    _ if !seen.insert(name) => {}
                    Some(check) => pending.extend(&check.requires),
                    None => requires.push(name.clone()),
                }
            }
            requires.sort();
            Resource { requires, ..resource.clone() }
        };
        self.resources.iter().filter(|resource| !resource.is_health_check()).map(resolve).collect()
    }

    /// Returns whether the resource with this name also runs on the standbys.
    pub fn runs_on_standbys(&self, name: &str) -> bool {
        name == crate::HAPROXY || self.resources.iter().any(|resource| resource.name == name && resource.replicates())
    }

    /// Returns the worst-case time to stop the group's resources one after another, or `None` if
    /// nothing has to stop before another node starts the group.
    pub fn stop_limit(&self) -> Option<Nanos> {
        let limits =
            self.resources.iter().map(|r| r.stop_timeout_ns * if r.kind.properties().needs_demotion { 2 } else { 1 });
        let fenced = self.fence.iter().any(|fence| fence.is_awaited());
        (fenced || self.resources.iter().any(Resource::must_not_run_twice))
            .then(|| limits.fold(0, Nanos::saturating_add))
    }
}

pub const DEFAULT_DRAIN_TIMEOUT: Nanos = 300_000 * MILLISECOND;

pub const DEFAULT_MIGRATION_THRESHOLD: u32 = 3;
pub const DEFAULT_FAILURE_TIMEOUT: Nanos = 600_000 * MILLISECOND;

pub const DEFAULT_ANNOUNCE_INTERVAL: Nanos = 30_000 * MILLISECOND;

fn is_default_announce(nanos: &Nanos) -> bool {
    *nanos == DEFAULT_ANNOUNCE_INTERVAL
}

fn is_default_failback(nanos: &Nanos) -> bool {
    *nanos == FAILBACK_AFTER
}

fn is_default_threshold(threshold: &u32) -> bool {
    *threshold == DEFAULT_MIGRATION_THRESHOLD
}

fn is_default_failure(nanos: &Nanos) -> bool {
    *nanos == DEFAULT_FAILURE_TIMEOUT
}

fn is_true(value: &bool) -> bool {
    *value
}

fn is_default_drain(nanos: &Nanos) -> bool {
    *nanos == DEFAULT_DRAIN_TIMEOUT
}

/// The reaction when a host outside the cluster claims an active VIP (RFC 5227, section 2.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum OnConflict {
    /// Announce the VIP again, at most four times per second.
    #[default]
    Defend,
    /// Release the group if the conflict recurs within ten seconds.
    Release,
    /// Only report the conflict.
    Report,
}

impl OnConflict {
    pub(crate) const NAMES: [(&'static str, Self); 3] =
        [("defend", Self::Defend), ("release", Self::Release), ("report", Self::Report)];

    fn is_default(&self) -> bool {
        *self == Self::Defend
    }
}

/// One virtual IP address.
#[derive(Clone, Debug, Serialize)]
pub struct Vip {
    pub address: IpAddr,
    /// The prefix length of the VIP's subnet.
    pub prefix: u8,
    /// The interface that carries the VIP on each node that may own it.
    #[serde(rename = "device")]
    pub interface: BTreeMap<VoterId, String>,
    /// The IPv4 address label, as shown by `ip address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    #[serde(skip_serializing_if = "AddressScope::is_default")]
    pub scope: AddressScope,
}
