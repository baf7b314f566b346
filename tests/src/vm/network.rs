//! Networks for guests: bridges in one namespace, with a tap for each guest interface.

use anyhow::Result;

use crate::{lab_dir::LabDir, netns::NetNs, topology::Mac};

pub const VIRTIO: &str = "virtio-net-pci";

/// A network interface of a guest.
#[derive(Clone, Debug)]
pub struct Nic {
    /// The tap on the host. Taking it down disconnects the guest.
    pub tap: String,
    /// The MAC address in the guest.
    pub mac: Mac,
    /// QEMU's name of the device.
    pub model: &'static str,
}

/// Bridges in a dedicated namespace. The namespace can also act as a host on each bridge.
#[derive(Debug)]
pub struct Network {
    /// The namespace that contains the bridges, the taps and QEMU.
    pub ns: NetNs,
    taps: u8,
}

impl Network {
    /// Creates a namespace with these bridges, which are up and have no addresses.
    pub fn new(lab_dir: &LabDir, bridges: &[&str]) -> Result<Self> {
        let ns = NetNs::new(lab_dir.path().join("guests.net"))?;
        for bridge in bridges {
            ns.ip(&format!("link add {bridge} type bridge\nlink set {bridge} up"))?;
        }
        Ok(Self { ns, taps: 0 })
    }

    /// Adds a tap to a bridge, for one interface of one guest.
    pub fn nic(&mut self, bridge: &str) -> Result<Nic> {
        self.taps += 1;
        let tap = format!("tap{}", self.taps);
        self.ns.ip(&format!("tuntap add {tap} mode tap vnet_hdr\nlink set {tap} master {bridge} up"))?;
        Ok(Nic { tap, mac: [0x52, 0x54, 0, 0x77, 0, self.taps], model: VIRTIO })
    }
}
