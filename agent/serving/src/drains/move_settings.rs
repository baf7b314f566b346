//! The kernel settings that steering needs on both nodes during a planned move.
//!
//! A steered packet is injected on the VIP's interface, where a strict `rp_filter` drops it if its
//! client is behind another interface. A reply to a local client comes from a VIP that this node
//! also has, which requires `accept_local`. So does anything that the new owner sends from the VIP to the
//! old owner.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::PathBuf,
};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::routed_clients::{Ends, RoutedClients};
use baton_cluster::ids::GroupId;
use baton_config::Config;
use baton_kernel::interfaces::LOOPBACK;
use baton_netlink::{
    RequestSocket,
    address::{self, host_prefix, share_network},
    link,
    route::Route,
    sysctl,
};

/// The values of `rp_filter`.
const STRICT: i64 = 1;
const LOOSE: i64 = 2;

/// This node's part in the move of one group.
#[derive(Debug)]
struct Participation {
    vips: BTreeSet<IpAddr>,
    is_old_owner: bool,
    has_local_clients: bool,
    routed: RoutedClients,
}

/// The changed settings. They are stored in a file, so that the next agent reverts them after a
/// crash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Changes {
    /// The former value of each sysctl.
    sysctls: BTreeMap<String, i64>,
    /// The source address with which local clients connect to each VIP.
    sources: BTreeMap<IpAddr, IpAddr>,
    #[serde(default)]
    routed: RoutedClients,
}

/// The settings for all moves in which this node takes part.
#[derive(Debug)]
pub(super) struct MoveSettings {
    file: PathBuf,
    interfaces: Vec<String>,
    parts: BTreeMap<GroupId, Participation>,
    changes: Changes,
}

impl MoveSettings {
    /// Reverts the changes that a previous agent left behind.
    pub(super) fn new(config: &Config) -> Self {
        let file = config.this.run_dir.join("move-settings.json");
        let left = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let interfaces = match config.me() {
            Some(me) if !config.is_trial() => me.interfaces.clone(),
            _ => Vec::new(),
        };
        let mut settings = Self { file, interfaces, parts: BTreeMap::new(), changes: left.unwrap_or_default() };
        settings.apply(&BTreeSet::new());
        settings
    }

    pub(super) fn is_active(&self) -> bool {
        !self.parts.is_empty()
    }

    pub(super) fn join(&mut self, group: GroupId, vips: BTreeSet<IpAddr>, is_old_owner: bool) {
        let has_local_clients = self.parts.get(&group).is_some_and(|part| part.has_local_clients);
        let routed = self.parts.remove(&group).map(|part| part.routed).unwrap_or_default();
        self.parts.insert(group, Participation { vips, is_old_owner, has_local_clients, routed });
    }

    /// Keeps those of the tracked connections in transit that this node has been routing to a group.
    pub(super) fn keep_routing(&mut self, group: &GroupId, tracked: &[Ends]) {
        let Some(part) = self.parts.get_mut(group) else { return };
        match RoutedClients::find(tracked, &part.vips, &self.interfaces) {
            Ok(routed) => part.routed = routed,
            Err(error) => warn!(%group, %error, "cannot find the connections from containers and guests to the VIPs"),
        }
    }

    pub(super) fn has_routed_clients(&self) -> bool {
        !self.changes.routed.is_empty()
    }

    pub(super) fn retain_routed_clients(&mut self, open: &[Ends]) {
        self.parts.values_mut().for_each(|part| part.routed.retain(open));
    }

    pub(super) fn leave(&mut self, group: &GroupId) {
        self.parts.remove(group);
    }

    /// Applies the settings that the moves need, and restores the others. `connected` has the VIPs
    /// with local clients.
    pub(super) fn apply(&mut self, connected: &BTreeSet<IpAddr>) {
        for part in self.parts.values_mut() {
            part.has_local_clients |= part.vips.intersection(connected).any(IpAddr::is_ipv4);
        }
        let (sysctls, sources) = (self.wanted_sysctls(), self.wanted_sources());
        let former = |path: &String| self.changes.sysctls.get(path).copied().or_else(|| sysctl::read(path).ok());
        let formers = sysctls.keys().filter_map(|path| Some((path.clone(), former(path)?))).collect();
        let mut routed = RoutedClients::default();
        self.parts.values().for_each(|part| routed.extend(&part.routed));
        let changes = Changes { sysctls: formers, sources, routed };
        if changes == self.changes {
            return;
        }
        let before = std::mem::replace(&mut self.changes, changes);
        let restored = before.sysctls.iter().filter(|(path, _)| !sysctls.contains_key(*path));
        for (path, value) in restored.chain(&sysctls) {
            if let Err(error) = sysctl::write(path, *value) {
                warn!(%error, "cannot set sysctl for a planned move");
            }
        }
        if let Err(error) = self.changes.routed.replace(&before.routed) {
            warn!(%error, "cannot change the routes of containers and guests for a planned move");
        }
        set_routes(&before.sources, &self.changes.sources, false);
        set_routes(&self.changes.sources, &before.sources, true);
        if let Err(error) = fs::write(&self.file, serde_json::to_vec(&self.changes).unwrap_or_default()) {
            warn!(file = %self.file.display(), %error, "cannot record the sysctls changed for a planned move");
        }
    }

    fn wanted_sysctls(&self) -> BTreeMap<String, i64> {
        let hears_own_vips =
            self.parts.values().any(|part| part.is_old_owner || part.has_local_clients || !part.routed.is_empty());
        let loosens = hears_own_vips || (self.is_active() && self.interfaces.len() > 1);
        let mut wanted = BTreeMap::new();
        if loosens {
            for interface in &self.interfaces {
                let path = format!("ipv4/conf/{interface}/rp_filter");
                let effective = sysctl::read(&path).ok().max(sysctl::read("ipv4/conf/all/rp_filter").ok());
                if effective == Some(STRICT) || self.changes.sysctls.contains_key(&path) {
                    wanted.insert(path, LOOSE);
                }
                wanted.extend(hears_own_vips.then(|| (format!("ipv4/conf/{interface}/accept_local"), 1)));
            }
        }
        wanted
    }

    /// By default the kernel connects to a local address from that same address, to which the new
    /// owner could not reply.
    fn wanted_sources(&self) -> BTreeMap<IpAddr, IpAddr> {
        let parts = self.parts.values().filter(|part| part.is_old_owner && part.has_local_clients);
        let vips: BTreeSet<IpAddr> = parts.flat_map(|part| &part.vips).copied().filter(IpAddr::is_ipv4).collect();
        let Some(mut socket) = (!vips.is_empty()).then(RequestSocket::open).and_then(Result::ok) else {
            return BTreeMap::new();
        };
        let addresses = |name: &String| {
            let index = link::by_name(&mut socket, name).ok()?.index;
            address::list(&mut socket, index).ok()
        };
        let on_interfaces = self.interfaces.iter().filter_map(addresses).flatten();
        let own: Vec<_> =
            on_interfaces.filter(|found| !found.deprecated && found.prefix < host_prefix(found.ip)).collect();
        let source = |vip: IpAddr| own.iter().find(|own| own.ip != vip && share_network(own.ip, vip, own.prefix));
        vips.into_iter().filter_map(|vip| Some((vip, source(vip)?.ip))).collect()
    }
}

impl Drop for MoveSettings {
    fn drop(&mut self) {
        self.parts.clear();
        self.apply(&BTreeSet::new());
    }
}

/// Adds or removes the local routes of `sources`, except for those in `unchanged`.
fn set_routes(sources: &BTreeMap<IpAddr, IpAddr>, unchanged: &BTreeMap<IpAddr, IpAddr>, present: bool) {
    for (vip, source) in sources.iter().filter(|(vip, source)| unchanged.get(*vip) != Some(*source)) {
        let route = Route { source: Some(*source), ..Route::local(*vip, LOOPBACK) };
        if let Err(error) = RequestSocket::open().and_then(|mut socket| route.set_for_group(&mut socket, present)) {
            warn!(%error, "cannot change the route of local clients for a planned move");
        }
    }
}
