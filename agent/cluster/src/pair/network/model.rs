//! A timed model of rule 15. Heartbeats, Raft, ARP and the gateway fail separately.

mod world;

use proptest::prelude::*;

use self::world::{Fault, Fault::*, Omission, SECOND, Site, TICK, World};

const FAULTS: [Fault; 12] = [
    Isolation(0),
    Isolation(1),
    Swap,
    Freeze(0),
    Freeze(1),
    Hang(0),
    Power(0),
    Power(1),
    Gateway,
    Heartbeats,
    Raft,
    Arp,
];
/// The times between faults, in ticks. They lie on both sides of each timeout.
const DELAYS: [u32; 6] = [0, 4, 9, 24, 60, 340];

fn ordinary() -> World {
    World::new(Site::default(), None)
}

fn after(mut world: World, schedule: &[(Fault, u32)]) -> World {
    for (fault, ticks) in schedule {
        world.toggle(*fault);
        world.run(*ticks);
    }
    world
}

/// Returns a schedule that leads to two owners without a named risk.
fn explore(start: &World, depth: usize) -> Option<Vec<(Fault, u32)>> {
    for fault in FAULTS {
        let (mut world, mut elapsed) = (start.clone(), 0);
        world.toggle(fault);
        for delay in DELAYS {
            world.run(delay - std::mem::replace(&mut elapsed, delay));
            if world.is_unexplained {
                return Some(vec![(fault, delay)]);
            }
            if let Some(rest) = (depth > 1).then(|| explore(&world, depth - 1)).flatten() {
                return Some([vec![(fault, delay)], rest].concat());
            }
        }
    }
    None
}

#[test]
fn only_the_named_risks_lead_to_two_owners() {
    assert_eq!(explore(&ordinary(), 3), None);
}

#[test]
fn each_part_of_the_rule_is_needed() {
    use Omission::*;
    for omission in [LeaseLimit, Floor, Beacons, WaitAfterLapse, Responsiveness] {
        let world = World::new(Site::default(), Some(omission));
        assert!((1..=3).any(|depth| explore(&world, depth).is_some()), "{omission:?}");
    }
}

/// Each combination begins while the pair runs, and before both nodes boot with various offsets.
#[test]
fn two_owners_need_a_gateway_and_the_loss_of_both_heartbeats_and_arp() {
    for bits in 0..16 {
        let paths = [Heartbeats, Raft, Arp, Gateway].into_iter().enumerate();
        let faults: Vec<_> = paths.filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, fault)| (fault, 0)).collect();
        let mut running = after(ordinary(), &faults);
        let off = after(running.clone(), &[(Power(0), 0), (Power(1), 500)]);
        let is_split = running.has(Heartbeats) && running.has(Arp) && !running.has(Gateway);
        running.run(1_000);
        assert_eq!(running.two_owners > 0, is_split, "{faults:?}");
        assert_eq!(running.two_owners > SECOND, is_split && running.has(Raft), "{faults:?}");
        for (first, offset) in (0..2).flat_map(|node| (0..450).step_by(13).map(move |ticks| (node, ticks))) {
            let booted = after(off.clone(), &[(Power(first), offset), (Power(1 - first), 1_000)]);
            assert!(booted.two_owners == 0 || is_split, "{faults:?} {first} {offset}");
            assert!(booted.is_served() || booted.has(Gateway), "{faults:?} {first} {offset}");
        }
    }
}

#[test]
fn a_lone_node_that_is_cut_off_serves_beside_its_partner_until_its_extension_ends() {
    let world = after(ordinary(), &[(Isolation(1), 100), (Swap, 1_000)]);
    assert!((2 * SECOND..=3 * SECOND).contains(&world.two_owners) && !world.is_unexplained);
}

/// Each node is the owner in turn, so that the IDs decide nothing.
#[test]
fn after_a_split_the_node_with_the_clients_wins_or_else_the_former_owner() {
    for (owner, has_clients) in [(0, true), (1, true), (0, false), (1, false)] {
        let mut pair = World::new(Site { is_distributed: true, ..Site::default() }, None);
        pair = after(pair, &[(Power(1 - owner), 100), (Power(1 - owner), 500)]);
        pair.has_clients = has_clients;
        for (isolated, length) in [(owner, 100), (1 - owner, 100), (owner, 800), (1 - owner, 800)] {
            let healed = after(pair.clone(), &[(Isolation(isolated), length), (Isolation(isolated), 100)]);
            let winner = if has_clients { 1 - isolated } else { owner };
            assert!(healed.two_owners > 0 && healed.serves(winner) && !healed.serves(1 - winner), "{owner} {isolated}");
        }
    }
}

#[test]
fn a_former_owner_that_has_lost_its_clients_while_alone_gives_way() {
    let pair = World::new(Site { is_distributed: true, ..Site::default() }, None);
    let mut lone = after(pair, &[(Power(1), 100)]);
    lone.has_clients = true;
    let healed = after(lone, &[(Isolation(1), 100), (Swap, 0), (Power(1), 800), (Isolation(0), 100)]);
    assert!(healed.two_owners > 0 && healed.serves(1) && !healed.serves(0));
}

#[test]
fn one_of_two_owners_yields_within_a_second_of_any_contact() {
    for (path, ticks) in [Heartbeats, Raft, Arp].into_iter().flat_map(|path| (600..660).map(move |it| (path, it))) {
        let split = after(ordinary(), &[(Heartbeats, 0), (Raft, 0), (Arp, ticks)]);
        let healed = after(split.clone(), &[(path, 600)]);
        assert!(healed.two_owners < split.two_owners + SECOND && healed.outage == 0, "{path:?} {ticks}");
    }
}

#[test]
fn a_single_fault_costs_only_a_failover_and_only_on_the_owner() {
    for fault in FAULTS.into_iter().filter(|fault| *fault != Swap).chain([Disk(0), Disk(1)]) {
        for length in (1..60).chain([1_000]) {
            let world = after(ordinary(), &[(fault, length), (fault, 600)]);
            let limit = match fault {
                Power(0) if length < 20 => 60,
                Isolation(0) | Freeze(0) | Power(0) => 10,
                Disk(0) => 20,
                Hang(0) => 10,
                _ => 0,
            };
            assert!(world.outage <= limit * TICK, "{fault:?} for {length} ticks: {} of outage", world.outage / TICK);
            assert_eq!(world.two_owners, 0, "{fault:?} for {length} ticks");
        }
    }
}

#[test]
fn a_node_serves_within_a_second_of_reaching_the_gateway_again() {
    for lost in [Power(0), Power(1), Heartbeats] {
        for (lead, length) in [0, 3, 50, 900].into_iter().flat_map(|lead| [5, 50, 360, 1_000].map(|it| (lead, it))) {
            let survivor = usize::from(lost == Power(0));
            for fault in [Gateway, Isolation(survivor), Freeze(survivor), Power(survivor)] {
                let world = after(ordinary(), &[(lost, lead), (fault, length), (fault, 100)]);
                assert!(world.is_served() && !world.is_unexplained, "{lost:?} {lead} {fault:?} {length}");
            }
        }
    }
}

#[test]
fn a_lone_node_outlasts_a_short_outage_of_the_gateway() {
    assert_eq!(after(ordinary(), &[(Power(1), 300), (Gateway, 240), (Gateway, 600)]).outage, 0);
}

#[test]
fn a_flap_of_either_link_does_not_slow_down_the_next_failover() {
    for (node, length, pause) in (0..2).flat_map(|node| (1..30).flat_map(move |it| [(node, it, 60), (node, it, 120)])) {
        let world = after(ordinary(), &[(Isolation(node), length), (Isolation(node), pause)]);
        let owner = usize::from(world.serves(1));
        let outage = after(world.clone(), &[(Power(owner), 200)]).outage - world.outage;
        assert!(outage <= 10 * TICK, "{node} {length} {pause}: {} ticks", outage / TICK);
    }
}

#[test]
fn a_hiccup_of_the_gateway_does_not_slow_down_a_later_failover() {
    let mut world = ordinary();
    for _ in 0..110 {
        world.run(10);
        assert!(after(world.clone(), &[(Gateway, 40), (Gateway, 200), (Power(0), 200)]).outage <= 10 * TICK);
    }
}

#[test]
fn a_lone_node_that_wakes_up_does_not_disturb_its_successor() {
    let world = after(ordinary(), &[(Heartbeats, 0), (Raft, 300), (Freeze(0), 1_000)]);
    assert!(world.serves(1));
    assert_eq!(after(world.clone(), &[(Freeze(0), 600)]).outage, world.outage);
}

#[test]
fn the_waits_fit_the_site() {
    let plain = Site::default();
    for (site, failover) in [
        (Site { gateway_delay: 6 * TICK, ..plain }, 30),
        (Site { gateway_delay: 40 * TICK, ..plain }, 200),
        (Site { gateway_pause: SECOND, ..plain }, 300),
        (Site { has_cache: true, ..plain }, 60),
        (Site { drops_beacons: true, ..plain }, 20),
    ] {
        let mut world = World::new(site, None);
        for _ in 0..120 {
            world.run(11);
            assert_eq!(after(world.clone(), &[(Power(1), 800)]).outage, 0, "{site:?}");
            let outage = after(world.clone(), &[(Power(0), 800)]).outage / TICK;
            assert!(outage <= failover, "{site:?}: {outage} ticks");
            let filtered = after(world.clone(), &[(Heartbeats, 0), (Raft, 800)]);
            assert_eq!((filtered.two_owners, filtered.outage), (0, 0), "{site:?}");
        }
        assert!(after(world, &[(Power(0), 0), (Power(1), 0), (Power(1), 1_500)]).is_served(), "{site:?}");
    }
}

#[test]
fn a_confirmation_overrules_a_stranger_and_a_dead_gateway_until_the_partner_returns() {
    let strange = World::new(Site { has_cache: true, drops_beacons: true, ..Site::default() }, None);
    for world in [strange, after(ordinary(), &[(Gateway, 0)])] {
        let mut world = after(world, &[(Power(0), 1_000)]);
        assert!(!world.is_served());
        world.confirm(1);
        world.run(50);
        let rejoined = after(world.clone(), &[(Power(0), 500)]);
        assert_eq!(rejoined.outage, world.outage);
        assert!(!after(rejoined, &[(Isolation(1), 20)]).serves(1));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 4_000,
        rng_seed: proptest::test_runner::RngSeed::Fixed(64),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn long_schedules_are_safe_and_end_with_a_node_that_serves(
        schedule in prop::collection::vec(
            (prop::sample::select([&FAULTS[..], &[Disk(0), Disk(1)]].concat()), prop_oneof![0..30u32, 0..600u32]),
            1..12,
        )
    ) {
        let mut world = after(ordinary(), &schedule);
        world.run(800);
        prop_assert!(!world.is_unexplained);
        prop_assert!(world.is_served() || !(world.could_serve(0) || world.could_serve(1)));
    }
}
