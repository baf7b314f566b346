//! Somebody on the backplane, and on the machine itself, who has no key: the cluster goes on as if nobody were there.

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_ebpf::wire::{self, Beat, Words};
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

use super::{LIMIT, scene, usual};

const PORT: u16 = 7420;
const ROUNDS: usize = 5;
/// How long forgeries come as fast as they can.
const FLOOD: Duration = Duration::from_secs(60);
/// An address on the backplane that is no voter's.
const STRANGER: std::net::Ipv4Addr = std::net::Ipv4Addr::new(10, 77, 0, 66);

/// What must not change under attack.
#[derive(Debug, PartialEq)]
struct Calm {
    owner: usize,
    takeovers: u64,
    incarnations: Vec<u64>,
}

fn calm(scene: &mut Scene) -> Result<Calm> {
    // Also fails when an agent has ended.
    let owner = scene.steady(LIMIT)?;
    let takeovers = scene.system.takeovers(&scene.lab)?;
    let incarnations = scene.lab.voters().map(|machine| {
        let status = Baton::status(&scene.lab, machine)?.context("an agent gives no answer")?;
        status["incarnation"].as_u64().context("the status tells the incarnation")
    });
    let incarnations = incarnations.collect::<Result<_>>()?;
    Ok(Calm { owner, takeovers, incarnations })
}

/// The owner, and the other node on its backplane.
fn machines(scene: &Scene, calm: &Calm) -> (Machine, Machine) {
    (scene.lab.nodes[calm.owner].clone(), scene.lab.nodes[1 - calm.owner].clone())
}

#[test]
fn garbage_on_every_port_of_the_owner() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("garbage", usual())?;
    let before = calm(&mut scene)?;
    let (owner, peer) = machines(&scene, &before);
    let (target, from_peer) = (owner.backplane[0], peer.backplane[0]);
    let stranger = scene.lab.arbiter.clone().context("the lab has an arbiter")?;
    stranger.ns.ip(&format!("address add {STRANGER}/24 dev bp0"))?;
    let counted = Scrape::of(&owner)?;

    let mut random = SmallRng::seed_from_u64(7);
    for _ in 0..ROUNDS {
        for (ns, source) in [(&peer.ns, from_peer), (&stranger.ns, STRANGER)] {
            ensure!(garbage::datagrams(ns, source, target, PORT, &mut random)? > 0);
            garbage::connections(ns, source, garbage::at(target, PORT), &mut random)?;
        }
        garbage::connections(&owner.ns, garbage::LOOPBACK, metrics::ADDRESS, &mut random)?;
        garbage::unix(&socket(&scene.lab, &owner), &mut random)?;
        ensure!(calm(&mut scene)? == before, "garbage moved something; before it: {before:?}");
    }

    let grown = [
        ("baton_datagrams_discarded_total", "reason=\"malformed\""),
        ("baton_requests_rejected_total", "reason=\"bad_handshakes\""),
        ("baton_requests_rejected_total", "reason=\"strangers\""),
    ];
    for (family, label) in grown {
        wait::until(LIMIT, "the garbage to be counted", || {
            Ok(Scrape::of(&owner)?.sum(family, label) >= counted.sum(family, label) + ROUNDS as f64)
        })
        .with_context(|| format!("{family}{{{label}}}"))?;
    }
    Ok(())
}

/// The same beat, but newer, of a later life, and as the peer's machine would never say it: signed with other keys.
fn forged(genuine: &Words) -> Vec<Vec<u8>> {
    let read = Beat::read(genuine);
    let forge = |n: u64| {
        let order = wire::order(wire::incarnation(read.order) + n % 2, (1 << 30) + n);
        let mut words = Beat { order, flags: 0, term: read.term + n, gate_index: u64::MAX, ..read }.words();
        wire::seal(&mut words, [n, 7], clock::now());
        wire::to_bytes(&words).to_vec()
    };
    (1..=200).map(forge).collect()
}

/// The same beat with one bit turned over, each of those behind its magic number.
fn spoilt(genuine: &Words) -> Vec<Vec<u8>> {
    let spoil = |bit: usize| {
        let mut bytes = wire::to_bytes(genuine).to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    };
    (64..wire::BYTES * 8).map(spoil).collect()
}

#[test]
fn forged_and_replayed_heartbeats() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("forged", usual())?;
    let before = calm(&mut scene)?;
    let (owner, peer) = machines(&scene, &before);
    let tap = Tap::open(&peer, "bp0")?;
    let genuine = tap.beats(owner.id, 20)?;
    // So many beats later none of them can be told from a late one any more.
    tap.beats(owner.id, 100)?;
    let counted = Scrape::of(&owner)?;

    // As they were; 20 of them, 10 times.
    for _ in 0..10 {
        tap.send(&genuine)?;
    }
    let (forged, spoilt) = (forged(&genuine[0].words), spoilt(&genuine[1].words));
    let forgeries = forged.len() + spoilt.len();
    garbage::send(&peer.ns, peer.backplane[0], owner.backplane[0], PORT, forged)?;
    garbage::send(&peer.ns, peer.backplane[0], owner.backplane[0], PORT, spoilt)?;

    let grown = |family: &str, label: &str, at_least: f64| {
        wait::until(LIMIT, "the datagrams to be counted", || {
            Ok(Scrape::of(&owner)?.sum(family, label) >= counted.sum(family, label) + at_least)
        })
        .with_context(|| format!("{family}{{{label}}}"))
    };
    grown("baton_heartbeats_replayed_total", &format!("peer=\"{}\"", peer.name), 200.0)?;
    // Some bits name another receiver, sender or link, and are thrown away before the tag is looked at.
    grown("baton_datagrams_discarded_total", "reason=\"forged\"", 200.0 + 300.0)?;
    let all = Scrape::of(&owner)?.sum("baton_datagrams_discarded_total", "");
    ensure!(all >= counted.sum("baton_datagrams_discarded_total", "") + forgeries as f64, "{all}");
    ensure!(calm(&mut scene)? == before, "forgeries moved something; before them: {before:?}");
    Ok(())
}

/// Forged, replayed and senseless datagrams, as many as two senders get out.
#[test]
fn a_minute_of_forgeries_at_full_rate() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("flood", usual())?;
    let before = calm(&mut scene)?;
    let (owner, peer) = machines(&scene, &before);
    let tap = Tap::open(&peer, "bp0")?;
    let genuine = tap.beats(owner.id, 20)?;
    tap.beats(owner.id, 100)?;
    let resident = |scene: &mut Scene| {
        let pid = scene.system.process(before.owner).context("the owner's agent runs")?.pid();
        resident_kib(pid)
    };
    let (counted, memory) = (Scrape::of(&owner)?, resident(&mut scene)?);

    let until = Instant::now() + FLOOD;
    let mut payloads = forged(&genuine[0].words);
    payloads.extend(spoilt(&genuine[1].words));
    payloads.extend(garbage::awkward(&mut SmallRng::seed_from_u64(7)));
    let (sent, replayed) = thread::scope(|scope| {
        let replayed = scope.spawn(|| tap.flood(&genuine, until));
        let sent = garbage::flood(&peer.ns, peer.backplane[0], owner.backplane[0], PORT, payloads, until);
        (sent, replayed.join().expect("it does not panic"))
    });
    let sent = sent?;

    ensure!(calm(&mut scene)? == before, "the flood moved something; before it: {before:?}");
    let after = Scrape::of(&owner)?;
    let grown = |family: &str| after.sum(family, "") - counted.sum(family, "");
    let (discarded, replays) = (grown("baton_datagrams_discarded_total"), grown("baton_heartbeats_replayed_total"));
    let grown = resident(&mut scene)?.saturating_sub(memory);
    println!("{sent} forged ({discarded} counted), {replayed} replayed ({replays} counted), {grown} KiB more memory");
    // Where a queue is full, the network loses some before anybody could count them.
    ensure!(discarded >= sent as f64 / 2.0 && replays >= replayed as f64 / 2.0, "too few were counted");
    ensure!(grown < 4 << 10, "the agent's memory grew by {grown} KiB");
    Ok(())
}

/// The resident memory of a process, KiB.
fn resident_kib(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("it has no memory")?;
    line.trim().trim_end_matches(" kB").parse().with_context(|| format!("{line:?} is no size"))
}
