//! Checks that the examples in the reference pages and in config/ are valid.

use super::*;
use crate::{
    drbd::config::Drbd,
    filesystem::config::{Busy, Filesystem, Fsck},
    libvirt::config::{Guest, Libvirt},
    lvm::config::{Lvm, Mark},
    ocf::config::{ExplicitTimes, Ocf, OcfRole},
    rbd::config::{Driver, Rbd},
};
use baton_config::Fence;
use baton_types::ids::GroupId;

/// Loads the shipped configuration with a page's first example appended.
fn example(page: &str) -> Config {
    let (_, rest) = page.split_once("```toml\n").unwrap();
    let (example, _) = rest.split_once("```").unwrap();
    let shipped = include_str!("../../../../../config/lb-pair.toml");
    let loaded = check(&format!("{shipped}\n{example}"), None).unwrap();
    assert!(loaded.warnings.is_none(), "{:?}", loaded.config.warnings);
    loaded.config
}

#[test]
fn filesystem_page_example_parses() {
    let config = example(include_str!("../../../../../docs/reference/resources/filesystem.md"));
    let group = &config.shared.groups[&GroupId::new("files")];
    assert_eq!(group.fence, [Fence::Local]);
    let [data, pictures] = [&group.resources[0].kind, &group.resources[1].kind];
    let data = get::<Filesystem>(data);
    let pictures = get::<Filesystem>(pictures);
    assert_eq!((data.device.as_str(), data.mount.as_path()), ("/dev/vg0/data", Path::new("/srv/data")));
    assert_eq!((data.fsck, data.busy, data.create, data.monitor_write), (Fsck::Preen, Busy::Kill, false, true));
    assert_eq!(data.options, ["noatime", "errors=remount-ro"]);
    assert!(!data.is_network() && pictures.is_network() && pictures.fsck == Fsck::Never && pictures.create);
    assert_eq!(group.resources[0].stop_timeout_ns, 120 * SECOND);
}

#[test]
fn ocf_page_example_parses() {
    let config = example(include_str!("../../../../../docs/reference/resources/ocf.md"));
    let group = &config.shared.groups[&GroupId::new("net")];
    let [address, state] = [&group.resources[0].kind, &group.resources[1].kind];
    let address = get::<Ocf>(address);
    let state = get::<Ocf>(state);
    assert_eq!(address.path(), Path::new("/usr/lib/ocf/resource.d/heartbeat/IPaddr2"));
    assert_eq!(address.parameters["cidr_netmask"], "24");
    let expected = ExplicitTimes { interval: true, ..ExplicitTimes::default() };
    assert_eq!((address.given, state.given), (expected, ExplicitTimes::default()));
    assert_eq!((address.role, state.role), (OcfRole::Started, OcfRole::Promoted));
}

#[test]
fn rbd_page_example_parses() {
    let config = example(include_str!("../../../../../docs/reference/resources/rbd.md"));
    let group = &config.shared.groups[&GroupId::new("db")];
    let [image, data] = [&group.resources[0].kind, &group.resources[1].kind];
    let image = get::<Rbd>(image);
    let data = get::<Filesystem>(data);
    assert_eq!((&group.fence[..], image.full_name().as_str()), (&[Fence::Rbd][..], "rbd/db"));
    assert_eq!(image.keyring, Path::new("/etc/ceph/ceph.client.baton.keyring"));
    assert_eq!((image.monitors[2].to_string().as_str(), image.force), ("192.0.2.13:6789", true));
    assert_eq!(image.link(), Path::new(&data.device));
    assert_eq!(image.driver, Driver::Kernel);
    let page = include_str!("../../../../../docs/reference/resources/rbd.md").replacen(
        "image =",
        "driver = \"rbd-nbd\"\nimage =",
        1,
    );
    let config = example(&page);
    let image = get::<Rbd>(&config.shared.groups[&GroupId::new("db")].resources[0].kind);
    assert_eq!(image.driver, Driver::Nbd);
}

#[test]
fn lvm_page_example_parses() {
    let config = example(include_str!("../../../../../docs/reference/resources/lvm.md"));
    let group = &config.shared.groups[&GroupId::new("store")];
    let volumes = get::<Lvm>(&group.resources[1].kind);
    let expected = Lvm {
        vg: "store".to_owned(),
        volumes: vec!["db".to_owned()],
        mark: Mark::SystemId,
        devices: vec!["/dev/rbd/rbd/store".to_owned()],
        sibling_volumes: Vec::new(),
    };
    assert_eq!(*volumes, expected);
}

#[test]
fn postgresql_drbd_example_parses() {
    let text = include_str!("../../../../../config/postgresql-drbd.toml");
    let loaded = check(text, Some("db1")).unwrap();
    assert!(loaded.warnings.is_none(), "{:?}", loaded.config.warnings);
    let group = &loaded.config.shared.groups[&GroupId::new("postgresql")];
    let disk = get::<Drbd>(&group.resources[0].kind);
    let drbd = include_str!("../../../../../config/postgresql-drbd.res");
    assert!(drbd.contains(&format!("resource {} {{", disk.resource)));
}

#[test]
fn libvirt_page_example_parses() {
    let page = include_str!("../../../../../docs/reference/resources/libvirt.md");
    let config = example(page);
    let group = &config.shared.groups[&GroupId::new("web1")];
    let mut expected = Libvirt {
        guest: Guest { uri: "qemu:///system".to_owned(), domain: "web1".to_owned() },
        definition: Some("/etc/baton/guests/web1.xml".into()),
        kill_after_ns: None,
        migrate: None,
    };
    assert_eq!(*get::<Libvirt>(&group.resources[0].kind), expected);
    // The page's second example only adds this line.
    let line = page.lines().find(|line| line.starts_with("migrate = ")).unwrap();
    let along = example(&page.replacen("stop_timeout", &format!("{line}\nstop_timeout"), 1));
    expected.migrate = Some("qemu+ssh://{node}/system".to_owned());
    assert_eq!(*get::<Libvirt>(&along.shared.groups[&GroupId::new("web1")].resources[0].kind), expected);
    assert_eq!((group.resources[0].start_timeout_ns, group.resources[0].stop_timeout_ns), (90 * SECOND, 300 * SECOND));
}

#[test]
fn kvm_hosts_example_parses() {
    let text = include_str!("../../../../../config/kvm-hosts.toml");
    let loaded = check(text, None).unwrap();
    assert!(loaded.warnings.is_none(), "{:?}", loaded.config.warnings);
    let groups = &loaded.config.shared.groups;
    let needs: u64 = groups.values().map(|group| group.constraints.needs.memory).sum();
    let room = loaded.config.me().unwrap().capacity.unwrap().allocatable();
    assert!(groups.len() == 6 && room.memory >= Some(needs), "one host has room for all");
    let [disk, volumes, spec] = [0, 1, 2].map(|at| &groups[&GroupId::new("web1")].resources[at].kind);
    let disk = get::<Drbd>(disk);
    let volumes = get::<Lvm>(volumes);
    let spec = get::<Libvirt>(spec);
    let drbd = include_str!("../../../../../config/kvm-hosts.res");
    assert!(drbd.contains(&format!("resource {} {{", disk.resource)));
    assert!(drbd.contains(&format!("device    {} minor", volumes.devices[0])));
    let definition = include_str!("../../../../../config/kvm-hosts.xml");
    assert!(definition.contains(&format!("<name>{}</name>", spec.guest.domain)));
    assert!(definition.contains(&format!("/dev/{}/system", volumes.vg)));
}

#[test]
fn lxc_ceph_example_parses() {
    let text = include_str!("../../../../../config/lxc-ceph.toml");
    let loaded = check(text, None).unwrap();
    assert!(loaded.warnings.is_none(), "{:?}", loaded.config.warnings);
    assert_eq!(loaded.config.shared.groups.len(), 12);
    for (id, group) in &loaded.config.shared.groups {
        let kinds: Vec<&ResourceKind> = group.resources.iter().map(|resource| &resource.kind).collect();
        let all = kinds;
        let [disk, volume, container, _space] = &all[..] else { panic!("{all:?}") };
        let disk = get::<Rbd>(disk);
        let volume = get::<Filesystem>(volume);
        let container = get::<Lxc>(container);
        let name = format!("ct{id}");
        assert_eq!((disk.image.as_str(), container.place.container.as_str()), (name.as_str(), name.as_str()));
        assert_eq!(disk.link().to_str(), Some(volume.device.as_str()));
        assert_eq!(volume.mount, container.place.path.join(&name));
        assert_eq!((&group.fence[..], group.vips.len()), (&[Fence::Rbd][..], 1));
    }
}

#[test]
fn drbd_page_example_parses() {
    let config = example(include_str!("../../../../../docs/reference/resources/drbd.md"));
    let group = &config.shared.groups[&GroupId::new("db")];
    let [disk, data] = [&group.resources[0].kind, &group.resources[1].kind];
    let disk = get::<Drbd>(disk);
    let data = get::<Filesystem>(data);
    assert_eq!((disk.resource.as_str(), data.device.as_str()), ("r0", "/dev/drbd0"));
    assert_eq!((&group.fence[..], &group.resources[1].requires[..]), (&[Fence::Drbd][..], &["disk".to_owned()][..]));
}
