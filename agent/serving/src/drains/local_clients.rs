//! Handles the connections from the processes, containers and guests of this node to a VIP.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

use tracing::{info, warn};

use super::{COUNT_SHARE, move_settings::MoveSettings, routed_clients::Ends};
use baton_cluster::{command::GateRole, ids::GroupId};
use baton_config::{Config, Group};
use baton_netlink::{NetlinkError, conntrack, sock_diag::TcpSockets};

/// The shortest interval between two listings of the sockets.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct LocalClients {
    settings: MoveSettings,
    all_vips: BTreeSet<IpAddr>,
    /// The VIPs that had local clients at the last listing, and when the next listing is due.
    connected: (BTreeSet<IpAddr>, Instant),
    /// The VIPs that this node has begun to serve without steering since the last check.
    taken_over: BTreeSet<IpAddr>,
    /// The groups whose gate is not closed.
    present: BTreeSet<GroupId>,
    /// The tracked connections to the VIPs, and until when further groups may use this listing.
    tracked: (Vec<Ends>, Instant),
}

impl LocalClients {
    /// `adopted` has the open gates of the previous agent, whose moves continue.
    pub(super) fn new(config: &Config, adopted: BTreeMap<GroupId, GateRole>) -> Self {
        let all_vips = config.shared.vip_addresses().collect();
        let connected = (BTreeSet::new(), Instant::now());
        let mut clients = Self {
            settings: MoveSettings::new(config),
            all_vips,
            connected,
            taken_over: BTreeSet::new(),
            present: adopted.keys().cloned().collect(),
            tracked: (Vec::new(), Instant::now()),
        };
        for (group, role) in adopted.into_iter().filter(|(_, role)| *role != GateRole::Owner { steer: None }) {
            let vips = config.shared.groups.get(&group).into_iter().flat_map(Group::addresses).collect();
            clients.role_changed(group, vips, role);
        }
        clients
    }

    /// Whether [`Self::check`] has anything to do.
    pub(super) fn is_busy(&self) -> bool {
        self.settings.is_active() || !self.taken_over.is_empty()
    }

    /// Handles a change of a group's gate.
    pub(super) fn role_changed(&mut self, group: GroupId, vips: BTreeSet<IpAddr>, role: GateRole) {
        // A reload may have added VIPs.
        self.all_vips.extend(&vips);
        for vip in &vips {
            self.taken_over.remove(vip);
        }
        let is_arriving = self.present.insert(group.clone());
        match role {
            GateRole::Closed => {
                self.settings.leave(&group);
                self.present.remove(&group);
            }
            GateRole::Owner { steer: None } => {
                self.settings.leave(&group);
                self.taken_over.extend(vips);
            }
            GateRole::Owner { .. } | GateRole::Receive { .. } => {
                self.settings.join(group.clone(), vips, false);
                if is_arriving {
                    self.list_tracked();
                    self.settings.keep_routing(&group, &self.tracked.0);
                }
            }
            GateRole::Drain { .. } => self.settings.join(group, vips, true),
        }
        self.update_settings();
    }

    pub(super) fn check(&mut self) {
        self.update_settings();
        match reset_orphans(&std::mem::take(&mut self.taken_over)) {
            Ok(0) => {}
            Ok(connections) => info!(connections, "reset local connections to the former owner"),
            Err(error) => warn!(%error, "cannot reset local connections to the former owner"),
        }
    }

    /// Hundreds of groups may move at once, and each listing walks the kernel's whole table.
    fn list_tracked(&mut self) {
        let began = Instant::now();
        if began < self.tracked.1 {
            return;
        }
        match conntrack::untranslated_to(&self.all_vips) {
            Ok(connections) => self.tracked = (connections, Instant::now() + 2 * began.elapsed()),
            Err(error) => warn!(%error, "cannot list the connections from containers and guests to the VIPs"),
        }
    }

    fn update_settings(&mut self) {
        let began = Instant::now();
        if self.settings.is_active() && began >= self.connected.1 {
            let connected = TcpSockets::open().and_then(|mut sockets| sockets.connected_to(&self.all_vips));
            if self.settings.has_routed_clients() {
                self.list_tracked();
                self.settings.retain_routed_clients(&self.tracked.0);
            }
            let pause = LIST_INTERVAL.max(began.elapsed() * COUNT_SHARE as u32);
            self.connected = (connected.unwrap_or_default(), began + pause);
        }
        self.settings.apply(&self.connected.0);
    }
}

/// Resets the connections to these VIPs whose server was on another node. An idle client would
/// otherwise never notice the failover.
fn reset_orphans(vips: &BTreeSet<IpAddr>) -> Result<usize, NetlinkError> {
    if vips.is_empty() {
        return Ok(0);
    }
    // A connection that is translated to a container has no server socket here either.
    TcpSockets::open()?.reset_without_server(vips, || conntrack::count_translated(vips).is_ok_and(|count| count == 0))
}
