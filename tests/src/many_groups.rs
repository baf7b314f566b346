//! A cluster with many groups and VIPs.

use std::{collections::BTreeSet, fmt::Write as _, net::IpAddr, thread, time::Duration};

use anyhow::Result;
use baton_netlink::{RequestSocket, address};

use crate::{
    baton::Baton,
    topology::{Lab, Machine},
    wait,
};

/// The pause between two counts, each of which makes the kernel list all addresses.
const PAUSE: Duration = Duration::from_millis(25);

/// Adds groups and VIPs until the cluster has these totals, including the lab's own group and VIPs.
pub fn configure(baton: Baton, groups: usize, vips: usize) -> Baton {
    let (added, mut text) = (vips.saturating_sub(Lab::vips().len()), String::new());
    for group in 1..groups {
        writeln!(text, "[[group]]\nname = \"g{group}\"\ndrain_timeout = \"1s\"").unwrap_or_default();
        for number in (group - 1..added).step_by(groups - 1) {
            let address = added_vip(number);
            writeln!(text, "[[group.vip]]\naddress = \"{address}/32\"\ndevice = \"front0\"").unwrap_or_default();
        }
    }
    baton.with_groups(&text)
}

fn added_vip(number: usize) -> IpAddr {
    [172, 16, (number / 250) as u8, (number % 250 + 1) as u8].into()
}

/// Waits until a node has all the added VIPs on its client-facing interface.
pub fn wait_for_all(node: &Machine, vips: usize, timeout: Duration) -> Result<()> {
    let mut missing: BTreeSet<IpAddr> = (0..vips.saturating_sub(Lab::vips().len())).map(added_vip).collect();
    node.ns.run(move || {
        let mut socket = RequestSocket::open()?;
        let ifindex = baton_netlink::link::by_name(&mut socket, "front0")?.index;
        wait::until(timeout, "all VIPs to be on one node", || {
            // Decoding the same addresses again would take a CPU away from the agents.
            for found in address::find(&mut socket, ifindex, &missing)? {
                missing.remove(&found.ip);
            }
            thread::sleep(if missing.is_empty() { Duration::ZERO } else { PAUSE });
            Ok(missing.is_empty())
        })
    })?
}
