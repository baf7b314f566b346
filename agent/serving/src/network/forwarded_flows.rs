//! Finds the groups whose owner is a router with connection state: address translation, a stateful
//! firewall, or a transparent proxy.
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

use crate::{configuration::active::ConfigStore, node::NodeHandle};
use baton_cluster::{ids::GroupId, message::Routing};
use baton_config::{Config, Group};
use baton_host::{process::Process, tasks::spawn_blocking, timer, workers};
use baton_kernel::interfaces::LOOPBACK;
use baton_netlink::{
    NetlinkError, RequestSocket, address,
    conntrack::{self, Connection},
    link,
    route::next_hop,
    rule,
    sock_diag::TcpSockets,
    sysctl,
};

/// The usual interval between samples of the connection tracking table.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often a possible gateway looks whether its table has grown. If it failed before its first flow
/// was sampled, the grace period would break connections that the next owner could have picked up.
const GROWTH_INTERVAL: Duration = Duration::from_millis(100);
/// What each entry of the table adds to the interval, so that sampling takes a small share of the
/// time.
const INTERVAL_PER_ENTRY: Duration = Duration::from_micros(100);
/// The same for the sockets: the pause is at least this many times the duration of a sample.
const PAUSE_FACTOR: u32 = 50;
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

#[derive(Clone, Default)]
struct Sampled {
    /// When a forwarded flow of each group was last seen.
    seen: BTreeMap<GroupId, Instant>,
    /// The groups among them whose flows end in a transparent proxy, which conntrackd cannot move.
    proxies: BTreeSet<GroupId>,
    reported: Vec<(GroupId, Routing)>,
}

impl Sampler {
    pub fn new(store: ConfigStore, node: NodeHandle) -> Arc<Self> {
        Arc::new(Self { store, node, state: Mutex::default() })
    }

    /// Samples periodically until the agent exits.
    pub async fn run(self: Arc<Self>) {
        while let Some(interfaces @ 1..) = self.store.config().me().map(|me| me.interfaces.len()) {
            let (began, entries) = (Instant::now(), tracked_flows());
            let may_proxy = may_proxy();
            workers::step(workers::IO_LIMIT, self.refresh_with(may_proxy)).await;
            let for_sockets = if may_proxy { began.elapsed() * PAUSE_FACTOR } else { Duration::ZERO };
            let due = Instant::now() + INTERVAL + for_sockets.max(INTERVAL_PER_ENTRY * entries);
            let may_become_router = interfaces > 1 && forwards() && self.state.lock().await.seen.is_empty();
            let watches = may_become_router && INTERVAL_PER_ENTRY * entries < GROWTH_INTERVAL;
            loop {
                let remaining = due.saturating_duration_since(Instant::now());
                if watches {
                    timer::sleep(remaining.min(GROWTH_INTERVAL)).await;
                } else if may_proxy || forwards() {
                    timer::sleep(remaining).await;
                } else {
                    workers::ticks(remaining).await;
                }
                if !watches || Instant::now() >= due || tracked_flows() > entries {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    /// Takes a sample now.
    pub async fn refresh(&self) {
        self.refresh_with(may_proxy()).await;
    }

    async fn refresh_with(&self, may_proxy: bool) {
        let mut state = self.state.lock().await;
        if !forwards() && !may_proxy && state.seen.is_empty() {
            return;
        }
        let (config, mut sampled) = (self.store.config(), state.clone());
        let Ok((routers, sampled)) = spawn_blocking(move || (sample(&config, &mut sampled), sampled)).await else {
            return;
        };
        if routers != state.reported {
            self.node.set_routers(routers.clone());
        }
        *state = Sampled { reported: routers, ..sampled };
    }
}

fn tracked_flows() -> u32 {
    sysctl::read("netfilter/nf_conntrack_count").ok().and_then(|count| u32::try_from(count).ok()).unwrap_or(0)
}

/// A transparent proxy needs policy routing to receive packets for foreign addresses.
fn may_proxy() -> bool {
    rule::has_custom_tables().unwrap_or(false)
}

fn forwards() -> bool {
    ["ipv4/ip_forward", "ipv6/conf/all/forwarding"].iter().any(|path| sysctl::read(path).is_ok_and(|value| value != 0))
}

fn sample(config: &Config, Sampled { seen, proxies, .. }: &mut Sampled) -> Vec<(GroupId, Routing)> {
    seen.retain(|_, at| at.elapsed() < ROUTER_TIMEOUT);
    let is_due = |group: &&Group| seen.get(&group.id).is_none_or(|at| at.elapsed() > ROUTER_TIMEOUT / 2);
    let groups = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    let due: Vec<&Group> = groups.filter(|group| !group.vips.is_empty()).filter(is_due).collect();
    proxies.retain(|id| seen.contains_key(id));
    let found = routers(config, &due).unwrap_or_default();
    proxies.extend(found.proxies.iter().cloned());
    seen.extend(found.forwarders.into_iter().chain(found.proxies).map(|group| (group, Instant::now())));
    if seen.is_empty() {
        return Vec::new();
    }
    let replicated = Process::in_current_netns().any(|process| process.name().is_ok_and(|name| name == "conntrackd"));
    let vips = |id: &GroupId| config.shared.groups.get(id).into_iter().flat_map(|g| &g.vips).map(|vip| vip.address);
    let all = seen.keys().flat_map(vips).collect();
    let serving = TcpSockets::open().and_then(|mut sockets| sockets.in_use(&all)).unwrap_or_default();
    let routing = |id: &GroupId| match (replicated, vips(id).any(|vip| serving.contains(&vip))) {
        _ if proxies.contains(id) => Routing::AlsoServes,
        (false, _) => Routing::NotReplicated,
        (true, true) => Routing::AlsoServes,
        (true, false) => Routing::Replicated,
    };
    seen.keys().map(|id| (id.clone(), routing(id))).collect()
}

#[derive(Default)]
struct Routers {
    forwarders: Vec<GroupId>,
    proxies: Vec<GroupId>,
}

/// Returns the groups among `groups` on which a tracked flow or a transparent socket depends.
fn routers(config: &Config, groups: &[&Group]) -> Result<Routers, NetlinkError> {
    if groups.is_empty() {
        return Ok(Routers::default());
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
    let (mut forwarded, mut proxied) = (BTreeSet::new(), BTreeSet::new());
    if may_proxy() {
        let mut own: BTreeSet<IpAddr> =
            address::list(&mut RequestSocket::open()?, 0)?.iter().map(|found| found.ip).collect();
        // The agent's own connections bind freely, and a network manager may have removed their address for a moment.
        own.extend(config.me().into_iter().flat_map(|me| &me.links).map(|link| link.address));
        TcpSockets::open()?.for_each_transparent(|local, remote| {
            // An address may also be local because of a route, as 127.0.0.2 is.
            if !own.contains(&local.ip()) && interface(local.ip()) != Some(LOOPBACK) {
                proxied.extend(interface(remote.ip()));
            }
        })?;
    }
    if forwards() {
        conntrack::for_each(|flow| {
            forwarded.extend(unsteered(flow, &mut interface, |index| names.contains_key(&index)))
        })?;
    }
    let with_vips_on = |ingress: BTreeSet<u32>| {
        let ingress: Vec<&String> = ingress.iter().filter_map(|index| names.get(index).copied()).collect();
        let enters = |group: &&&Group| {
            group.vips.iter().filter_map(|vip| vip.interface.get(&config.this.id)).any(|name| ingress.contains(&name))
        };
        groups.iter().filter(enters).map(|group| group.id.clone()).collect()
    };
    Ok(Routers { forwarders: with_vips_on(forwarded), proxies: with_vips_on(proxied) })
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
