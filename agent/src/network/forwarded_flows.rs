//! Finds the groups whose owner is a router with connection state: address translation, or a
//! stateful firewall.
//!
//! Only packets to a VIP can be steered, so during a drain each node would see one direction of
//! such a flow, and neither could forward it. These groups move in one step, as at a failover,
//! which conntrackd can carry flows through.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::Mutex;

use crate::{lifecycle::active_config::ConfigStore, node::NodeHandle};
use baton_cluster::{ids::GroupId, message::Routing};
use baton_config::{Config, Group};
use baton_host::process::Process;
use baton_kernel::interfaces::LOOPBACK;
use baton_netlink::{
    NetlinkError, RequestSocket,
    conntrack::{self, Connection},
    link,
    route::next_hop,
    sock_diag::TcpSockets,
    sysctl,
};

/// The shortest interval between samples of the connection tracking table.
const INTERVAL: Duration = Duration::from_secs(1);
/// What each entry of the table adds to the interval, so that sampling takes a small share of the
/// time.
const INTERVAL_PER_ENTRY: Duration = Duration::from_micros(100);
/// How long a group still counts as a router after its last forwarded flow was seen.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of addresses whose route is looked up for one sample.
const LOOKUPS_MAX: usize = 4096;

/// Samples the table, and reports each change to the core.
pub struct Sampler {
    store: ConfigStore,
    node: NodeHandle,
    state: Mutex<Sampled>,
}

#[derive(Default)]
struct Sampled {
    /// When a forwarded flow of each group was last seen.
    seen: BTreeMap<GroupId, Instant>,
    reported: Vec<(GroupId, Routing)>,
}

impl Sampler {
    pub fn new(store: ConfigStore, node: NodeHandle) -> Arc<Self> {
        Arc::new(Self { store, node, state: Mutex::default() })
    }

    /// Samples periodically until the agent exits.
    pub async fn run(self: Arc<Self>) {
        while self.store.config().me().is_some_and(|me| !me.interfaces.is_empty()) {
            self.refresh().await;
            let entries = sysctl::read("netfilter/nf_conntrack_count").ok().and_then(|count| u32::try_from(count).ok());
            tokio::time::sleep(INTERVAL + INTERVAL_PER_ENTRY * entries.unwrap_or(0)).await;
        }
    }

    /// Takes a sample now.
    pub async fn refresh(&self) {
        let mut state = self.state.lock().await;
        if !forwards() && state.seen.is_empty() {
            return;
        }
        let (config, mut seen) = (self.store.config(), state.seen.clone());
        let Ok((routers, seen)) = tokio::task::spawn_blocking(move || (sample(&config, &mut seen), seen)).await else {
            return;
        };
        if routers != state.reported {
            self.node.set_routers(routers.clone());
        }
        *state = Sampled { seen, reported: routers };
    }
}

fn forwards() -> bool {
    ["ipv4/ip_forward", "ipv6/conf/all/forwarding"].iter().any(|path| sysctl::read(path).is_ok_and(|value| value != 0))
}

fn sample(config: &Config, seen: &mut BTreeMap<GroupId, Instant>) -> Vec<(GroupId, Routing)> {
    seen.retain(|_, at| at.elapsed() < ROUTER_TIMEOUT);
    let is_due = |group: &&Group| seen.get(&group.id).is_none_or(|at| at.elapsed() > ROUTER_TIMEOUT / 2);
    let groups = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    let due: Vec<&Group> = groups.filter(|group| !group.vips.is_empty()).filter(is_due).collect();
    let found = routers(config, &due).unwrap_or_default();
    seen.extend(found.into_iter().map(|group| (group, Instant::now())));
    if seen.is_empty() {
        return Vec::new();
    }
    let replicated = Process::in_current_netns().any(|process| process.name().is_ok_and(|name| name == "conntrackd"));
    let vips = |id: &GroupId| config.shared.groups.get(id).into_iter().flat_map(|g| &g.vips).map(|vip| vip.address);
    let all = seen.keys().flat_map(vips).collect();
    let serving = TcpSockets::open().and_then(|mut sockets| sockets.in_use(&all)).unwrap_or_default();
    let routing = |id: &GroupId| match (replicated, vips(id).any(|vip| serving.contains(&vip))) {
        (false, _) => Routing::NotReplicated,
        (true, true) => Routing::AlsoServes,
        (true, false) => Routing::Replicated,
    };
    seen.keys().map(|id| (id.clone(), routing(id))).collect()
}

/// Returns the groups among `groups` on which a tracked flow depends.
fn routers(config: &Config, groups: &[&Group]) -> Result<Vec<GroupId>, NetlinkError> {
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let mut socket = RequestSocket::open()?;
    let interfaces = config.me().into_iter().flat_map(|me| &me.interfaces);
    let names: HashMap<u32, &String> =
        interfaces.filter_map(|name| Some((link::by_name(&mut socket, name).ok()?.index, name))).collect();
    let vips: BTreeSet<IpAddr> = config.shared.vip_addresses().collect();
    let mut known = HashMap::new();
    let mut interface = |address: IpAddr| {
        if vips.contains(&address) {
            return Some(LOOPBACK);
        }
        if known.len() >= LOOKUPS_MAX {
            return known.get(&address).copied().flatten();
        }
        *known.entry(address).or_insert_with(|| next_hop(&mut socket, address, None).map(|hop| hop.index))
    };
    let mut ingress = BTreeSet::new();
    conntrack::for_each(|flow| ingress.extend(unsteered(flow, &mut interface, |index| names.contains_key(&index))))?;
    let ingress: Vec<&String> = ingress.iter().filter_map(|index| names.get(index).copied()).collect();
    let enters = |group: &&&Group| {
        group.vips.iter().filter_map(|vip| vip.interface.get(&config.this.id)).any(|name| ingress.contains(&name))
    };
    Ok(groups.iter().filter(enters).map(|group| group.id.clone()).collect())
}

/// The interfaces on which packets of a stateful flow arrive that are not addressed to this node.
fn unsteered(
    flow: &Connection,
    interface: &mut impl FnMut(IpAddr) -> Option<u32>,
    is_client_interface: impl Fn(u32) -> bool,
) -> Vec<u32> {
    let (Some(client), Some(server)) = (interface(flow.original.0), interface(flow.reply.0)) else { return Vec::new() };
    let is_translated = flow.original != (flow.reply.1, flow.reply.0);
    let crosses = client != server && is_client_interface(client) && is_client_interface(server);
    if client == LOOPBACK || server == LOOPBACK || !(is_translated || crosses) {
        return Vec::new();
    }
    let directions = [(client, flow.original.1), (server, flow.reply.1)].into_iter();
    directions.filter(|(_, to)| interface(*to) != Some(LOOPBACK)).map(|(arrives_on, _)| arrives_on).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The host 10.0.0.N is behind interface N. Interfaces 2 and 3 are client interfaces.
    fn ingress(original: [u8; 2], reply: [u8; 2]) -> Vec<u32> {
        let ends = |[from, to]: [u8; 2]| (IpAddr::from([10, 0, 0, from]), IpAddr::from([10, 0, 0, to]));
        let flow = Connection { original: ends(original), reply: ends(reply), is_tcp: true };
        let mut interface = |ip: IpAddr| ip.to_string().rsplit('.').next()?.parse().ok();
        unsteered(&flow, &mut interface, |index| index == 2 || index == 3)
    }

    #[test]
    fn flows_through_a_router_arrive_without_a_vip() {
        assert_eq!(ingress([3, 2], [2, 1]), [3], "source NAT");
        assert_eq!(ingress([2, 1], [3, 2]), [3], "the replies of a port forwarding");
        assert_eq!(ingress([3, 2], [2, 3]), [3, 2], "a stateful firewall");
    }

    #[test]
    fn flows_of_local_services_and_containers_use_no_client_interface() {
        assert_eq!(ingress([2, 1], [1, 2]), [0; 0], "a local socket");
        assert_eq!(ingress([2, 1], [9, 2]), [9], "a published port");
        assert_eq!(ingress([9, 2], [2, 1]), [9], "a container's outgoing connection");
    }
}
