//! Tests of the `vip` resource, which manages a group's addresses as one unit.

use std::net::IpAddr;

use baton_netlink::{
    RequestSocket, address,
    link::{self, Mac},
    route::{Kind, Route},
    rule::Rule,
    watch::{Event, Watch},
};
use baton_resources::{
    Announced as _, Capabilities as _, Context, Drainable as _, Health, NetworkAware as _, Operation, Resource,
    ResourceError, Work,
    vip::{INLINE_IPV6_MAX, RoutingSpec, Vip, VipSpec},
};
use baton_types::ids::GroupId;

use crate::lab;

pub const V4: &str = "192.0.2.10";
pub const V6: &str = "2001:db8::ff:10";

pub fn specs(devices: [&str; 2]) -> Vec<VipSpec> {
    [V4, V6].iter().zip(devices).map(|(ip, device)| VipSpec::host(ip.parse().unwrap(), device)).collect()
}

pub fn context() -> Context {
    Context::new(GroupId::new("web"), 7)
}

/// Returns the result of work that must have completed synchronously, as the failover path
/// requires.
pub fn done<T>(work: Work<'_, T>) -> Result<T, ResourceError> {
    match work {
        Work::Done(result) => result,
        Work::Pending(_) => panic!("VIP work should complete synchronously"),
    }
}

pub fn has(device: &str, ip: &str) -> bool {
    let mut socket = RequestSocket::open().unwrap();
    let index = baton_netlink::link::by_name(&mut socket, device).unwrap().index;
    let ip: IpAddr = ip.parse().unwrap();
    address::list(&mut socket, index).unwrap().iter().any(|p| p.ip == ip && !p.unusable)
}

#[test]
fn starts_and_stops_as_a_unit_over_several_interfaces() {
    lab::run(|lab| {
        lab::ip("link add second type veth peer name third");
        lab::ip("link set second up");
        lab::ip("link set third up");
        let mut vip = Vip::new("web-vip", specs(["front", "second"])).unwrap();
        assert_eq!(done(vip.probe()), Ok(Health::Stopped));
        assert!(vip.missing_interfaces().is_empty());
        for _ in 0..2 {
            done(vip.start(&context())).unwrap();
            assert!(has("front", V4) && has("second", V6));
            assert_eq!(done(vip.monitor()), Ok(Health::Running));
        }
        assert!(vip.milestones().added > 0 && vip.milestones().announced > 0);
        lab.resolve(V4.parse().unwrap(), lab::link().mac.unwrap());
        for _ in 0..2 {
            done(vip.stop(&context())).unwrap();
            assert!(!has("front", V4) && !has("second", V6));
            assert_eq!(done(vip.monitor()), Ok(Health::Stopped));
        }
    });
}

#[test]
fn probe_reports_a_partially_assigned_group() {
    lab::run(|_| {
        let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
        lab::ip(&format!("address add {V4}/32 dev front"));
        let Ok(Health::Failed(text)) = done(vip.probe()) else { panic!("the probe should fail") };
        assert!(text.contains("1 of 2") && text.contains(V6), "{text}");
        assert!(!has("front", V6), "a probe changes nothing");
    });
}

#[test]
fn a_start_that_fails_names_the_address_and_a_later_one_works() {
    lab::run(|_| {
        let mut vip = Vip::new("web-vip", specs(["front", "later"])).unwrap();
        assert_eq!(vip.missing_interfaces(), ["later"]);
        let error = done(vip.start(&context())).unwrap_err();
        assert!(matches!(error, ResourceError::Network { operation: Operation::Start, .. }));
        assert!(
            error.to_string().contains("start of web-vip") && error.to_string().contains("interface later"),
            "{error}"
        );
        assert!(has("front", V4), "the other interface should still get its address");
        lab::ip("link add later type veth peer name other");
        lab::ip("link set later up");
        done(vip.start(&context())).unwrap();
        assert!(has("later", V6));
        // The interface is re-created with another index, and no event is delivered.
        lab::ip("link del later");
        lab::ip("link add later type veth peer name other");
        lab::ip("link set later up");
        done(vip.start(&context())).unwrap();
        assert!(has("later", V6));
        lab::ip("link del later");
        done(vip.stop(&context())).unwrap();
    });
}

#[test]
fn interface_without_the_gate_gets_no_address() {
    lab::run(|_| {
        lab::ip("link add gated type veth peer name other");
        lab::ip("link set gated up");
        let find = |device| link::by_name(&mut RequestSocket::open().unwrap(), device).unwrap();
        let mut vip = Vip::new("web-vip", specs(["front", "gated"])).unwrap();
        vip.restrict_to_gated(&[find("front").index, find("gated").index].into()).unwrap();
        done(vip.start(&context())).unwrap();
        assert!(has("gated", V6));
        // The interface is re-created with the same name, but without the gate's programs.
        lab::ip("link del gated");
        lab::ip("link add gated type veth peer name other");
        lab::ip("link set gated up");
        let error = done(vip.on_network(&Event::Link { now: find("gated"), before: None })).unwrap_err();
        assert!(error.to_string().contains("has no gate attached"), "{error}");
        done(vip.monitor()).unwrap_err();
        done(vip.start(&context())).unwrap_err();
        assert!(has("front", V4) && !has("gated", V6));
        done(vip.stop(&context())).unwrap();
        assert!(!has("front", V4));
    });
}

#[test]
fn lost_addresses_are_restored_by_events_and_by_the_monitor() {
    lab::run(|_| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut watch = Watch::open().unwrap();
            let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            done(vip.start(&context())).unwrap();

            for ip in [V4, V6] {
                lab::ip(&format!("address del {ip}{} dev front", if ip == V4 { "/32" } else { "/128" }));
                feed_events_until(&mut watch, &mut vip, |_| has("front", ip)).await;
            }
            assert_eq!(vip.repairs(), 2);

            // An interface that goes down loses its IPv6 address, which is restored when the link
            // comes up.
            lab::ip("link set front down");
            lab::ip("link set front up");
            feed_events_until(&mut watch, &mut vip, |e| {
                matches!(e, Event::Link { now, .. } if now.ready()) && has("front", V6)
            })
            .await;

            // Re-create the interface with the same name.
            lab::ip("link del front");
            lab::ip("link add front type veth peer name other");
            lab::ip("link set other up");
            lab::ip("link set front up");
            feed_events_until(&mut watch, &mut vip, |e| {
                matches!(e, Event::Link { now, .. } if now.name == "front" && now.ready())
                    && has("front", V4)
                    && has("front", V6)
            })
            .await;

            // An overflow of the watch loses the event for this removal.
            lab::ip(&format!("address del {V4}/32 dev front"));
            done(vip.on_network(&Event::Resynced)).unwrap();
            assert!(has("front", V4));

            // Without events, the monitor detects the removal.
            lab::ip(&format!("address del {V4}/32 dev front"));
            assert_eq!(done(vip.monitor()), Ok(Health::Running));
            assert!(has("front", V4));

            // A stopped resource restores nothing.
            done(vip.stop(&context())).unwrap();
            lab::ip(&format!("address add {V4}/32 dev front"));
            lab::ip(&format!("address del {V4}/32 dev front"));
            lab::ip("link set front down");
            feed_events_until(
                &mut watch,
                &mut vip,
                |e| matches!(e, Event::Link { now, .. } if now.name == "front" && !now.up),
            )
            .await;
            assert!(!has("front", V4));
        });
    });
}

/// Feeds events to the resource until a condition holds.
pub async fn feed_events_until(watch: &mut Watch, vip: &mut Vip, condition: impl Fn(&Event) -> bool) {
    let work = async {
        loop {
            let event = watch.next().await.unwrap();
            done(vip.on_network(&event)).unwrap();
            if condition(&event) {
                return;
            }
        }
    };
    tokio::time::timeout(lab::TIMEOUT, work).await.expect("timed out waiting for the condition");
}

fn many() -> Vec<VipSpec> {
    let v6 = |i: u16| -> IpAddr { [0x2001, 0xdb8, 0, 0, 0, 0, 0xff, i].into() };
    let v4: IpAddr = V4.parse().unwrap();
    let count = u16::try_from(INLINE_IPV6_MAX).unwrap() + 40;
    (0..count).map(v6).chain([v4]).map(|ip| VipSpec::host(ip, "front")).collect()
}

fn present() -> usize {
    let index = lab::link().index;
    let assigned = address::list(&mut RequestSocket::open().unwrap(), index).unwrap();
    assigned.iter().filter(|p| !p.unusable && many().iter().any(|spec| spec.ip == p.ip)).count()
}

#[test]
fn many_ipv6_addresses_are_routed_first_and_added_in_batches() {
    lab::run(|_| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let all = many().len();
        let mut vip = Vip::new("web-vip", many()).unwrap();
        let context = context();
        {
            let Work::Pending(rest) = vip.start(&context) else { panic!("the work should continue in batches") };
            let routes = lab::ip("-6 route show table local");
            assert!(many().iter().filter(|s| s.ip.is_ipv6()).all(|s| routes.contains(&format!("local {} ", s.ip))));
            assert!(has("front", V4));
            assert!(present() < all);
            runtime.block_on(rest).unwrap();
        }
        assert_eq!(present(), all);
        assert_eq!(done(vip.monitor()), Ok(Health::Running));

        // The next stop completes one that was cancelled by its timeout.
        assert!(matches!(vip.stop(&context), Work::Pending(_)), "the stop should continue in batches");
        assert!(present() > 0);
        runtime.block_on(vip.stop(&context).within(lab::TIMEOUT, "web-vip", Operation::Stop)).unwrap();
        assert_eq!(present(), 0);
        assert!(!lab::ip("-6 route show table local").contains("2001:db8::ff:"));

        // The monitor also restores missing addresses in batches.
        runtime.block_on(vip.start(&context).within(lab::TIMEOUT, "web-vip", Operation::Start)).unwrap();
        lab::ip("-6 address flush dev front scope global");
        let health = runtime.block_on(vip.monitor().within(lab::TIMEOUT, "web-vip", Operation::Monitor));
        assert_eq!(health, Ok(Health::Running));
        assert_eq!(present(), all);
    });
}

#[test]
fn a_stop_removes_the_address_whatever_its_prefix() {
    lab::run(|_| {
        let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
        done(vip.start(&context())).unwrap();
        lab::ip(&format!("address add {V4}/24 dev front"));
        done(vip.stop(&context())).unwrap();
        assert!(!has("front", V4) && !has("front", V6));
        assert!(has("front", "192.0.2.1"), "the node's own address stays");
    });
}

#[test]
fn changed_mac_address_is_announced() {
    lab::run(|lab| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut watch = Watch::open().unwrap();
            let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            done(vip.start(&context())).unwrap();
            let vips = [V4, V6].map(|ip| ip.parse().unwrap());
            for ip in vips {
                lab.resolve(ip, lab::link().mac.unwrap());
            }
            let new = Mac([2, 0, 0, 0, 0xba, 0x11]);
            lab::ip(&format!("link set front address {new}"));
            feed_events_until(&mut watch, &mut vip, |e| matches!(e, Event::Link { now, .. } if now.mac == Some(new)))
                .await;
            for ip in vips {
                lab::wait_until("the neighbour follows", || lab.neighbour(ip).contains(&new.to_string()));
            }
        });
    });
}

#[test]
fn timed_out_work_names_the_operation() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let endless: Work<'_, ()> = Work::pending(std::future::pending());
    let limit = std::time::Duration::from_millis(1);
    let error = runtime.block_on(endless.within(limit, "web-vip", Operation::Start)).unwrap_err();
    assert_eq!(error, ResourceError::TimedOut { resource: "web-vip".into(), operation: Operation::Start, limit });
    assert!(error.to_string().contains("start of web-vip timed out after 1ms"), "{error}");
}

#[test]
fn a_vip_has_no_roles() {
    lab::run(|_| {
        let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
        assert!(vip.promotable().is_none());
    });
}

#[test]
fn addresses_are_on_loopback_during_a_planned_move() {
    lab::run(|_| {
        lab::ip("link set lo up");
        let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
        let on = |device: &str| [V4, V6].map(|ip| has(device, ip));
        // The target announces nothing before the start.
        for _ in 0..2 {
            done(vip.receive(&context())).unwrap();
            assert_eq!((on("lo"), on("front")), ([true; 2], [false; 2]));
        }
        assert!(matches!(done(vip.probe()), Ok(Health::Failed(_))), "an agent that starts finds and removes them");
        done(vip.start(&context())).unwrap();
        assert_eq!(on("front"), [true; 2]);
        // The old owner drains.
        done(vip.drain(&context())).unwrap();
        assert_eq!((on("lo"), on("front")), ([true; 2], [false; 2]));
        // During a drain, the addresses are not restored to the client-facing interface.
        assert!(!vip.started());
        done(vip.stop(&context())).unwrap();
        assert_eq!((on("lo"), on("front")), ([false; 2], [false; 2]));
        assert_eq!(done(vip.probe()), Ok(Health::Stopped));
    });
}

#[test]
fn routes_and_rules_go_with_the_addresses() {
    lab::run(|_| {
        let tables = || [lab::ip("route show table 100"), lab::ip("-6 route show table 100"), lab::ip("rule show")];
        let ip = |text: &str| -> IpAddr { text.parse().unwrap() };
        let front = || Some(std::sync::Arc::from("front"));
        let mut routes = Vec::new();
        for (to, prefix, via, source) in [("0.0.0.0", 0, "192.0.2.2", V4), ("::", 0, "2001:db8::2", V6)] {
            let (gateway, source) = (Some(ip(via)), Some(ip(source)));
            routes.push((Route { gateway, source, table: 100, ..Route::to(ip(to), prefix) }, front()));
        }
        let kind = Kind::Blackhole;
        routes.push((Route { kind, table: 100, ..Route::to(ip("198.51.100.0"), 24) }, None));
        let (from, device, mark) = (Some((ip(V4), 32)), None, None);
        let rules = vec![Rule { ipv6: false, priority: 1_000, table: 100, from, to: None, interface: device, mark }];
        // A table can be shown only after it has had a route.
        for (family, net) in [("-4", "198.18.0.0/15"), ("-6", "2001:db8:9::/48")] {
            lab::ip(&format!("{family} route add blackhole {net} table 100"));
            lab::ip(&format!("{family} route del blackhole {net} table 100"));
        }
        let before = tables_of(&tables());
        let prepared = || Vip::new("web-vip", specs(["front", "front"])).unwrap();
        let mut vip = prepared().with_routing(RoutingSpec { routes: routes.clone(), rules }).unwrap();
        let all =
            [&format!("default via 192.0.2.2 dev front proto 211 src {V4}"), "blackhole 198.51.100.0/24", "lookup 100"];
        let v6 = format!("default via 2001:db8::2 dev front proto 211 src {V6}");
        let is_complete = || all.iter().chain([&v6.as_str()]).all(|line| tables_of(&tables()).contains(line));
        for _ in 0..2 {
            done(vip.start(&context())).unwrap();
            assert!(is_complete(), "{}", tables_of(&tables()));
        }
        // Remove them externally. In the main table, the kernel also removes a route when its
        // source address goes away.
        lab::ip("rule del priority 1000");
        lab::ip("route del default table 100");
        assert_eq!(done(vip.monitor()), Ok(Health::Running));
        assert!(is_complete() && vip.repairs() == 1, "{}", tables_of(&tables()));
        lab::ip(&format!("address del {V4}/32 dev front"));
        lab::ip("route flush table 100");
        assert!(!is_complete());
        let gone = address::AssignedAddress {
            index: lab::link().index,
            ip: ip(V4),
            prefix: 32,
            unusable: false,
            deprecated: true,
        };
        done(vip.on_network(&Event::AddressRemoved(gone))).unwrap();
        assert!(is_complete(), "{}", tables_of(&tables()));
        // During a drain, this node still replies, but no longer uses the VIPs as source addresses.
        done(vip.drain(&context())).unwrap();
        let drains = tables_of(&tables());
        assert!(drains.contains("default via 192.0.2.2") && !drains.contains("src"), "{drains}");
        done(vip.receive(&context())).unwrap();
        done(vip.start(&context())).unwrap();
        assert!(is_complete(), "{}", tables_of(&tables()));
        done(vip.stop(&context())).unwrap();
        assert_eq!(tables_of(&tables()), before);
        // A route that someone else has added is neither replaced nor removed.
        lab::ip("route add default via 192.0.2.2 table 100");
        let own = lab::ip("route show table 100");
        done(vip.start(&context())).unwrap();
        let both = lab::ip("route show table 100");
        assert!(is_complete() && both.contains(&own) && !both.starts_with(&own), "{both}");
        done(vip.stop(&context())).unwrap();
        assert_eq!(lab::ip("route show table 100"), own);
    });
}

fn tables_of(shown: &[String]) -> String {
    shown.concat()
}

#[test]
fn address_that_failed_dad_is_recreated() {
    lab::run(|lab| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            lab::write_sysctl("ipv6/conf/front/accept_dad", "1");
            // Another host has the address, so duplicate address detection fails here.
            lab.in_peer(|| lab::ip(&format!("address add {V6}/128 dev peer nodad")));
            let add_duplicate = || {
                lab::ip(&format!("address add {V6}/64 dev front"));
                lab::wait_until("the duplicate to be found", || {
                    lab::ip("-6 address show dev front").contains("dadfailed")
                });
            };
            add_duplicate();
            let mut watch = Watch::open().unwrap();
            let mut vip = Vip::new("web-vip", specs(["front", "front"])).unwrap();
            done(vip.start(&context())).unwrap();
            assert!(has("front", V6), "{}", lab::ip("-6 address show dev front"));

            // The address is replaced externally before any event is processed.
            lab::ip(&format!("address del {V6}/128 dev front"));
            add_duplicate();
            feed_events_until(&mut watch, &mut vip, |_| has("front", V6)).await;

            lab::ip(&format!("address del {V6}/128 dev front"));
            add_duplicate();
            assert_eq!(done(vip.monitor()), Ok(Health::Running));
        });
    });
}
