//! Reads from /proc and /sys whether this machine is virtual, and which physical ports are below an
//! interface.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

#[cfg(test)]
mod tests;

/// The kernel stacks at most this many interfaces.
const DEPTH_MAX: usize = 8;
/// Words by which the firmware of a virtual machine reveals itself. Only x86 has a CPU flag.
const VIRTUAL_FIRMWARE: [&str; 10] =
    ["QEMU", "KVM", "VMware", "Xen", "Virtual", "Parallels", "BHYVE", "Amazon EC2", "Google", "OpenStack"];
const VIRTUAL_PATHS: [&str; 5] = [
    "sys/hypervisor/type",
    "sys/bus/virtio/devices/virtio0",
    "proc/device-tree/hypervisor",
    "proc/device-tree/ibm,partition-name",
    "proc/sysinfo",
];

#[derive(Clone, Debug)]
pub struct Hardware {
    root: PathBuf,
}

impl Default for Hardware {
    fn default() -> Self {
        Self { root: "/".into() }
    }
}

impl Hardware {
    /// A machine that hides its processors counts as virtual.
    pub fn is_virtual(&self) -> bool {
        let Ok(processors) = fs::read_to_string(self.root.join("proc/cpuinfo")) else { return true };
        let firmware = self.root.join("sys/class/dmi/id");
        let names = read(&firmware, "sys_vendor") + &read(&firmware, "product_name");
        processors.split_whitespace().any(|flag| flag == "hypervisor")
            || VIRTUAL_PATHS.iter().any(|path| self.root.join(path).exists())
            || VIRTUAL_FIRMWARE.iter().any(|word| names.contains(word))
    }

    /// Returns one bit for each link whose silence is evidence of a crash. `setting` is `silence_means_crash`.
    pub fn links_that_show_crashes(&self, interfaces: &[String], setting: Option<bool>, is_virtual: bool) -> u8 {
        match setting {
            Some(true) => u8::MAX,
            None if !is_virtual => self.separate_links(interfaces),
            Some(false) | None => 0,
        }
    }

    /// Returns one bit for each of the interfaces that ends in wired ports, none of which it shares with
    /// an earlier one.
    fn separate_links(&self, interfaces: &[String]) -> u8 {
        let mut used = BTreeSet::new();
        let mut separate = 0;
        for (name, bit) in interfaces.iter().zip(0..u8::BITS) {
            let ports: BTreeSet<String> = self.stack(name).iter().filter_map(|layer| port(layer)).collect();
            if !ports.is_empty() && ports.is_disjoint(&used) {
                separate |= 1 << bit;
            }
            used.extend(ports);
        }
        separate
    }

    /// Returns for how long one dead port of a bond can silence all of these interfaces at once.
    pub fn bond_delay(&self, interfaces: &[String]) -> Duration {
        let stacks: Vec<BTreeSet<PathBuf>> = interfaces.iter().map(|name| self.stack(name)).collect();
        // Separate bonds count too, because their active ports often end in the same switch.
        let slowest = |stack: &BTreeSet<PathBuf>| stack.iter().map(|layer| detection_time(layer)).max();
        stacks.iter().filter_map(slowest).min().unwrap_or_default()
    }

    /// Returns the directories of an interface and of all interfaces below it.
    fn stack(&self, name: &str) -> BTreeSet<PathBuf> {
        let all = self.root.join("sys/class/net");
        let mut stack = BTreeSet::new();
        let mut layer = vec![all.join(name)];
        for _ in 0..DEPTH_MAX {
            let entries = layer.iter().filter_map(|directory| fs::read_dir(directory).ok()).flatten().flatten();
            let lower = |entry: fs::DirEntry| Some(all.join(entry.file_name().to_str()?.strip_prefix("lower_")?));
            let below = entries.filter_map(lower).collect();
            stack.extend(std::mem::replace(&mut layer, below));
        }
        stack
    }
}

/// Identifies the wired port of an interface that belongs to a network card.
fn port(interface: &Path) -> Option<String> {
    // A virtual function shares the cable of a port that sysfs does not always name.
    if ["wireless", "phy80211", "device/physfn"].iter().any(|entry| interface.join(entry).exists()) {
        return None;
    }
    let device = fs::canonicalize(interface.join("device")).ok()?;
    // The partitions of one port are separate devices with the same ID.
    let id = read(interface, "phys_port_id");
    Some(if id.is_empty() { format!("{} {}", device.display(), read(interface, "dev_port")) } else { id })
}

/// Returns how long a bond keeps using a dead port. It is zero for any other interface.
fn detection_time(interface: &Path) -> Duration {
    let settings = interface.join("bonding");
    let number = |name| read(&settings, name).parse::<u32>().map(u64::from);
    let by_carrier = number("miimon").unwrap_or(0) + number("downdelay").unwrap_or(0);
    let by_arp = number("arp_interval").unwrap_or(0) * (number("arp_missed_max").unwrap_or(2) + 1);
    Duration::from_millis(by_carrier.max(by_arp))
}

/// Returns an empty text for an attribute that the kernel or the driver does not have.
fn read(directory: &Path, name: &str) -> String {
    fs::read_to_string(directory.join(name)).unwrap_or_default().trim().to_owned()
}
