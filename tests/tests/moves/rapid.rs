//! Moves a group back and forth faster than it drains. `BATON_MOVES` sets the number of moves.

use std::{
    env, fs,
    net::UdpSocket,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use baton_ebpf::{layout::TENURES_PER_GROUP, steering::FLOWS_MAX};
use baton_host::clock;
use baton_lab::{
    evidence,
    lock::Exclusive,
    responder,
    scene::Scene,
    topology::{Spec, VIP4},
};

use super::{TIMEOUT, agents, divert_to};

const DEFAULT_MOVES: usize = 100;

fn start(name: &str) -> Result<Scene> {
    let mut scene = Scene::builder(Spec::standard(name))?.probe_every(2_000_000).start(Box::new(agents()))?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(scene)
}

fn client_socket(scene: &Scene) -> Result<UdpSocket> {
    Ok(scene.client()?.run(|| UdpSocket::bind("0.0.0.0:0"))??)
}

fn move_rapidly(scene: &mut Scene) -> Result<()> {
    let moves = env::var("BATON_MOVES").map_or(Ok(DEFAULT_MOVES), |moves| moves.parse())?;
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    let epoch = scene.system.failover_count(&scene.lab)?;
    let mut checked = clock::now();
    for number in 1..=moves {
        owner = 1 - owner;
        divert_to(scene, owner)?;
        // Compare the tenures before the gates reuse their rows.
        if number.is_multiple_of(TENURES_PER_GROUP / 4) {
            scene.check_safety()?;
            scene.wire.forget(checked);
            checked = clock::now();
        }
    }
    let changes = scene.system.failover_count(&scene.lab)? - epoch;
    ensure!(changes >= moves as u64, "{moves} moves changed the owner only {changes} times");
    scene.check_safety()
}

/// The old owner needs longer to list its flows from a full table, and the new owner steers all
/// unknown datagrams to it meanwhile.
#[test]
fn tenures_never_overlap_with_full_flow_tables() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = start("rapid-full")?;
    for _ in 0..scene.lab.nodes.len() {
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let socket = client_socket(&scene)?;
        for port in (1..=u16::MAX).take(FLOWS_MAX) {
            socket.send_to(&[0], (VIP4, port))?;
        }
        divert_to(&scene, 1 - owner)?;
    }
    move_rapidly(&mut scene)
}

/// The flow stays on its first node, so the other one steers it there whenever it is the owner.
#[test]
fn tenures_never_overlap_with_a_lasting_udp_flow() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = start("rapid-flow")?;
    let socket = client_socket(&scene)?;
    let (stop, stopped) = mpsc::channel::<()>();
    let client = thread::spawn(move || -> Result<()> {
        while stopped.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            socket.send_to(&[0], (VIP4, responder::PORT))?;
        }
        Ok(())
    });
    move_rapidly(&mut scene)?;
    drop(stop);
    client.join().expect("the client does not panic")
}

#[test]
fn evidence_has_the_log_and_the_gate_of_every_member() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = start("evidence")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    divert_to(&scene, 1 - owner)?;
    scene.wait_until_steady(TIMEOUT)?;
    scene.system.kill(owner)?;

    let dir = scene.lab.dir().path().join("evidence");
    evidence::save(&mut scene, &dir)?;
    for member in scene.lab.voters() {
        let log = fs::read_to_string(dir.join(format!("baton-{}.log", member.name)))?;
        ensure!(log.contains("INFO"), "the log of {}: {log}", member.name);
        let gate = fs::read_to_string(dir.join(format!("gate-{}.txt", member.name)))?;
        ensure!(gate.contains("first_flow") == scene.lab.is_node(member), "the gate of {}: {gate}", member.name);
    }
    Ok(())
}
