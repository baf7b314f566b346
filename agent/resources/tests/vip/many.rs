//! More IPv4 addresses than one call takes: they come and go in turns, and packets to them are accepted all the while.

use std::net::IpAddr;

use baton_resources::{
    Health, Resource, Work,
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

fn on(device: &str) -> usize {
    lab::ip(&format!("-4 -o address show dev {device}")).matches(" 198.18.").count()
}

/// The routes by which packets are accepted before their addresses stand.
fn early() -> Vec<String> {
    let routes = lab::ip("route show table local proto static");
    routes.split_whitespace().filter(|word| word.starts_with("198.18.")).map(str::to_owned).collect()
}

/// Runs work that is left to turns; `before` looks at what the call itself has done.
fn in_turns(work: Work<'_, ()>, before: impl FnOnce()) {
    let Work::Pending(rest) = work else { panic!("all done in one call") };
    before();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(rest).unwrap();
}

#[test]
fn packets_are_accepted_at_once_and_the_addresses_follow() {
    lab::run(|_| {
        let (mut vip, blocks) = (many(), ["198.18.0.0/24", "198.18.1.0/26", "198.18.1.64/27", "198.18.1.96/30"]);
        in_turns(vip.start(&context()), || assert_eq!((early(), on("front")), (blocks.map(str::to_owned).into(), 0)));
        assert_eq!((early().len(), on("front")), (0, COUNT));
        assert_eq!(done(vip.monitor()), Ok(Health::Running));
        in_turns(vip.stop(&context()), || assert_eq!(on("front"), COUNT));
        assert_eq!((early().len(), on("front")), (0, 0));

        // An agent that ended in between has left routes alone, and the next one takes them away.
        drop(vip.start(&context()));
        in_turns(many().stop(&context()), || assert_eq!(early(), blocks));
        assert_eq!((early().len(), on("front")), (0, 0));
    });
}

#[test]
fn in_a_planned_move_loopback_has_them_before_a_front_loses_them() {
    lab::run(|_| {
        let mut vip = many();
        in_turns(vip.receive(&context()), || assert_eq!(on("lo"), 0));
        in_turns(vip.start(&context()), || assert_eq!((on("lo"), early().len()), (COUNT, 0)));
        assert_eq!(on("front"), COUNT);
        in_turns(vip.stop(&context()), || ());
        assert_eq!((on("lo"), on("front")), (0, 0));

        in_turns(vip.start(&context()), || assert!(!early().is_empty()));
        in_turns(vip.drain(&context()), || assert_eq!((on("lo"), on("front")), (0, COUNT)));
        assert_eq!((on("lo"), on("front")), (COUNT, 0));
    });
}
