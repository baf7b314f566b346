//! Tests of link queries and additional MAC addresses.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, process::Command};

use baton_netlink::{
    RequestSocket, fdb,
    link::{self, Mac},
    route,
    watch::{Event, Watch},
};

use crate::lab;

/// `rtnetlink` by itself drops such a message, and the interface would not be gated.
#[test]
fn interface_with_a_non_utf8_alias_is_listed_and_watched() {
    lab::run(|_| {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let mut watch = Watch::open().unwrap();
            let mut ip = Command::new("ip");
            ip.args(["link", "set", "front", "mtu", "1400", "alias"]).arg(OsStr::from_bytes(b"caf\xe9"));
            assert!(ip.status().unwrap().success());
            lab::ip("link set front down");

            let links = link::list(&mut RequestSocket::open().unwrap()).unwrap();
            assert!(links.iter().any(|link| link.name == "front" && link.alias == "caf\u{fffd}"), "{links:?}");
            let down = async {
                while watch.link("front").is_some_and(|link| link.up) {
                    watch.next().await.unwrap();
                }
                tokio::time::timeout(std::time::Duration::from_millis(100), async {
                    while watch.next().await.unwrap() != Event::Resynced {}
                })
                .await
                .expect_err("a notification was lost");
            };
            tokio::time::timeout(lab::TIMEOUT, down).await.unwrap();
        });
    });
}

#[test]
fn link_attributes_are_decoded() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        lab::ip("link add br0 type bridge");
        lab::ip("link property add dev front altname uplink");
        lab::ip("link set front master br0");
        let (bridge, port) =
            (link::by_name(&mut socket, "br0").unwrap(), link::by_name(&mut socket, "uplink").unwrap());
        assert!(
            bridge.kind == link::Kind::Bridge && !bridge.port && port.port && port.kind != link::Kind::Bridge,
            "{bridge:?} {port:?}"
        );
        assert_eq!((port.name.as_str(), port.controller, port.mtu), ("front", Some(bridge.index), 1500));
        assert!(port.has_name("uplink"));
        assert_eq!(link::qdisc(&mut socket, "front").unwrap().as_deref(), Some("noqueue"));
        assert_eq!(link::xdp_program(&mut socket, port.index), Ok(None));
    });
}

#[test]
fn only_a_passthrough_macvlan_gets_frames_for_other_addresses() {
    lab::run(|_| {
        for (mode, kind) in [("bridge", link::Kind::SingleMac), ("passthru", link::Kind::Other)] {
            lab::ip(&format!("link add upper link front type macvlan mode {mode}"));
            let upper = link::by_name(&mut RequestSocket::open().unwrap(), "upper").unwrap();
            assert_eq!((upper.kind, upper.lower), (kind, Some(lab::link().index)));
            lab::ip("link del upper");
        }
    });
}

#[test]
fn next_hop_reports_the_interface_and_gateway() {
    lab::run(|_| {
        let (mut socket, index) = (RequestSocket::open().unwrap(), lab::link().index);
        for (destination, gateway) in [("203.0.113.1", "192.0.2.2"), ("2001:db8:1::1", "2001:db8::2")] {
            let mut lookup = |ip: &str| route::next_hop(&mut socket, ip.parse().unwrap(), None);
            assert_eq!(lookup(destination), None);
            lab::ip(&format!("route add {destination} via {gateway}"));
            assert_eq!(lookup(destination), Some(route::NextHop { index, gateway: gateway.parse().ok() }));
            assert_eq!(lookup(gateway), Some(route::NextHop { index, gateway: None }));
        }
    });
}

#[test]
fn adding_a_local_mac_twice_succeeds() {
    lab::run(|_| {
        let (mut socket, index) = (RequestSocket::open().unwrap(), lab::link().index);
        let mac = Mac([0, 0, 0x5e, 0, 1, 0x33]);
        for _ in 0..2 {
            fdb::add_local_macs(&mut socket, "front", index, &[mac]).unwrap();
        }
        let entries = Command::new("bridge").args(["fdb", "show", "dev", "front"]).output().unwrap().stdout;
        assert!(String::from_utf8_lossy(&entries).contains(&format!("{mac} self permanent")));
    });
}

#[test]
fn the_cache_lists_the_interfaces_again_only_after_a_change() {
    baton_testbed::namespace::Namespace::new().run(|| {
        let mut cache = baton_netlink::link_cache::LinkCache::open().unwrap();
        let mut list = || cache.list(&mut RequestSocket::open().unwrap()).unwrap();
        assert!(std::sync::Arc::ptr_eq(&list(), &list()));
        lab::ip("link add new type bridge");
        assert!(list().iter().any(|link| link.name == "new"));
    });
}
