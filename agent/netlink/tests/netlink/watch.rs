//! Tests that the watch reports changes and recovers from an overrun.

use std::net::IpAddr;

use baton_netlink::{
    RequestSocket,
    address::{Address, AddressSet},
    watch::{Event, Watch},
};

use crate::lab;

const VIP: &str = "192.0.2.10";

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

async fn wait_for_event(watch: &mut Watch, what: &str, wanted: impl Fn(&Event) -> bool) -> Event {
    let seen = tokio::time::timeout(lab::TIMEOUT, async {
        loop {
            let event = watch.next().await.unwrap();
            if wanted(&event) {
                return event;
            }
        }
    });
    seen.await.unwrap_or_else(|_| panic!("not seen: {what}"))
}

#[test]
fn links_and_addresses_that_change_are_seen() {
    lab::run(|lab| {
        block_on(async {
            lab::ip(&format!("address add {VIP}/32 dev front"));
            let mut watch = Watch::open().unwrap();
            let interface = watch.link("front").cloned().expect("known at once");
            let vip: IpAddr = VIP.parse().unwrap();
            assert!(interface.ready() && watch.has_address(interface.index, vip));

            lab::ip(&format!("address del {VIP}/32 dev front"));
            let gone =
                wait_for_event(&mut watch, "the address is removed", |e| matches!(e, Event::AddressRemoved(_))).await;
            assert!(matches!(gone, Event::AddressRemoved(p) if p.ip == vip && p.index == interface.index));
            assert!(!watch.has_address(interface.index, vip));

            lab::ip(&format!("address add {VIP}/32 dev front"));
            wait_for_event(&mut watch, "the address is added", |e| matches!(e, Event::Address(p) if p.ip == vip)).await;

            // Taking the peer down drops the carrier, but the interface stays administratively up.
            lab.in_peer(|| lab::ip("link set peer down"));
            wait_for_event(
                &mut watch,
                "the carrier is lost",
                |e| matches!(e, Event::Link { now, before: Some(before) } if before.ready() && now.up && !now.ready()),
            )
            .await;
            lab.in_peer(|| lab::ip("link set peer up"));
            wait_for_event(&mut watch, "the carrier returns", |e| matches!(e, Event::Link { now, .. } if now.ready()))
                .await;

            lab::ip("link del front");
            wait_for_event(
                &mut watch,
                "the interface is removed",
                |e| matches!(e, Event::LinkRemoved(l) if l.index == interface.index),
            )
            .await;
            assert!(watch.link("front").is_none() && !watch.has_address(interface.index, vip));
            lab::ip("link add front type veth peer name other");
            let new = wait_for_event(
                &mut watch,
                "the interface is created",
                |e| matches!(e, Event::Link { now, .. } if now.name == "front"),
            );
            assert!(matches!(new.await, Event::Link { now, before: None } if now.index != interface.index));
        });
    });
}

#[test]
fn removal_of_rules_and_group_routes_is_reported() {
    lab::run(|_| {
        block_on(async {
            let mut watch = Watch::open().unwrap();
            let (route, rule) = ("blackhole 198.51.100.0/24 table 100 proto", "from 192.0.2.10 table 100");
            for (what, seen) in [
                (format!("route {{}} {route} 211"), true),
                (format!("route {{}} {route} static"), false),
                ("-6 route {} blackhole 2001:db8:9::/48 proto 211".to_owned(), true),
                (format!("rule {{}} {rule}"), true),
            ] {
                for verb in ["add", "del"] {
                    lab::ip(&what.replace("{}", verb));
                }
                // The address events arrive after all earlier ones, so they mark the end.
                lab::ip(&format!("address add {VIP}/32 dev front"));
                lab::ip(&format!("address del {VIP}/32 dev front"));
                let mut gone = false;
                loop {
                    match wait_for_event(&mut watch, "the address is removed", |_| true).await {
                        Event::RouteOrRuleRemoved => gone = true,
                        Event::AddressRemoved(_) => break,
                        _ => {}
                    }
                }
                assert_eq!(gone, seen, "{what}");
            }
        });
    });
}

#[test]
fn overrun_triggers_a_resync() {
    lab::run(|_| {
        block_on(async {
            let vip: IpAddr = VIP.parse().unwrap();
            lab::ip(&format!("address add {VIP}/32 dev front"));
            let mut watch = Watch::open().unwrap();
            let interface = lab::link();
            let many = (0..1_000u16)
                .map(|i| Address::vip([198, 51, (i >> 8) as u8, i as u8].into(), 32, "front", interface.index));
            let mut set = AddressSet::new(many.collect()).unwrap();
            let mut requests = RequestSocket::open().unwrap();
            // Generate more events than the receive queue holds, without reading any.
            for _ in 0..30 {
                assert!(set.add(&mut requests).unwrap().failures.is_empty());
                assert!(set.delete(&mut requests).unwrap().failures.is_empty());
            }
            // These changes come after the overrun, so their notifications are lost.
            lab::ip(&format!("address del {VIP}/32 dev front"));
            lab::ip("link set front down");
            wait_for_event(&mut watch, "the address is gone", |e| matches!(e, Event::AddressRemoved(p) if p.ip == vip))
                .await;
            if watch.link("front").is_some_and(|l| l.up) {
                wait_for_event(&mut watch, "the link is down", |e| matches!(e, Event::Link { now, .. } if !now.up))
                    .await;
            }
            wait_for_event(&mut watch, "the resync is reported", |e| *e == Event::Resynced).await;
            assert!(!watch.has_address(interface.index, vip));
        });
    });
}
