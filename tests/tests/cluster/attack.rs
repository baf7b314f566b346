//! Tests that invalid, forged and replayed traffic from a sender without the key does not affect
//! the cluster.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_ebpf::wire::{self, Heartbeat, Words};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, socket},
    garbage,
    lock::Exclusive,
    metrics::{self, Scrape},
    replay::Tap,
    scene::Scene,
    topology::Machine,
    wait,
};
use rand::{SeedableRng, rngs::SmallRng};

use super::{TIMEOUT, default_agents, scene};

const PORT: u16 = 7420;
const ROUNDS: usize = 5;
const FLOOD_DURATION: Duration = Duration::from_secs(60);
/// A backplane address that belongs to no member.
const UNKNOWN_PEER: std::net::Ipv4Addr = std::net::Ipv4Addr::new(10, 77, 0, 66);

/// The state that invalid traffic must not change.
#[derive(Debug, PartialEq)]
struct Baseline {
    owner: usize,
    takeovers: u64,
    incarnations: Vec<u64>,
}

fn baseline(scene: &mut Scene) -> Result<Baseline> {
    // This also fails if an agent has exited.
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let takeovers = scene.system.failover_count(&scene.lab)?;
    let incarnations = scene.lab.voters().map(|machine| {
        let status = Baton::status(&scene.lab, machine)?.context("an agent does not respond")?;
        status["incarnation"].as_u64().context("the status has no incarnation")
    });
    let incarnations = incarnations.collect::<Result<_>>()?;
    Ok(Baseline { owner, takeovers, incarnations })
}

/// Returns the owner and the other node.
fn machines(scene: &Scene, calm: &Baseline) -> (Machine, Machine) {
    (scene.lab.nodes[calm.owner].clone(), scene.lab.nodes[1 - calm.owner].clone())
}

#[test]
fn garbage_on_every_port_is_counted_and_changes_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("garbage", default_agents())?;
    let before = baseline(&mut scene)?;
    let (owner, peer) = machines(&scene, &before);
    let (target, from_peer) = (owner.backplane[0], peer.backplane[0]);
    let unknown_peer = scene.lab.arbiter.clone().context("the lab has no arbiter")?;
    unknown_peer.ns.ip(&format!("address add {UNKNOWN_PEER}/24 dev bp0"))?;
    let counted = Scrape::of(&owner)?;

    let mut random = SmallRng::seed_from_u64(7);
    for _ in 0..ROUNDS {
        for (ns, source) in [(&peer.ns, from_peer), (&unknown_peer.ns, UNKNOWN_PEER)] {
            ensure!(garbage::datagrams(ns, source, target, PORT, &mut random)? > 0);
            garbage::connections(ns, source, garbage::at(target, PORT), &mut random)?;
        }
        garbage::connections(&owner.ns, garbage::LOOPBACK, metrics::ADDRESS, &mut random)?;
        garbage::unix(&socket(&scene.lab, &owner), &mut random)?;
        ensure!(baseline(&mut scene)? == before, "the garbage changed the cluster state, which was {before:?}");
    }

    let grown = [
        ("baton_datagrams_discarded_total", "reason=\"malformed\""),
        ("baton_requests_rejected_total", "reason=\"bad_handshakes\""),
        ("baton_requests_rejected_total", "reason=\"strangers\""),
    ];
    for (family, label) in grown {
        wait::until(TIMEOUT, "the garbage to be counted", || {
            Ok(Scrape::of(&owner)?.sum(family, label) >= counted.sum(family, label) + ROUNDS as f64)
        })
        .with_context(|| format!("{family}{{{label}}}"))?;
    }
    Ok(())
}

/// Returns newer variants of a heartbeat, half of them with a later incarnation, that are signed
/// with wrong keys.
fn forged(genuine: &Words) -> Vec<Vec<u8>> {
    let read = Heartbeat::read(genuine);
    let forge = |n: u64| {
        let order = wire::sequence_number(wire::incarnation(read.sequence) + n % 2, (1 << 30) + n);
        let mut words =
            Heartbeat { sequence: order, flags: 0, term: read.term + n, gate_index: u64::MAX, ..read }.words();
        wire::seal(&mut words, [n, 7], clock::now());
        wire::to_bytes(&words).to_vec()
    };
    (1..=200).map(forge).collect()
}

/// Returns one copy of a heartbeat for each bit after the magic number, with that bit flipped.
fn corrupted(genuine: &Words) -> Vec<Vec<u8>> {
    let corrupt = |bit: usize| {
        let mut bytes = wire::to_bytes(genuine).to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    };
    (64..wire::BYTES * 8).map(corrupt).collect()
}

#[test]
fn forged_and_replayed_heartbeats_are_counted_and_ignored() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("forged", default_agents())?;
    let before = baseline(&mut scene)?;
    let (owner, peer) = machines(&scene, &before);
    let tap = Tap::open(&peer, "bp0")?;
    let genuine = tap.heartbeats(owner.id, 20)?;
    // After this many heartbeats, the captured ones cannot be mistaken for reordered ones.
    tap.heartbeats(owner.id, 100)?;
    let counted = Scrape::of(&owner)?;

    // Replay the 20 captured heartbeats 10 times.
    for _ in 0..10 {
        tap.send(&genuine)?;
    }
    let (forged, spoilt) = (forged(&genuine[0].words), corrupted(&genuine[1].words));
    let forgeries = forged.len() + spoilt.len();
    garbage::send(&peer.ns, peer.backplane[0], owner.backplane[0], PORT, forged)?;
    garbage::send(&peer.ns, peer.backplane[0], owner.backplane[0], PORT, spoilt)?;

    let grown = |family: &str, label: &str, at_least: f64| {
        wait::until(TIMEOUT, "the datagrams to be counted", || {
            Ok(Scrape::of(&owner)?.sum(family, label) >= counted.sum(family, label) + at_least)
        })
        .with_context(|| format!("{family}{{{label}}}"))
    };
    grown("baton_heartbeats_replayed_total", &format!("peer=\"{}\"", peer.name), 200.0)?;
    // Some flipped bits change the receiver, sender or link. Those datagrams are dropped before the
    // tag is checked.
    grown("baton_datagrams_discarded_total", "reason=\"forged\"", 200.0 + 300.0)?;
    let all = Scrape::of(&owner)?.sum("baton_datagrams_discarded_total", "");
    ensure!(all >= counted.sum("baton_datagrams_discarded_total", "") + forgeries as f64, "{all}");
    ensure!(baseline(&mut scene)? == before, "the forgeries changed the cluster state, which was {before:?}");
    Ok(())
}

/// Two senders emit forged, replayed and malformed datagrams at full rate for a minute.
#[test]
fn flood_of_forged_heartbeats_changes_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("flood", default_agents())?;
    let before = baseline(&mut scene)?;
    let (owner, peer) = machines(&scene, &before);
    let tap = Tap::open(&peer, "bp0")?;
    let genuine = tap.heartbeats(owner.id, 20)?;
    tap.heartbeats(owner.id, 100)?;
    let resident = |scene: &mut Scene| {
        let pid = scene.system.process(before.owner).context("the owner's agent is not running")?.pid();
        resident_kib(pid)
    };
    let (counted, memory) = (Scrape::of(&owner)?, resident(&mut scene)?);

    let until = Instant::now() + FLOOD_DURATION;
    let mut payloads = forged(&genuine[0].words);
    payloads.extend(corrupted(&genuine[1].words));
    payloads.extend(garbage::edge_case_datagrams(&mut SmallRng::seed_from_u64(7)));
    let (sent, replayed) = thread::scope(|scope| {
        let replayed = scope.spawn(|| tap.flood(&genuine, until));
        let sent = garbage::flood(&peer.ns, peer.backplane[0], owner.backplane[0], PORT, payloads, until);
        (sent, replayed.join().expect("the replay thread panicked"))
    });
    let sent = sent?;

    ensure!(baseline(&mut scene)? == before, "the flood changed the cluster state, which was {before:?}");
    let after = Scrape::of(&owner)?;
    let grown = |family: &str| after.sum(family, "") - counted.sum(family, "");
    let (discarded, replays) = (grown("baton_datagrams_discarded_total"), grown("baton_heartbeats_replayed_total"));
    let grown = resident(&mut scene)?.saturating_sub(memory);
    println!("{sent} forged ({discarded} counted), {replayed} replayed ({replays} counted), {grown} KiB more memory");
    // Full queues drop some datagrams before they can be counted.
    ensure!(discarded >= sent as f64 / 2.0 && replays >= replayed as f64 / 2.0, "too few datagrams were counted");
    ensure!(grown < 4 << 10, "the agent's memory grew by {grown} KiB");
    Ok(())
}

/// Returns the resident memory of a process in KiB.
fn resident_kib(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("the process has no VmRSS")?;
    line.trim().trim_end_matches(" kB").parse().with_context(|| format!("invalid size {line:?}"))
}
