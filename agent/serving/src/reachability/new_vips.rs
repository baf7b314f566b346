//! Tests whether another machine has an address before it becomes a VIP.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::segment::Segment;
use crate::fencing::network::find_missing_target;
use baton_cluster::reachability::prober::{Probe, Subject};
use baton_config::Config;
use baton_netlink::{NetlinkError, link::Mac};
use baton_rollout::protocol::{AddressInUse, VipTest};

/// The budget allows this many unused addresses to be tested in about five seconds.
const TESTED_MAX: usize = 10;

/// Tests this node's VIPs and probe targets in `next` that `running` does not have. ARP and NDP say nothing about
/// routed VIPs.
pub async fn test_new_vips(running: Option<&Config>, next: &Config) -> VipTest {
    let known: BTreeSet<IpAddr> = running.iter().flat_map(|config| config.shared.vip_addresses()).collect();
    let test = test_vips(next, |vip| !known.contains(vip)).await;
    VipTest { missing_target: find_missing_target(running, next).await, ..test }
}

/// Tests whether another machine has any of the selected VIPs.
pub async fn test_vips(config: &Config, is_selected: impl Fn(&IpAddr) -> bool) -> VipTest {
    let mut by_interface: BTreeMap<&String, Vec<IpAddr>> = BTreeMap::new();
    for group in config.shared.groups.values().filter(|group| group.is_on_one_segment()) {
        for vip in group.vips.iter().filter(|vip| is_selected(&vip.address)) {
            if let Some(interface) = vip.interface.get(&config.this.id) {
                by_interface.entry(interface).or_default().push(vip.address);
            }
        }
    }
    let share = TESTED_MAX.div_ceil(by_interface.len().max(1));
    let mut test = VipTest::default();
    for (interface, vips) in by_interface {
        if let Err(error) = test_interface(config, interface, vips, share, &mut test).await {
            test.warnings.push(format!("{} cannot test whether the new VIPs are in use: {error}", config.this.name));
        }
    }
    test
}

async fn test_interface(
    config: &Config,
    interface: &str,
    mut vips: Vec<IpAddr>,
    most: usize,
    test: &mut VipTest,
) -> Result<(), NetlinkError> {
    let node = &config.this.name;
    let mut segment = Segment::open(config, interface)?;
    let gateways = segment.gateways();
    if vips.len() > most {
        let neighbors: BTreeSet<IpAddr> = segment.neighbors().iter().map(|neighbor| neighbor.ip).collect();
        vips.sort_by_key(|vip| (!gateways.contains(vip), !neighbors.contains(vip)));
        test.warnings
            .push(format!("{node} has tested only {most} of {} new VIPs on {interface} for conflicts", vips.len()));
        vips.truncate(most);
    }
    // These addresses may still be other machines', which must not be asked from 0.0.0.0.
    let probe = |addresses| Probe::who_has(Subject::Neighbor, addresses);
    let answers = segment.ask(probe(vips), &[], |_| false).await?;
    if !answers.has_any() {
        return Ok(());
    }
    let routers = segment.ask(probe(gateways.clone()), &[], |_| false).await?.responders();
    for (vip, macs) in answers.responders() {
        let Some(mac) = macs.first() else { continue };
        let is_gateway = gateways.contains(&vip);
        if !is_gateway && routers.iter().any(|(_, of_router)| *of_router == macs) {
            test.warnings.push(format!(
                "the gateway of {node} answers for VIP {vip}; that is harmless only if it uses proxy ARP"
            ));
        } else {
            test.in_use.push(AddressInUse { vip, mac: Mac(*mac).to_string(), is_gateway });
        }
    }
    Ok(())
}
