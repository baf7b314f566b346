//! Tests of VIPs under external changes to the node's own addresses, the VIPs, routes and rules.

use std::net::IpAddr;

use baton_netlink::{
    route::Route,
    rule::Rule,
    watch::{Event, Watch},
};
use baton_resources::{
    Health, NetworkAware as _, Resource,
    vip::{RoutingSpec, Vip},
};

use crate::{
    lab,
    vip::{V4, V6, context, done, feed_events_until, has, specs},
};

const OWN: &str = "192.0.2.1";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// Returns whether the node's own address is the primary one of its subnet, and the subnet has a
/// route.
fn own_address_is_primary() -> bool {
    let own = lab::ip(&format!("-4 address show dev front to {OWN}"));
    let route = lab::ip("route show 192.0.2.0/24");
    !own.is_empty()
        && !own.contains("secondary")
        && route.contains(&format!("dev front proto kernel scope link src {OWN}"))
}

#[test]
fn node_address_added_after_the_vip_stays_the_source() {
    lab::run(|lab| {
        block_on(async {
            lab::ip("-4 address flush dev front");
            // With a gateway outside the subnet, only the order of the addresses determines the
            // source address.
            let source_route = || lab::ip("route get 198.51.100.1");
            let mut watch = Watch::open().unwrap();
            let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            done(vip.start(&context())).unwrap();
            lab::ip(&format!("address add {OWN}/24 dev front"));
            assert!(own_address_is_primary(), "{}", lab::ip("address show dev front"));
            lab::ip("route add default via 203.0.113.1 dev front onlink");
            feed_events_until(&mut watch, &mut vip, |_| source_route().contains(&format!("src {OWN}"))).await;
            assert!(has("front", V4) && own_address_is_primary());
            lab.resolve(ip(V4), lab::link().mac.unwrap());
        });
    });
}

#[test]
fn vip_left_with_a_subnet_prefix_is_recreated_as_a_host_address() {
    lab::run(|lab| {
        lab::ip("-4 address flush dev front");
        // The agent sets this too. Otherwise, deleting the VIP would also delete the node's own
        // address.
        lab::write_sysctl("ipv4/conf/front/promote_secondaries", "1");
        for address in [V4, OWN] {
            lab::ip(&format!("address add {address}/24 dev front"));
        }
        assert!(!own_address_is_primary(), "the node's address should be secondary");
        let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
        assert!(matches!(done(vip.probe()), Ok(Health::Failed(_))));
        done(vip.start(&context())).unwrap();
        let shown = lab::ip("-4 address show dev front");
        assert!(
            own_address_is_primary() && shown.contains(&format!("{V4}/32")) && !shown.contains(&format!("{V4}/24")),
            "{shown}"
        );
        assert_eq!(done(vip.monitor()), Ok(Health::Running));
        lab.resolve(ip(V4), lab::link().mac.unwrap());
    });
}

#[test]
fn vip_added_externally_with_a_subnet_prefix_is_removed() {
    lab::run(|_| {
        block_on(async {
            let mut watch = Watch::open().unwrap();
            let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            done(vip.start(&context())).unwrap();
            lab::ip(&format!("address add {V4}/24 dev front"));
            feed_events_until(&mut watch, &mut vip, |_| {
                !lab::ip("address show dev front").contains(&format!("{V4}/24"))
            })
            .await;
            assert!(has("front", V4) && own_address_is_primary());
        });
    });
}

#[test]
fn vip_added_externally_on_a_standby_is_removed() {
    lab::run(|_| {
        block_on(async {
            let mut watch = Watch::open().unwrap();
            let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            let add = |prefix| lab::ip(&format!("address add {V4}/{prefix} dev front"));
            // An address that exists before the first probe is kept, because it may still be
            // serving after an agent restart.
            add(24);
            let found = |e: &Event| matches!(e, Event::Address(found) if found.ip == ip(V4));
            feed_events_until(&mut watch, &mut vip, found).await;
            assert!(has("front", V4));
            done(vip.stop(&context())).unwrap();
            for prefix in [24, 32] {
                add(prefix);
                feed_events_until(&mut watch, &mut vip, |_| !has("front", V4)).await;
            }
            add(32);
            done(vip.on_network(&Event::Resynced)).unwrap();
            assert!(!has("front", V4) && has("front", OWN));
        });
    });
}

#[test]
fn removed_routes_and_rules_are_restored_immediately() {
    lab::run(|_| {
        block_on(async {
            let route = Route { gateway: Some(ip("192.0.2.2")), table: 100, ..Route::to(ip("0.0.0.0"), 0) };
            let (from, to, device, mark) = (Some((ip(V4), 32)), None, None, None);
            let rules = vec![Rule { ipv6: false, priority: 1_000, table: 100, from, to, interface: device, mark }];
            let routes = vec![(route, Some("front".into()))];
            let vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            let mut vip = vip.with_routing(RoutingSpec { routes, rules }).unwrap();
            done(vip.start(&context())).unwrap();
            let whole = || {
                let rule = lab::ip("rule show").contains("lookup 100");
                rule && lab::ip("route show table all").contains("default via 192.0.2.2 dev front table 100")
            };
            assert!(whole(), "{}", lab::ip("route show table all"));
            let mut watch = Watch::open().unwrap();
            for gone in ["rule del priority 1000", "route flush table 100"] {
                lab::ip(gone);
                assert!(!whole());
                feed_events_until(&mut watch, &mut vip, |_| whole()).await;
            }
            // Imitate a network manager. The gateway is unreachable until the node's own address is
            // back.
            for all in ["rule del priority 1000", "route flush table 100", "-4 address flush dev front"] {
                lab::ip(all);
            }
            let mut changes = 0;
            lab::ip(&format!("address add {OWN}/24 dev front"));
            let work = async {
                while !(whole() && has("front", V4)) {
                    // Some repairs fail because the gateway is not reachable yet.
                    let work = vip.on_network(&watch.next().await.unwrap());
                    drop(done(work));
                    changes += 1;
                }
            };
            tokio::time::timeout(lab::TIMEOUT, work).await.expect("everything should be restored");
            assert!(changes > 0 && has("front", OWN) && has("front", V6));
        });
    });
}
