//! Announces VIPs on an Ethernet segment, with gratuitous ARP and unsolicited neighbor
//! advertisements.
//!
//! When the agent dies, neighbors keep the node's MAC address in their caches until the next owner
//! announces its own. The gate drops the node's ARP and NDP responses once its lease has expired.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use super::{Announcer, Selection};
use crate::{Operation, ResourceError, Work};
use baton_netlink::{NetlinkError, announce, link::Link};
use baton_types::ids::Epoch;

#[derive(Debug)]
pub struct NeighborAnnouncer {
    resource: String,
    interfaces: BTreeMap<String, PreparedFrames>,
}

/// An open packet socket and one frame per VIP.
#[derive(Debug)]
struct PreparedFrames {
    ifindex: u32,
    vips: Vec<IpAddr>,
    sender: announce::FrameSender,
}

impl NeighborAnnouncer {
    pub fn new(resource: &str) -> Self {
        Self { resource: resource.to_owned(), interfaces: BTreeMap::new() }
    }

    fn result(&self, failures: Vec<NetlinkError>) -> Result<(), ResourceError> {
        if failures.is_empty() {
            return Ok(());
        }
        Err(ResourceError::Network { resource: self.resource.clone(), operation: Operation::Announce, failures })
    }
}

impl Announcer for NeighborAnnouncer {
    fn name(&self) -> &str {
        "gratuitous ARP or unsolicited NA"
    }

    fn prepare(&mut self, interface: &str, link: Option<&Link>, vips: &[IpAddr]) -> Result<(), NetlinkError> {
        let previous = self.interfaces.remove(interface);
        let Some(link) = link else { return Ok(()) };
        // Keep the socket if only the MAC address has changed, because closing one is slow.
        let sender = match (previous.filter(|previous| previous.ifindex == link.index), link.mac) {
            (Some(PreparedFrames { mut sender, .. }), Some(mac)) => {
                sender.set_mac(mac);
                sender
            }
            _ => announce::FrameSender::new(link, vips)?,
        };
        let frames = PreparedFrames { ifindex: link.index, vips: vips.to_vec(), sender };
        self.interfaces.insert(interface.to_owned(), frames);
        Ok(())
    }

    /// The announcement counts as confirmed once the interface has accepted the frames.
    fn announce(&mut self, _epoch: Epoch, selection: Selection<'_>) -> Work<'static, ()> {
        let mut failures = Vec::new();
        for (name, frames) in &self.interfaces {
            let range = match selection {
                Selection::Interface(only) | Selection::Address(only, _) if only != name => continue,
                Selection::All | Selection::Interface(_) => 0..frames.vips.len(),
                Selection::Address(_, ip) => {
                    frames.vips.iter().position(|vip| *vip == ip).map_or(0..0, |at| at..at + 1)
                }
            };
            failures.extend(frames.sender.send_range(range).failures);
        }
        Work::Done(self.result(failures))
    }

    fn repeat(&mut self, is_due: &dyn Fn(IpAddr) -> bool) -> Option<Result<(), ResourceError>> {
        let mut report = announce::SendReport::default();
        self.interfaces.values_mut().for_each(|frames| report.merge(frames.sender.repeat(is_due)));
        (report.sent + report.unsent > 0).then(|| self.result(report.failures))
    }

    /// ARP and NDP have no withdrawal. The next owner's announcement replaces this one.
    fn withdraw(&mut self) -> Work<'static, ()> {
        Work::ok(())
    }

    /// The neighbors' caches cannot be read.
    fn verify(&mut self, _epoch: Epoch) -> Work<'static, bool> {
        Work::ok(true)
    }

    fn verify_interval(&self) -> Option<Duration> {
        None
    }
}
