//! Tests of address batches, links, routes and rules.

use std::net::IpAddr;

use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, Address, AddressSet, Outcome},
    link,
    route::Route,
    rule::Rule,
};
use rustix::io::Errno;

use crate::lab;

fn vips(index: u32) -> Vec<Address> {
    let ips: [IpAddr; 3] =
        ["192.0.2.10".parse().unwrap(), "192.0.2.11".parse().unwrap(), "2001:db8::ff:10".parse().unwrap()];
    ips.iter().map(|ip| Address::vip(*ip, if ip.is_ipv4() { 32 } else { 128 }, "front", index)).collect()
}

fn present(socket: &mut RequestSocket, index: u32) -> Vec<IpAddr> {
    address::list(socket, index).unwrap().iter().map(|p| p.ip).collect()
}

#[test]
fn adding_and_deleting_twice_is_success() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        let index = lab::link().index;
        let mut set = AddressSet::new(vips(index)).unwrap();
        assert_eq!(set.add(&mut socket).unwrap(), Outcome::default());
        assert_eq!(set.add(&mut socket).unwrap(), Outcome { unchanged: 3, failures: vec![] });
        let assigned = present(&mut socket, index);
        assert!(set.addresses().iter().all(|a| assigned.contains(&a.ip)), "{assigned:?}");

        assert_eq!(set.delete(&mut socket).unwrap(), Outcome::default());
        assert_eq!(set.delete(&mut socket).unwrap(), Outcome { unchanged: 3, failures: vec![] });
        let assigned = present(&mut socket, index);
        assert!(!set.addresses().iter().any(|a| assigned.contains(&a.ip)), "{assigned:?}");
    });
}

#[test]
fn a_refused_address_is_named_and_the_others_are_added() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        let index = lab::link().index;
        let mut all = vips(index);
        all[1].index = 4_000;
        all[1].interface = "ghost".into();
        let outcome = AddressSet::new(all).unwrap().add(&mut socket).unwrap();
        let [failure] = &outcome.failures[..] else { panic!("{outcome:?}") };
        assert_eq!(failure.errno(), Some(Errno::NODEV));
        let text = failure.to_string();
        assert!(text.contains("192.0.2.11/32 on ghost") && text.contains("ip link"), "{text}");
        let assigned = present(&mut socket, index);
        assert!(
            assigned.contains(&"192.0.2.10".parse().unwrap()) && assigned.contains(&"2001:db8::ff:10".parse().unwrap())
        );
    });
}

#[test]
fn invalid_addresses_are_rejected_before_sending() {
    for (ip, prefix) in [("192.0.2.10", 33), ("2001:db8::1", 129), ("0.0.0.0", 32), ("ff02::1", 128)] {
        let refused = AddressSet::new(vec![Address::vip(ip.parse().unwrap(), prefix, "front", 1)]);
        assert!(matches!(refused, Err(NetlinkError::Invalid { .. })), "{ip}/{prefix}");
    }
    let mut labelled = Address::vip("192.0.2.10".parse().unwrap(), 32, "front", 1);
    labelled.label = Some("a-label-that-is-too-long".into());
    assert!(AddressSet::new(vec![labelled]).is_err());
}

#[test]
fn ipv6_works_when_the_batch_is_done() {
    lab::run(|_| {
        // The VIP must not wait for duplicate address detection, even if the interface has it
        // enabled.
        lab::write_sysctl("ipv6/conf/front/accept_dad", "1");
        lab::write_sysctl("ipv6/conf/front/dad_transmits", "10");
        let mut socket = RequestSocket::open().unwrap();
        let index = lab::link().index;
        let vip: IpAddr = "2001:db8::ff:10".parse().unwrap();
        let mut set = AddressSet::new(vec![Address::vip(vip, 128, "front", index)]).unwrap();
        assert!(set.add(&mut socket).unwrap().failures.is_empty());
        let assigned = address::list(&mut socket, index).unwrap();
        assert!(assigned.iter().any(|p| p.ip == vip && !p.unusable), "{assigned:?}");
        assert!(lab::ip("-6 route show table local").contains("local 2001:db8::ff:10 "));

        assert!(set.delete(&mut socket).unwrap().failures.is_empty());
        let remaining = lab::ip("-6 route show table local");
        assert!(!remaining.contains("2001:db8::ff:10"), "{remaining}");
    });
}

#[test]
fn address_moves_between_interfaces_without_a_gap() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        let vip: IpAddr = "2001:db8::ff:10".parse().unwrap();
        let on = |device, index| AddressSet::new(vec![Address::vip(vip, 128, device, index)]).unwrap();
        let (mut interface, mut loopback) = (on("front", lab::link().index), on("lo", 1));
        assert!(interface.add(&mut socket).unwrap().failures.is_empty());
        // The kernel adds the address's own route later, from a workqueue. This route covers the
        // gap.
        assert!(loopback.add_ipv6_routes(&mut socket).unwrap().failures.is_empty());
        assert!(interface.delete(&mut socket).unwrap().failures.is_empty());
        let remaining = lab::ip("-6 route show table local");
        assert!(remaining.contains("local 2001:db8::ff:10 dev lo "), "{remaining}");
    });
}

#[test]
fn label_scope_and_preference_reach_the_kernel() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        let mut all = vips(lab::link().index);
        all[0].label = Some("front:vip".into());
        all[0].scope = address::Scope::Link;
        all[2].preferred = false;
        assert_eq!(AddressSet::new(all).unwrap().add(&mut socket).unwrap(), Outcome::default());
        let v4 = lab::ip("-4 address show dev front to 192.0.2.10");
        assert!(v4.contains("front:vip") && v4.contains("scope link"), "{v4}");
        let v6 = lab::ip("-6 address show dev front to 2001:db8::ff:10");
        assert!(v6.contains("deprecated") && v6.contains("nodad") && v6.contains("noprefixroute"), "{v6}");
    });
}

#[test]
fn a_thousand_addresses_in_one_batch() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        let index = lab::link().index;
        let ip = |i: u16| -> IpAddr {
            if i.is_multiple_of(2) {
                [198, 51, (i >> 8) as u8, i as u8].into()
            } else {
                [0x2001, 0xdb8, 0, 0, 0, 0, 0xff, i].into()
            }
        };
        let all: Vec<_> = (0..1_500)
            .map(|i| Address::vip(ip(i), if i.is_multiple_of(2) { 32 } else { 128 }, "front", index))
            .collect();
        let mut set = AddressSet::new(all).unwrap();
        assert_eq!(set.add(&mut socket).unwrap(), Outcome::default());
        let assigned = address::list(&mut socket, index).unwrap();
        assert_eq!(
            assigned.iter().filter(|p| set.addresses().iter().any(|a| a.ip == p.ip) && !p.unusable).count(),
            1_500
        );
        // The kernel refuses every request, so the receive queue must hold 1,500 errors.
        assert_eq!(set.add(&mut socket).unwrap(), Outcome { unchanged: 1_500, failures: vec![] });
        assert_eq!(set.delete(&mut socket).unwrap(), Outcome::default());
        assert_eq!(set.delete(&mut socket).unwrap(), Outcome { unchanged: 1_500, failures: vec![] });
    });
}

#[test]
fn deleting_thousands_of_addresses_of_one_subnet_is_fast() {
    lab::run(|_| {
        // This makes the kernel promote the next address when a subnet's primary address is
        // deleted.
        lab::write_sysctl("ipv4/conf/front/promote_secondaries", "1");
        let mut socket = RequestSocket::open().unwrap();
        let index = lab::link().index;
        let ip = |i: u16| -> IpAddr { [10, 9, (i >> 8) as u8, i as u8].into() };
        let all = (1..=2_000).map(|i| Address::vip(ip(i), 16, "front", index));
        let mut set = AddressSet::new(all.collect()).unwrap();
        assert_eq!(set.add(&mut socket).unwrap(), Outcome::default());
        let begin = std::time::Instant::now();
        assert_eq!(set.delete(&mut socket).unwrap(), Outcome::default());
        // Deleting in forward order takes 15 s.
        assert!(begin.elapsed() < std::time::Duration::from_secs(3), "{:?}", begin.elapsed());
    });
}

#[test]
fn links_are_found_by_name_and_index() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        let interface = lab::link();
        assert!(interface.ready() && interface.mac.is_some() && interface.problem().is_none());
        assert_eq!(link::by_index(&mut socket, interface.index).unwrap().name, "front");
        let missing = link::by_name(&mut socket, "nosuch").unwrap_err();
        assert_eq!(missing.errno(), Some(Errno::NODEV));
        assert!(missing.to_string().contains("interface nosuch"), "{missing}");
        lab::ip("link set front down");
        assert!(lab::link().problem().unwrap().contains("administratively down"));
    });
}

#[test]
fn routes_and_rules_are_added_and_deleted() {
    lab::run(|_| {
        let mut socket = RequestSocket::open().unwrap();
        for (net, prefix, gateway) in [("203.0.113.0", 24, "192.0.2.2"), ("2001:db8:1::", 48, "2001:db8::2")] {
            let mut route = Route::to(net.parse().unwrap(), prefix);
            route.gateway = Some(gateway.parse().unwrap());
            route.table = 1_000;
            for _ in 0..2 {
                route.add(&mut socket).unwrap();
            }
            let family = if route.destination.is_ipv4() { "-4" } else { "-6" };
            assert!(
                lab::ip(&format!("{family} route show table 1000")).contains(&format!("{net}/{prefix} via {gateway}"))
            );
            for _ in 0..2 {
                route.delete(&mut socket).unwrap();
            }
            assert_eq!(lab::ip(&format!("{family} route show table 1000")), "");

            let rule = Rule {
                ipv6: family == "-6",
                priority: 77,
                table: 1_000,
                from: Some((net.parse().unwrap(), prefix)),
                to: None,
                interface: Some("front".into()),
                mark: Some(5),
            };
            for _ in 0..2 {
                rule.add(&mut socket).unwrap();
            }
            let shown = lab::ip(&format!("{family} rule show"));
            assert_eq!(shown.matches("lookup 1000").count(), 1, "{shown}");
            for _ in 0..2 {
                rule.delete(&mut socket).unwrap();
            }
            assert!(!lab::ip(&format!("{family} rule show")).contains("lookup 1000"));
        }
        let mut far = Route::to("203.0.113.0".parse().unwrap(), 24);
        far.gateway = Some("198.51.100.1".parse().unwrap());
        let refused = far.add(&mut socket).unwrap_err();
        assert_eq!(refused.errno(), Some(Errno::NETUNREACH), "{refused}");
    });
}
