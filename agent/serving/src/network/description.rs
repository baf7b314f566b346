//! Describes the backplane links and the client interfaces.

use crate::{components::Sources, node::Snapshot};
use baton_api::status::{InterfaceStatus, LinkStatus};
use baton_cluster::schedule::{is_link_up, rest_time};
use baton_config::Voter;
use baton_kernel::{Enforcement, Hook, Mechanism};
use baton_telemetry::histogram::Log2Histogram;

pub fn links(sources: &Sources, snapshot: &Snapshot, voter: &Voter) -> Vec<LinkStatus> {
    let (tables, hooks) = (sources.kernel.tables(), sources.kernel.hooks());
    let status = |(number, link): (usize, &baton_config::Link)| {
        let row = tables.link_view(voter.id, number).unwrap_or_default();
        let rtt = Log2Histogram { buckets: row.rtt, sum_ns: Some(row.rtt_sum) };
        let device = snapshot.datapath.backplane.get(number).cloned().unwrap_or_default();
        let find = |program| hooks.iter().find(|hook| hook.interface.name == device && hook.program == program);
        let receivers = ["beat_xdp", "beat_ingress", "beat_ip_ingress", "gate_ingress"];
        let hook = receivers.into_iter().find_map(find).filter(|_| tables.in_kernel());
        let peer = tables.peer_view(voter.id);
        let peer_silence = snapshot.now().saturating_sub(peer.last_seen);
        let interval = snapshot.datapath.heartbeat_interval;
        let interval = if peer.may_rest { rest_time(interval) } else { interval };
        let last_seen_ns = (row.last_seen != 0).then(|| snapshot.now().saturating_sub(row.last_seen));
        LinkStatus {
            address: baton_host::address_book::current(voter.id, link.address).to_string(),
            device,
            hook: mechanism(hook),
            up: last_seen_ns.is_some_and(|age| is_link_up(age, peer_silence, interval, snapshot.heartbeat_timeout())),
            last_seen_ns,
            rtt_p50_ns: rtt.quantile(0.5),
            rtt_p99_ns: rtt.quantile(0.99),
            received: row.received,
            lost: row.lost,
            fault: snapshot.datapath.link_faults.get(&(voter.id, number)).map(ToString::to_string),
        }
    };
    voter.links.iter().take(snapshot.datapath.backplane.len()).enumerate().map(status).collect()
}

pub fn client_interfaces(sources: &Sources, snapshot: &Snapshot) -> Vec<InterfaceStatus> {
    let (hooks, network) = (sources.kernel.hooks(), &snapshot.datapath.network);
    let gate = |name: &str| {
        let index = network.find(name).map(|link| link.index);
        if snapshot.datapath.enforcement == Enforcement::Nftables {
            return Enforcement::Nftables.name().to_owned();
        }
        mechanism(hooks.iter().find(|hook| Some(hook.interface.ifindex) == index && hook.program == "gate_ingress"))
    };
    network
        .client_interfaces()
        .map(|(name, up)| InterfaceStatus { device: name.to_owned(), up, gate: gate(name) })
        .collect()
}

fn mechanism(hook: Option<&Hook>) -> String {
    let name = hook.map_or("none", |hook| match hook.mechanism {
        Mechanism::Tcx => "tcx",
        Mechanism::Clsact => "clsact",
        Mechanism::Xdp => "xdp",
    });
    name.to_owned()
}
