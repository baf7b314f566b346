//! Tests with more IPv4 addresses than one call handles. They are added and removed in batches, and
//! packets to them are accepted throughout.

use std::net::IpAddr;

use baton_resources::{
    Drainable as _, Health, Resource, Work,
    vip::{INLINE_IPV4_MAX, Vip, VipSpec},
};

use crate::{
    lab,
    vip::{context, done},
};

const COUNT: usize = INLINE_IPV4_MAX + 100;

fn many() -> Vip {
    let address = |n: usize| IpAddr::from([198, 18, (n / 256) as u8, n as u8]);
    Vip::new("web-vip", (0..COUNT).map(|n| VipSpec::host(address(n), "front")).collect()).unwrap()
}

fn count_on(device: &str) -> usize {
    lab::ip(&format!("-4 -o address show dev {device}")).matches(" 198.18.").count()
}

/// Returns the local routes that accept packets before the addresses are assigned.
fn local_routes() -> Vec<String> {
    let routes = lab::ip("route show table local proto static");
    routes.split_whitespace().filter(|word| word.starts_with("198.18.")).map(str::to_owned).collect()
}

/// Completes work that continues in batches. `before` checks the effect of the synchronous part.
fn run_batched(work: Work<'_, ()>, before: impl FnOnce()) {
    let Work::Pending(rest) = work else { panic!("the work should continue in batches") };
    before();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(rest).unwrap();
}

#[test]
fn packets_are_accepted_before_all_addresses_are_added() {
    lab::run(|_| {
        let (mut vip, blocks) = (many(), ["198.18.0.0/24", "198.18.1.0/26", "198.18.1.64/27", "198.18.1.96/30"]);
        run_batched(vip.start(&context()), || {
            assert_eq!((local_routes(), count_on("front")), (blocks.map(str::to_owned).into(), 0))
        });
        assert_eq!((local_routes().len(), count_on("front")), (0, COUNT));
        assert_eq!(done(vip.monitor()), Ok(Health::Running));
        run_batched(vip.stop(&context()), || assert_eq!(count_on("front"), COUNT));
        assert_eq!((local_routes().len(), count_on("front")), (0, 0));

        // An agent that exited in between leaves only the routes, and the next agent removes them.
        drop(vip.start(&context()));
        run_batched(many().stop(&context()), || assert_eq!(local_routes(), blocks));
        assert_eq!((local_routes().len(), count_on("front")), (0, 0));
    });
}

#[test]
fn planned_move_adds_to_loopback_before_removing_from_the_interface() {
    lab::run(|_| {
        let mut vip = many();
        let is_local = || lab::ip("route get 198.18.1.99").starts_with("local");
        run_batched(vip.receive(&context()), || assert!(is_local()));
        run_batched(vip.start(&context()), || assert_eq!((count_on("lo"), local_routes().len()), (0, 4)));
        assert_eq!(count_on("front"), COUNT);
        run_batched(vip.stop(&context()), || ());
        assert_eq!((local_routes().len(), count_on("front")), (0, 0));

        run_batched(vip.start(&context()), || assert!(!local_routes().is_empty()));
        run_batched(vip.drain(&context()), || assert_eq!((local_routes().len(), count_on("front")), (4, COUNT)));
        assert_eq!((is_local(), count_on("front")), (true, 0));

        // The next agent finds the routes of one that crashed during a drain.
        let mut next = many();
        assert!(matches!(done(next.probe()), Ok(Health::Failed(_))));
        run_batched(next.stop(&context()), || ());
        assert_eq!((done(next.probe()), local_routes().len()), (Ok(Health::Stopped), 0));
    });
}

#[test]
fn a_listing_that_groups_share_causes_no_repair_and_delays_one_only_briefly() {
    lab::run(|_| {
        let mut first = many();
        run_batched(first.start(&context()), || ());
        assert_eq!(done(first.monitor()), Ok(Health::Running));
        let mut later = Vip::new("later", vec![VipSpec::host([198, 19, 0, 1].into(), "front")]).unwrap();
        done(later.start(&context())).unwrap();
        assert_eq!((done(later.monitor()), later.repairs()), (Ok(Health::Running), 0));

        std::thread::sleep(std::time::Duration::from_secs(1));
        assert_eq!(done(first.monitor()), Ok(Health::Running));
        lab::ip("address del 198.19.0.1/32 dev front");
        std::thread::sleep(std::time::Duration::from_secs(1));
        assert_eq!((done(later.monitor()), later.repairs()), (Ok(Health::Running), 1));
    });
}
