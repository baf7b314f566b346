//! Extracts what the assessor needs from the configuration.

use std::time::Duration;

use baton_cluster::{
    core::Core,
    ids::VoterId,
    reachability::{
        can_probe,
        host::{Announcement, GroupLayout, Layout},
    },
};
use baton_config::{Announce, Config, Group, Voter};

pub(super) fn layout(config: &Config) -> Layout {
    let local_groups = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    Layout {
        interfaces: client_interfaces(config).cloned().collect(),
        groups: local_groups.map(|group| (group.id.clone(), group_layout(config, group))).collect(),
    }
}

pub(super) fn client_interfaces(config: &Config) -> impl Iterator<Item = &String> {
    config.me().into_iter().flat_map(|me| &me.interfaces)
}

fn group_layout(config: &Config, group: &Group) -> GroupLayout {
    let me = config.this.id;
    let announcement = match (group.announce, &config.this.bgp) {
        (Announce::Arp, _) => Announcement::Arp,
        (Announce::None, _) => Announcement::External,
        (Announce::Bgp, Some(bgp)) => Announcement::Bgp {
            confirm_time: Duration::from_nanos(bgp.confirm_time_ns),
            settle_time: Duration::from_nanos(bgp.settle_time_ns),
        },
        // Without a routing daemon, this node has no session and never announces a route.
        (Announce::Bgp, None) => Announcement::Bgp { confirm_time: Duration::MAX, settle_time: Duration::MAX },
    };
    let provider_intervals = group.providers.iter().map(|provider| Duration::from_nanos(provider.verify_interval_ns));
    GroupLayout {
        id: group.id.clone(),
        vips: group.addresses().collect(),
        vip_interfaces: group.vips.iter().filter_map(|vip| vip.interface.get(&me)).cloned().collect(),
        route_interfaces: group.routes.iter().filter_map(|route| route.interface.get(&me)).cloned().collect(),
        required_interfaces: client_interfaces(config)
            .filter(|name| group.needs_interface(me, name))
            .cloned()
            .collect(),
        announcement,
        provider_interval: provider_intervals.min(),
        other_nodes: group.nodes.iter().copied().filter(|node| *node != me).collect(),
        probers: probers(config, group).collect(),
    }
}

/// Whether another member could probe a group's VIPs now.
pub fn has_prober(core: &Core, config: &Config, group: &Group) -> bool {
    probers(config, group).any(|member| can_probe(core, &group.id, group.is_on_one_segment(), member))
}

fn probers(config: &Config, group: &Group) -> impl Iterator<Item = VoterId> {
    config.peers().filter(move |member| is_prober(group, member)).map(|member| member.id)
}

/// ARP and NDP need an interface on the VIPs' network, but any member can ping a routed VIP.
fn is_prober(group: &Group, member: &Voter) -> bool {
    let is_on_segment = group.nodes.contains(&member.id) || member.probe_interface.is_some();
    !group.vips.is_empty() && (is_on_segment || !group.is_on_one_segment())
}
