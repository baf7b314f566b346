//! Imitates what /proc and /sys show on a physical machine.

use std::{fs, path::Path};

use anyhow::Result;

use crate::topology::Lab;

/// What is below the backplane links `bp0` and `bp1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiring {
    TwoCards,
    /// The second link is a VLAN on the first.
    OnePort,
    /// Both links are VLANs on a bond with `miimon=100`.
    Bond,
}

/// Makes the nodes look physical to the programs that they start from now on.
pub fn imitate(lab: &Lab, wiring: Wiring) -> Result<()> {
    let root = lab.dir().path().join("hardware");
    let interfaces = root.join("sys/class/net");
    let directories: &[&str] = match wiring {
        Wiring::TwoCards => &["bp0/device", "bp1/device"],
        Wiring::OnePort => &["bp0/device", "bp1/lower_bp0"],
        Wiring::Bond => &["bp0/lower_bond0", "bp1/lower_bond0", "bond0/bonding"],
    };
    directories.iter().try_for_each(|directory| fs::create_dir_all(interfaces.join(directory)))?;
    if wiring == Wiring::Bond {
        fs::write(interfaces.join("bond0/bonding/miimon"), "100\n")?;
    }
    ["proc", "sys/bus", "sys/hypervisor"].iter().try_for_each(|directory| fs::create_dir_all(root.join(directory)))?;
    fs::write(root.join("proc/cpuinfo"), fs::read_to_string("/proc/cpuinfo")?.replace(" hypervisor", ""))?;
    for path in ["proc/cpuinfo", "sys/class", "sys/bus", "sys/hypervisor"] {
        let target = Path::new("/").join(path);
        if target.exists() {
            lab.nodes.iter().try_for_each(|node| node.ns.mount_privately(&root.join(path), &target))?;
        }
    }
    Ok(())
}
