use super::*;

/// Creates files from `PATH=CONTENT` or `PATH` below a directory of a new root.
fn machine(below: &str, files: &str) -> (tempfile::TempDir, Hardware) {
    let root = tempfile::tempdir().unwrap();
    for file in files.split_whitespace() {
        let (path, content) = file.split_once('=').unwrap_or((file, ""));
        let path = root.path().join(below).join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    let hardware = Hardware { root: root.path().into() };
    (root, hardware)
}

fn links() -> [String; 2] {
    ["a".to_owned(), "b".to_owned()]
}

#[test]
fn any_sign_of_a_hypervisor_makes_a_machine_virtual() {
    for (files, is_virtual) in [
        ("proc/cpuinfo=fpu sys/class/dmi/id/sys_vendor=Dell", false),
        ("proc/cpuinfo=hypervisor", true),
        ("proc/cpuinfo=asimd sys/class/dmi/id/sys_vendor=QEMU", true),
        ("proc/cpuinfo=asimd sys/bus/virtio/devices/virtio0", true),
        ("", true),
    ] {
        assert_eq!(machine("", files).1.is_virtual(), is_virtual, "{files}");
    }
}

#[test]
fn links_are_separate_only_with_wired_ports_of_their_own() {
    for (what, files, separate) in [
        ("two cards", "a/device/id b/device/id", 2),
        ("a bridge on a bond, and a card", "a/lower_bond bond/lower_x x/device/id b/device/id", 2),
        ("a VLAN on the other link", "a/device/id b/lower_a", 1),
        ("two VLANs on one bond", "a/lower_c b/lower_c c/lower_x c/lower_y x/device/id y/device/id", 1),
        ("two partitions of one port", "a/device/id a/phys_port_id=7 b/device/id b/phys_port_id=7", 1),
        ("a virtual function", "a/device/id b/device/physfn", 1),
        ("Wi-Fi", "a/device/id b/device/id b/wireless", 1),
        ("a tunnel", "a/device/id b/mtu", 1),
        ("a container's two veths", "a/mtu b/mtu", 0),
    ] {
        assert_eq!(machine("sys/class/net", files).1.separate_links(&links()).count_ones(), separate, "{what}");
    }
}

#[test]
fn a_bond_delays_the_heartbeats_unless_another_link_avoids_bonds() {
    for (files, ms) in [
        ("a/bonding/miimon=100 b/lower_a", 100),
        ("a/bonding/miimon=100 a/bonding/downdelay=200 b/lower_a", 300),
        ("a/bonding/arp_interval=50 b/bonding/miimon=200", 150),
        ("a/bonding/miimon=100 b/device/id", 0),
    ] {
        assert_eq!(machine("sys/class/net", files).1.bond_delay(&links()), Duration::from_millis(ms), "{files}");
    }
}
