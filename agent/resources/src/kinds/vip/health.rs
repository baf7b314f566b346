//! Compares a group's VIPs with the addresses that the kernel has.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::{interface::VipInterface, loopback::Loopback};
use crate::Health;
use baton_netlink::{NetlinkError, RequestSocket, address::AssignedAddress};

/// Returns which of some addresses an interface has.
pub(super) type Find =
    fn(&mut RequestSocket, u32, &BTreeSet<IpAddr>) -> Result<BTreeSet<AssignedAddress>, NetlinkError>;

pub(super) fn check(
    interfaces: &[VipInterface],
    loopback: &Loopback,
    requests: &mut RequestSocket,
    find: Find,
) -> Result<Health, NetlinkError> {
    let mut assigned = 0;
    let mut mismatched = 0;
    let mut all = 0;
    let mut problem = None;
    for interface in interfaces {
        all += interface.specs.len();
        let Some(ready) = &interface.prepared else {
            problem.get_or_insert_with(|| format!("interface {} does not exist", interface.name));
            continue;
        };
        let present = find(requests, ready.link.index, &interface.subnets.vips)?;
        // If an address exists several times, the correct form is listed last and wins.
        let present = present.iter().filter(|found| !interface.subnets.is_twin(found));
        let found: BTreeMap<IpAddr, &AssignedAddress> = present.map(|found| (found.ip, found)).collect();
        for spec in &interface.specs {
            match found.get(&spec.ip) {
                Some(found) if !interface.is_mismatched(found) => assigned += 1,
                Some(found) => {
                    mismatched += 1;
                    let how = if found.unusable {
                        "is tentative or a duplicate"
                    } else {
                        "has a subnet prefix instead of a host prefix"
                    };
                    problem.get_or_insert_with(|| format!("{}/{} {how}", spec.ip, found.prefix));
                }
                None => {
                    problem.get_or_insert_with(|| format!("{} is missing on {}", spec.ip, interface.name));
                }
            }
        }
    }
    let on_loopback = if assigned == 0 { loopback.count(requests)? } else { 0 };
    Ok(match (assigned, problem) {
        (_, None) => Health::Running,
        (0, _) if on_loopback == 0 && mismatched == 0 => Health::Stopped,
        (0, _) if on_loopback > 0 => Health::Failed(format!(
            "{on_loopback} of {all} addresses are on the loopback interface, as during connection draining"
        )),
        (_, Some(problem)) => Health::Failed(format!("{assigned} of {all} addresses are assigned ({problem})")),
    })
}
