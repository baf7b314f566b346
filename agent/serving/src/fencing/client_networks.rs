//! The client networks of a node of a pair, and the VIPs by which it recognizes a serving partner.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};

use baton_cluster::ids::GroupId;
use baton_config::Config;

/// What the configuration says about one interface.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientNetwork {
    /// The VIPs of each group.
    groups: BTreeMap<GroupId, Vec<IpAddr>>,
    /// The VIPs that ARP does not find.
    pub routed: Vec<IpAddr>,
    /// The gateways of the groups' own routes, which only the owner has in its routing table.
    pub gateways: BTreeSet<IpAddr>,
}

impl ClientNetwork {
    /// Returns the VIPs of the selected groups, in one list for each group and address family. The partner
    /// may have started only one group, and ARP and neighbor discovery can fail separately.
    pub fn vip_lists(&self, selected: &BTreeSet<GroupId>) -> Vec<Vec<IpAddr>> {
        let mut lists = Vec::new();
        for vips in selected.iter().filter_map(|group| self.groups.get(group)) {
            let (ipv4, ipv6): (Vec<IpAddr>, Vec<IpAddr>) = vips.iter().partition(|vip| vip.is_ipv4());
            lists.extend([ipv4, ipv6].into_iter().filter(|list| !list.is_empty()));
        }
        lists
    }
}

/// Only interfaces with VIPs count as the clients' side: an idle or a management interface proves nothing.
pub fn of(config: &Config) -> BTreeMap<String, ClientNetwork> {
    let me = config.this.id;
    let mut networks: BTreeMap<String, ClientNetwork> = BTreeMap::new();
    for group in config.as_written().groups.values() {
        for vip in &group.vips {
            let Some(name) = vip.interface.get(&me) else { continue };
            let network = networks.entry(name.clone()).or_default();
            // In a trial, an answer for a VIP comes from the old daemon, and says nothing about the partner.
            if config.is_trial() {
                continue;
            }
            network.groups.entry(group.id.clone()).or_default().push(vip.address);
            if !group.is_on_one_segment() {
                network.routed.push(vip.address);
            }
        }
    }
    if networks.is_empty() {
        let names = config.me().into_iter().flat_map(|me| &me.interfaces);
        networks.extend(names.map(|name| (name.clone(), ClientNetwork::default())));
    }
    for route in config.as_written().groups.values().flat_map(|group| &group.routes).filter(|route| route.prefix == 0) {
        if let Some(network) = route.interface.get(&me).and_then(|name| networks.get_mut(name)) {
            network.gateways.extend(route.gateway(me));
        }
    }
    networks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{config, pair};

    #[test]
    fn each_of_many_groups_has_its_own_list() {
        let group =
            |n| format!("[[group]]\nname = \"g{n}\"\n[[group.vip]]\naddress = \"192.0.2.{n}/24\"\ndevice = \"eth0\"\n");
        let config = config(&(pair() + &(200..220).map(group).collect::<String>()));
        let selected = (200..220).map(|n| GroupId::new(&format!("g{n}"))).collect();
        let expected: Vec<_> = (200..220).map(|n| vec![IpAddr::from([192, 0, 2, n])]).collect();
        assert_eq!(of(&config)["eth0"].vip_lists(&selected), expected);
    }
}
