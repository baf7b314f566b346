//! `programs`: the time per packet in the BPF programs, measured with `BPF_PROG_TEST_RUN`.
//!
//! A packet that can be processed repeatedly is run many times in one call. Heartbeats and
//! acknowledgments are accepted only once, so they are run individually, which adds the cost of
//! cold caches and of the kernel's timer. The first packets of flows are also run individually. For
//! them, the single-run overhead is measured with an unrelated packet and subtracted.

mod counts;

use std::{
    io::Write,
    net::{IpAddr, Ipv4Addr, TcpListener, TcpStream},
};

use anyhow::{Result, bail, ensure};
use baton_cluster::{
    command::{Electorate, GateRole},
    ids::VoterId,
};
use baton_ebpf::{
    steering::mac_number,
    wire::{self, Heartbeat, KIND_ACK, KIND_HEARTBEAT},
};
use baton_host::clock;
use baton_kernel::{
    Chain, Flow, KernelConfig, PeerPath, VipRow,
    test_run::{
        GATE_EGRESS, GATE_INGRESS, HEARTBEAT_EGRESS, HEARTBEAT_INGRESS, HEARTBEAT_XDP, Programs, RunResult,
        STEER_INGRESS, TC_NEXT, TC_REDIRECT, measure,
    },
};
use comfy_table::{CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use etherparse::PacketBuilder;
use serde::Serialize;

use crate::counts::Counts;

const CLUSTER: u32 = 77;
const PORT: u16 = 7420;
const KEY: [u64; 2] = [0x0123_4567_89ab_cdef, 0xfeed_f00d_dead_beef];
const INCARNATION: u64 = 5;
/// The number of runs of a repeatable packet in one measurement.
const REPEAT: u32 = 2_000;
/// The number of measurements. The fastest one counts, because the others include noise.
const MEASUREMENTS: u32 = 100;
/// The number of distinct packets in a measurement that runs each packet once.
const ROUNDS: u64 = 5_000;
const UNRELATED_TARGET_NS: u64 = 30;
const VERIFIED_TARGET_NS: u64 = 300;
const ACKNOWLEDGED_TARGET_NS: u64 = 600;
const STEERED_TARGET_NS: u64 = 150;
/// The VIP of the group that is being moved. It is a loopback address so that it can be bound.
const MOVING_VIP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 77);

/// Options of `programs`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Json {
    rows: Vec<JsonRow>,
    counts: Counts,
}

#[derive(Serialize)]
struct JsonRow {
    program: &'static str,
    packet: &'static str,
    ns: u64,
    target_ns: u64,
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let mut bench = Bench { programs: Programs::load(&configuration())?, rows: Vec::new() };
    bench.measure_unrelated()?;
    bench.measure_heartbeats()?;
    bench.measure_steering()?;
    let (rows, counts) = (bench.rows, counts::measure()?);

    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["program", "packet", "ns", "target"]);
    for row in &rows {
        table.add_row([row.program, row.packet, &row.ns.to_string(), &format!("≤ {}", row.target_ns)]);
    }
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    eprintln!("{table}\n{counts}");
    if arguments.json {
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&Json { rows, counts })?)?;
    }
    Ok(())
}

struct Bench {
    programs: Programs,
    rows: Vec<JsonRow>,
}

impl Bench {
    fn add(&mut self, program: &'static str, packet: &'static str, result: &RunResult, target_ns: u64) {
        self.rows.push(JsonRow { program, packet, ns: result.nanos, target_ns });
    }

    /// Measures each program with a packet that is unrelated to Baton.
    fn measure_unrelated(&mut self) -> Result<()> {
        self.programs.set_vips(&[VipRow { address: IpAddr::from([192, 0, 2, 100]), slot: 0, ifindex: 0 }])?;
        let frame = udp(&[0; 100], PORT + 1)?;
        for program in [HEARTBEAT_INGRESS, HEARTBEAT_EGRESS, HEARTBEAT_XDP, GATE_INGRESS, GATE_EGRESS] {
            let result = self.fastest(program, &frame)?;
            self.add(program, "none of ours", &result, UNRELATED_TARGET_NS);
        }
        Ok(())
    }

    /// Returns the fastest measurement of a repeatable packet.
    fn fastest(&self, program: &'static str, frame: &[u8]) -> Result<RunResult> {
        let mut best = self.programs.run(program, frame, REPEAT)?;
        for _ in 1..MEASUREMENTS {
            let result = self.programs.run(program, frame, REPEAT)?;
            if result.nanos < best.nanos {
                best = result;
            }
        }
        Ok(best)
    }

    fn measure_heartbeats(&mut self) -> Result<()> {
        let tables = self.programs.tables();
        tables.set_floor(VoterId(2), 0);
        let heartbeats = frames(heartbeat)?;
        let result = measure(&self.programs, HEARTBEAT_INGRESS, &heartbeats)?;
        let answered = tables.counters_view(0).map_or(0, |counters| counters.answered);
        ensure!(answered == ROUNDS, "the program acknowledged {answered} of {ROUNDS} heartbeats");
        self.add(HEARTBEAT_INGRESS, "beat checked and acknowledged", &result, ACKNOWLEDGED_TARGET_NS);

        let replayed = self.fastest(HEARTBEAT_INGRESS, &heartbeats[0])?;
        self.add(HEARTBEAT_INGRESS, "beat checked (a replay)", &replayed, VERIFIED_TARGET_NS);
        tables.set_floor(VoterId(2), u64::MAX);
        let result = measure(&self.programs, HEARTBEAT_INGRESS, &frames(|n| heartbeat(ROUNDS + n))?)?;
        self.add(HEARTBEAT_INGRESS, "beat checked and recorded, no acknowledgement", &result, VERIFIED_TARGET_NS);

        tables.set_electorate(Electorate::new(0b1110, 50_000_000));
        let now = clock::now();
        let result = measure(&self.programs, HEARTBEAT_INGRESS, &frames(|n| acknowledgment(n, now - ROUNDS + n))?)?;
        ensure!(tables.lease_end() > now, "no acknowledgement renewed the lease");
        self.add(HEARTBEAT_INGRESS, "acknowledgement checked, lease renewed", &result, VERIFIED_TARGET_NS);
        Ok(())
    }
}

/// Measurements of steering, for each kind of packet and each way of finding its flow owner.
impl Bench {
    fn measure_steering(&mut self) -> Result<()> {
        let tables = self.programs.tables();
        let far = clock::now() + 3_600_000_000_000;
        let peer = VoterId(2);
        let mac = |last| [2, 0, 0, 0, 0, last];
        tables.steering().set_client_interface(0, CLIENT_IFINDEX, mac(1));
        self.programs.set_vips(&[VipRow { address: MOVING_VIP.into(), slot: 0, ifindex: CLIENT_IFINDEX }])?;
        tables.steering().set_path(peer, Some(PeerPath { ifindex: 200, peer_mac: mac(2), own_mac: mac(1) }));
        tables.peer(peer).links[0].mac.store(mac_number(mac(2)));
        tables.peer(peer).host_seen.store(far);
        tables.control().lease_end.store(far);
        let role = |role| ensure_row(tables.gates().set(0, 1, role));
        let listener = TcpListener::bind((MOVING_VIP, 0))?;
        let stream = TcpStream::connect(listener.local_addr()?)?;
        let (ours, theirs) = (stream.local_addr()?, stream.peer_addr()?);
        let IpAddr::V4(client) = ours.ip() else { bail!("the loopback address is not IPv4") };
        let known = tcp(client, ours.port(), theirs.port(), ACK)?;
        let unknown = tcp(client, 9, 9, ACK)?;
        let syn = tcp(client, 10, 9, SYN)?;
        let datagram = udp_to_vip(client, 11)?;

        role(GateRole::Owner { steer: None })?;
        self.measure_gate("owner, steers nothing: TCP", &known, TC_NEXT)?;
        self.measure_gate("owner, steers nothing: SYN recorded", &syn, TC_NEXT)?;
        self.measure_gate("owner, steers nothing: UDP recorded", &datagram, TC_NEXT)?;
        role(GateRole::Owner { steer: Some(peer) })?;
        self.measure_gate("new owner: TCP, known by its socket", &known, TC_NEXT)?;
        self.measure_gate("new owner: TCP, known by its SYN", &tcp(client, 10, 9, ACK)?, TC_NEXT)?;
        self.measure_gate("new owner: TCP, sent to the old one", &unknown, TC_REDIRECT)?;
        self.measure_gate("new owner: SYN recorded", &syn, TC_NEXT)?;
        self.measure_gate("new owner: UDP, its own", &datagram, TC_NEXT)?;
        let old = Flow {
            source: client.into(),
            destination: MOVING_VIP.into(),
            source_port: 12,
            destination_port: 9,
            protocol: 17,
            age_ns: 0,
        };
        self.programs.learn_flows(0, &[old])?;
        self.measure_gate("new owner: UDP, sent to the old one", &udp_to_vip(client, 12)?, TC_REDIRECT)?;
        role(GateRole::Drain { to: peer })?;
        self.measure_gate("old owner: TCP, known by its socket", &known, TC_NEXT)?;
        self.measure_gate("old owner: SYN repeated, sent to the new one", &tcp(client, 13, 9, SYN)?, TC_REDIRECT)?;
        self.measure_gate("old owner: TCP, sent where its SYN went", &tcp(client, 13, 9, ACK)?, TC_REDIRECT)?;
        self.measure_gate("old owner: TCP, in no record, sent to the new one", &tcp(client, 14, 9, ACK)?, TC_REDIRECT)?;
        self.measure_gate("old owner: UDP, its own", &datagram, TC_NEXT)?;

        let firsts = |flags| SYN_PORTS.map(|port| tcp(client, port, 9, flags)).collect::<Result<Vec<_>>>();
        self.measure_first_packets(
            GATE_INGRESS,
            "old owner: first SYN, sent to the new one",
            &firsts(SYN)?,
            TC_REDIRECT,
        )?;
        role(GateRole::Owner { steer: Some(peer) })?;
        self.measure_first_packets(GATE_INGRESS, "new owner: first SYN, recorded", &firsts(SYN)?, TC_NEXT)?;
        let unknown_flows = ACK_PORTS.map(|port| tcp(client, port, 9, ACK)).collect::<Result<Vec<_>>>()?;
        self.measure_first_packets(
            GATE_INGRESS,
            "new owner: first TCP of a flow, sent to the old one",
            &unknown_flows,
            TC_REDIRECT,
        )?;
        let mut steered = unknown.clone();
        steered[6..12].copy_from_slice(&mac(2));
        self.measure_first_packets(
            STEER_INGRESS,
            "handed in at the front",
            &vec![steered; ROUNDS as usize],
            TC_REDIRECT,
        )?;
        let unrelated = self.fastest(STEER_INGRESS, &udp(&[0; 100], PORT + 1)?)?;
        self.add(STEER_INGRESS, "none of ours", &unrelated, UNRELATED_TARGET_NS);
        Ok(())
    }

    /// Measures packets that are run once each, and subtracts the overhead of a single run.
    fn measure_first_packets(
        &mut self,
        program: &'static str,
        packet: &'static str,
        frames: &[Vec<u8>],
        action: u32,
    ) -> Result<()> {
        let unrelated = udp(&[0; 100], PORT + 1)?;
        let (many, once) =
            (self.fastest(program, &unrelated)?, measure(&self.programs, program, &vec![unrelated; ROUNDS as usize])?);
        let mut result = measure(&self.programs, program, frames)?;
        ensure!(result.action == action, "{packet}: {program} returned {}, expected {action}", result.action);
        result.nanos = result.nanos.saturating_sub(once.nanos.saturating_sub(many.nanos));
        self.add(program, packet, &result, STEERED_TARGET_NS);
        Ok(())
    }

    fn measure_gate(&mut self, packet: &'static str, frame: &[u8], action: u32) -> Result<()> {
        let result = self.fastest(GATE_INGRESS, frame)?;
        ensure!(result.action == action, "{packet}: the gate returned {}, expected {action}", result.action);
        self.add(GATE_INGRESS, packet, &result, STEERED_TARGET_NS);
        Ok(())
    }
}

fn ensure_row(set: bool) -> Result<()> {
    ensure!(set, "the gate has no row for the group");
    Ok(())
}

/// The source ports of flows that consist of a single packet.
const SYN_PORTS: std::ops::Range<u16> = 10_000..15_000;
const ACK_PORTS: std::ops::Range<u16> = 20_000..25_000;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// The index of the client-facing interface. It does not need to exist for a test run.
const CLIENT_IFINDEX: u32 = 300;

/// Builds a TCP segment from a client to [`MOVING_VIP`]. It is addressed to the loopback MAC
/// address, because the packets of a test run arrive on that interface.
fn tcp(client: Ipv4Addr, from: u16, to: u16, flags: u8) -> Result<Vec<u8>> {
    let builder = PacketBuilder::ethernet2([2, 0, 0, 0, 0, 9], [0; 6]);
    let builder = builder.ipv4(client.octets(), MOVING_VIP.octets(), 64).tcp(from, to, 1, 1000);
    let mut frame = Vec::new();
    builder.write(&mut frame, &[0; 100])?;
    frame[47] = flags;
    Ok(frame)
}

/// Builds a UDP datagram from a client to [`MOVING_VIP`].
fn udp_to_vip(client: Ipv4Addr, from: u16) -> Result<Vec<u8>> {
    let builder = PacketBuilder::ethernet2([2, 0, 0, 0, 0, 9], [0; 6]);
    let builder = builder.ipv4(client.octets(), MOVING_VIP.octets(), 64).udp(from, 9);
    let mut frame = Vec::new();
    builder.write(&mut frame, &[0; 100])?;
    Ok(frame)
}

fn configuration() -> KernelConfig {
    KernelConfig {
        cluster: "bench".into(),
        cluster_id: CLUSTER,
        node: "one".into(),
        bpffs: "/sys/fs/bpf".into(),
        me: VoterId(1),
        voters: vec![VoterId(1), VoterId(2), VoterId(3)],
        key: KEY,
        other_key: None,
        port: PORT,
        incarnation: INCARNATION,
        links: Vec::new(),
        client_interfaces: Vec::new(),
        others: Vec::new(),
        vips: Vec::new(),
        macs: Vec::new(),
        chain: Chain::Auto,
        realtime: false,
    }
}

/// Builds a heartbeat from voter 2 to voter 1.
fn heartbeat(sequence: u64) -> Heartbeat {
    Heartbeat {
        cluster: CLUSTER,
        kind: KIND_HEARTBEAT,
        node: 2,
        to: 1,
        link: 0,
        flags: wire::FLAG_LEASE | wire::FLAG_NODE,
        leader: 3,
        unreachable: 0,
        sequence: wire::sequence_number(3, sequence),
        stamp: 1_000_000 + sequence,
        gate_index: 10,
        progress: 99,
        digest: 0xabcd,
        term: 4,
        log_index: 12,
    }
}

/// Builds voter 2's acknowledgment of a heartbeat from voter 1.
fn acknowledgment(sequence: u64, stamp: u64) -> Heartbeat {
    Heartbeat { kind: KIND_ACK, sequence: wire::sequence_number(INCARNATION, sequence), stamp, ..heartbeat(0) }
}

/// Builds one signed frame per round.
fn frames(make: impl Fn(u64) -> Heartbeat) -> Result<Vec<Vec<u8>>> {
    let frame = |n| {
        let mut words = make(n).words();
        words[8] = wire::tag(KEY, &words);
        udp(&wire::to_bytes(&words), PORT)
    };
    (1..=ROUNDS).map(frame).collect()
}

/// Builds a UDP frame to `port`. Like the agents' heartbeats, it has no checksum.
fn udp(payload: &[u8], port: u16) -> Result<Vec<u8>> {
    let builder = PacketBuilder::ethernet2([2, 0, 0, 0, 0, 2], [0; 6]);
    let builder = builder.ipv4([10, 77, 0, 2], [10, 77, 0, 1], 64).udp(port, port);
    let mut frame = Vec::new();
    builder.write(&mut frame, payload)?;
    frame[40..42].fill(0);
    Ok(frame)
}
