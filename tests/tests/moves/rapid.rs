//! Moves a group back and forth faster than it drains. `BATON_MOVES` sets the number of moves.

use std::{
    env, fs,
    net::UdpSocket,
    os::fd::OwnedFd,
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
    topology::{Machine, Spec, VIP4},
};
use etherparse::{IcmpEchoHeader, Icmpv4Header, Icmpv4Type};
use socket2::{Domain, Protocol, Socket, Type};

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

/// Returns the number of times that the owner has changed.
fn move_rapidly(scene: &mut Scene) -> Result<u64> {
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
    scene.check_safety().map(|()| changes)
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
    move_rapidly(&mut scene).map(drop)
}

/// Returns a raw ICMP socket on `host`, whose packets for the VIP all go to one node.
fn pinger(host: &Machine, node: &Machine) -> Result<UdpSocket> {
    let mac = node.client_mac.map(|byte| format!("{byte:02x}")).join(":");
    host.ns.ip(&format!("neighbor replace {VIP4} lladdr {mac} dev front0 nud permanent"))?;
    // The time to live of a reply shows who has sent it.
    node.ns.sysctl("net/ipv4/ip_default_ttl", &(100 + node.id).to_string())?;
    let socket = host.ns.run(|| Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4)))??;
    Ok(UdpSocket::from(OwnedFd::from(socket)))
}

/// Returns the time to live of the reply, if that arrives before the next request.
fn ping(socket: &UdpSocket, seq: u16) -> Result<Option<u8>> {
    let request = Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(IcmpEchoHeader { id: 1, seq }), &[]);
    socket.send_to(&request.to_bytes(), (VIP4, 0))?;
    thread::sleep(Duration::from_micros(100));
    let (mut packet, mut reply) = ([0; 28], None);
    while socket.recv(&mut packet).is_ok() {
        if packet[20] == 0 && packet[26..] == seq.to_be_bytes() {
            reply = Some(packet[8]);
        }
    }
    Ok(reply)
}

/// Both nodes answer if the handover falls between a request to the owner and the next one to the target. In the
/// opposite order, they never do.
#[test]
fn once_the_target_has_answered_a_ping_the_old_owner_answers_none() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { clients: 3, ..Spec::standard("rapid-order") };
    let mut scene = Scene::builder(spec)?.probe_every(2_000_000).start(Box::new(agents()))?;
    scene.wait_until_steady(TIMEOUT)?;
    let (clients, nodes) = (&scene.lab.clients, &scene.lab.nodes);
    let sockets = [pinger(&clients[1], &nodes[0])?, pinger(&clients[2], &nodes[1])?];
    let (stop, stopped) = mpsc::channel::<()>();
    let client = thread::spawn(move || -> Result<Vec<u8>> {
        let mut responders = Vec::new();
        for seq in (0..=u16::MAX).cycle().take_while(|_| stopped.try_recv() == Err(mpsc::TryRecvError::Empty)) {
            responders.extend(ping(&sockets[usize::from(seq % 2)], seq)?);
        }
        Ok(responders)
    });
    let moves = move_rapidly(&mut scene)?;
    drop(stop);
    let responders = client.join().expect("the client does not panic")?;
    let changes = responders.windows(2).filter(|pair| pair[0] != pair[1]).count() as u64;
    ensure!((moves / 2..=moves).contains(&changes), "the responder changed {changes} times in {moves} moves");
    Ok(())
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
