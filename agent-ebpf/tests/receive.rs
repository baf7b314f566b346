//! Tests the shared receive logic on the host, against simple reference models and for the race
//! between the floor and R.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering, fence},
    thread,
    time::{Duration, Instant},
};

use baton_ebpf::{
    layout::{Control, Counters, FLOOR_INFINITE, PEERS, Peer, electorate},
    lease::majority_stamp,
    receive::{Verdict, receive},
    wire::{self, Heartbeat, KIND_ACK, KIND_HEARTBEAT, VOTERS_MAX, Words},
    word::Word,
};
use proptest::prelude::*;

const KEY: [u64; 2] = [1, 2];
const CLUSTER: u32 = 7;
const LEASE: u64 = 1_000;
/// The MAC address that the heartbeats come from.
const SOURCE: u64 = 0x0605_0403_0202;

/// The maps of voter 1.
struct Machine {
    control: Box<Control>,
    peers: Vec<Peer>,
    counters: Box<Counters>,
}

fn zeroed<T>() -> T {
    // SAFETY: this is used only with `repr(C)` structures of atomics, for which zero is valid.
    unsafe { std::mem::zeroed() }
}

impl Machine {
    fn new(voters: u64) -> Self {
        let machine = Self {
            control: Box::new(zeroed()),
            peers: (0..PEERS).map(|_| zeroed()).collect(),
            counters: Box::new(zeroed()),
        };
        let control = &machine.control;
        control.cluster.store(u64::from(CLUSTER));
        control.me.store(1);
        control.others.store((2..=voters).fold(0, |mask, voter| mask | 1 << voter));
        control.electorate.store(electorate(control.others.load() as u16, (voters / 2 + 1) as u8));
        control.lease_ns.store(LEASE);
        control.key[0].store(KEY[0]);
        control.key[1].store(KEY[1]);
        control.incarnation.store(5);
        control.started.store(1);
        machine
    }

    fn receive(&self, words: &mut Words, now: u64) -> Verdict {
        receive(&self.control, &self.counters, 0, SOURCE, |node| self.peers.get(node), words, now)
    }
}

fn signed(heartbeat: &Heartbeat) -> Words {
    let mut words = heartbeat.words();
    words[8] = wire::tag(KEY, &words);
    words
}

fn heartbeat(sequence: u64, gate_index: u64) -> Heartbeat {
    Heartbeat {
        cluster: CLUSTER,
        kind: KIND_HEARTBEAT,
        node: 2,
        to: 1,
        sequence,
        stamp: sequence,
        gate_index,
        ..Heartbeat::default()
    }
}

/// Computes S from its definition, by trying every timestamp.
fn reference_stamp(stamps: &[u64; VOTERS_MAX], needed: u64) -> u64 {
    let reached = |s: u64| stamps.iter().filter(|stamp| **stamp >= s).count() as u64 >= needed;
    stamps.iter().copied().filter(|s| reached(*s)).max().unwrap_or(0)
}

proptest! {
    #[test]
    fn the_majority_stamp_is_the_newest_that_enough_have_reached(
        stamps in prop::array::uniform8(0u64..6),
        needed in 1u64..=8,
    ) {
        prop_assert_eq!(majority_stamp(&stamps, needed), reference_stamp(&stamps, needed));
    }

    #[test]
    fn the_majority_stamp_is_correct_near_the_clock_limit(
        stamps in prop::array::uniform8((1u64 << 63) - 4..(1u64 << 63)),
        needed in 1u64..=8,
    ) {
        prop_assert_eq!(majority_stamp(&stamps, needed), reference_stamp(&stamps, needed));
    }

    #[test]
    fn random_bytes_cause_no_panic_and_no_acknowledgment(bytes in prop::collection::vec(any::<u8>(), 72)) {
        let machine = Machine::new(3);
        let mut words = wire::from_bytes(&bytes).expect("72 bytes");
        prop_assert_ne!(machine.receive(&mut words, 9), Verdict::Acknowledge);
        words[0] = u64::from(wire::MAGIC) | u64::from(CLUSTER) << 32;
        prop_assert_ne!(machine.receive(&mut words, 9), Verdict::Acknowledge);
        // Correctly signed random data is processed, and must not cause a panic either.
        words[8] = wire::tag(KEY, &words);
        machine.receive(&mut words, 9);
    }

    /// A heartbeat is accepted if and only if its sequence number is higher than all that were
    /// accepted on its link.
    #[test]
    fn each_sequence_number_is_accepted_once_and_only_in_order(sequences in prop::collection::vec(1u64..40, 1..60)) {
        let machine = Machine::new(3);
        let (mut newest, mut taken) = (0, 0);
        for (now, sequence) in sequences.iter().enumerate() {
            let mut words = signed(&heartbeat(wire::sequence_number(1, *sequence), 3));
            let expected = *sequence > newest;
            newest = newest.max(*sequence);
            taken += u64::from(expected);
            let answered = machine.receive(&mut words, now as u64 + 1) == Verdict::Acknowledge;
            prop_assert_eq!(answered, expected);
        }
        let row = &machine.peers[2].links[0];
        prop_assert_eq!(row.received.load(), taken);
        prop_assert_eq!(row.received.load() + row.reordered.load() + row.replayed.load(), sequences.len() as u64);
        // Every sequence number up to the newest either arrived in order or was counted as lost.
        prop_assert!(row.received.load() + row.lost.load() <= newest);
    }

    /// Compares the lease with a model that keeps every acknowledgment.
    #[test]
    fn the_lease_matches_the_reference_model(
        voters in 2u64..=8,
        acks in prop::collection::vec((2u64..=8, 1u64..50, 4u64..=6), 1..60),
    ) {
        let machine = Machine::new(voters);
        let mut model = [0u64; VOTERS_MAX];
        let mut end = 0;
        for (sequence, (node, stamp, incarnation)) in acks.iter().enumerate() {
            let now = 30;
            let sequence = wire::sequence_number(*incarnation, sequence as u64);
            let ack = Heartbeat { kind: KIND_ACK, node: *node as u8, stamp: *stamp, ..heartbeat(sequence, 0) };
            machine.receive(&mut signed(&ack), now);
            if *node <= voters && *incarnation == 5 && *stamp <= now {
                let newest = &mut model[*node as usize - 1];
                *newest = (*newest).max(*stamp);
            }
            let reached = reference_stamp(&model, voters / 2);
            if reached > 0 {
                end = end.max(reached + LEASE);
            }
            prop_assert_eq!(machine.control.lease_end.load(), end);
        }
    }
}

#[test]
fn acknowledgments_from_before_this_incarnation_grant_no_lease() {
    let machine = Machine::new(3);
    machine.control.started.store(100);
    machine.control.acked[2].store(99);
    let mut words =
        signed(&Heartbeat { kind: KIND_ACK, node: 3, stamp: 99, ..heartbeat(wire::sequence_number(5, 1), 0) });
    machine.receive(&mut words, 200);
    assert_eq!(machine.control.lease_end.load(), 0);
    let mut words =
        signed(&Heartbeat { kind: KIND_ACK, node: 3, stamp: 100, ..heartbeat(wire::sequence_number(5, 2), 0) });
    machine.receive(&mut words, 200);
    assert_eq!(machine.control.lease_end.load(), 100 + LEASE);
}

#[test]
fn the_last_acknowledgment_time_never_decreases() {
    let machine = Machine::new(3);
    // A CPU that read the clock at 10 writes after another wrote 20. It may acknowledge, but R
    // stays at 20.
    assert_eq!(machine.receive(&mut signed(&heartbeat(wire::sequence_number(1, 1), 0)), 20), Verdict::Acknowledge);
    assert_eq!(machine.receive(&mut signed(&heartbeat(wire::sequence_number(1, 2), 0)), 10), Verdict::Acknowledge);
    assert_eq!(machine.peers[2].acknowledged.load(), 20);
}

#[test]
fn an_accepted_heartbeat_records_the_source_mac() {
    let machine = Machine::new(3);
    let mut words = signed(&heartbeat(wire::sequence_number(1, 1), 0));
    machine.receive(&mut words, 10);
    assert_eq!(machine.peers[2].links[0].mac.load(), SOURCE);
    // A replay from another address is not accepted.
    let peers = &machine.peers;
    let mut words = signed(&heartbeat(wire::sequence_number(1, 1), 0));
    receive(&machine.control, &machine.counters, 0, 99, |node| peers.get(node), &mut words, 11);
    assert_eq!(peers[2].links[0].mac.load(), SOURCE);
    // A receiver in user space sees no MAC address, and keeps the known one.
    let mut words = signed(&heartbeat(wire::sequence_number(1, 2), 0));
    receive(&machine.control, &machine.counters, 0, 0, |node| peers.get(node), &mut words, 12);
    assert_eq!(peers[2].links[0].mac.load(), SOURCE);
}

/// Rule 3: an agent that sets the floor, executes a fence and reads R has seen every acknowledgment
/// that was or will be sent.
///
/// Finding a race takes many attempts. Each takes a few hundred nanoseconds if two CPUs are free,
/// so the attempts are limited by both number and time.
#[test]
fn an_acknowledgment_is_either_visible_in_r_or_not_sent() {
    const ROUNDS: u64 = 400_000;
    const LIMIT: Duration = Duration::from_secs(5);
    let begun = Instant::now();
    let clock = || begun.elapsed().as_nanos() as u64 + 1;
    let machine = Machine::new(3);
    let (stop, last_answered) = (AtomicBool::new(false), AtomicU64::new(0));
    let floor = &machine.peers[2].floor;
    let grows = |counter: &Word, by: u64| {
        let from = counter.load();
        let mut spins = 0u32;
        while counter.load() < from + by {
            spins += 1;
            if spins.is_multiple_of(1_000) {
                thread::yield_now();
            }
            std::hint::spin_loop();
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            for sequence in 1.. {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let mut words = signed(&heartbeat(wire::sequence_number(1, sequence), 3));
                let now = clock();
                if machine.receive(&mut words, now) == Verdict::Acknowledge {
                    last_answered.store(now, Ordering::SeqCst);
                }
            }
        });
        let mut violation = None;
        for round in 0..ROUNDS {
            if violation.is_some() || (round.is_multiple_of(64) && begun.elapsed() > LIMIT) {
                break;
            }
            floor.store(0);
            grows(&machine.counters.acks_sent, 1);
            floor.store(FLOOR_INFINITE);
            fence(Ordering::SeqCst);
            let seen = machine.peers[2].acknowledged.load();
            // The first refusal may have begun before the floor was set. The second began after any
            // acknowledgment was recorded.
            grows(&machine.counters.refused, 2);
            let answered = last_answered.load(Ordering::SeqCst);
            if answered > seen {
                violation = Some((round, answered, seen));
            }
        }
        stop.store(true, Ordering::Relaxed);
        assert_eq!(violation, None, "(round, time of an acknowledgment, R as read earlier)");
    });
}

#[test]
fn acknowledgments_of_a_replaced_machine_grant_no_lease() {
    let machine = Machine::new(3);
    machine.peers[2].first_incarnation.store(2_048);
    let sent = Heartbeat { node: 1, to: 2, progress: 9_999, ..heartbeat(wire::sequence_number(5, 1), 0) };
    let sent = Heartbeat { stamp: 10, ..sent };
    let from = |incarnation| {
        let mut words = signed(&sent);
        wire::acknowledge(&mut words, KEY, 2, incarnation);
        words
    };
    let from_earlier_version = signed(&Heartbeat { kind: wire::KIND_ACK, node: 2, to: 1, ..sent });
    for (mut words, lease_end) in [(from_earlier_version, 0), (from(2_047), 0), (from(2_049), 10 + LEASE)] {
        machine.receive(&mut words, 20);
        assert_eq!(machine.control.lease_end.load(), lease_end);
    }
}
