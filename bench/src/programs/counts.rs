//! What the packets of an owner cost while nothing drains, in terms that hardly depend on the test machine.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use baton_cluster::command::GateRole;
use baton_host::clock;
use baton_kernel::{
    VipRow,
    test_run::{GATE_EGRESS, GATE_INGRESS, Programs, REFERENCE_GATE, TC_NEXT},
};

use super::{ACK, Bench, CLIENT_IFINDEX, MOVING_VIP, SYN, configuration, ensure_row, tcp, udp_to_vip};
use crate::counts::Counts;

const CLIENT: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// The number of new flows whose writes are counted.
const FLOWS: u16 = 100;
const WORDS_PER_LINE: usize = 8;

pub(super) fn measure() -> Result<Counts> {
    let mut programs = Programs::load(&configuration())?;
    programs.load_reference()?;
    programs.set_vips(&[VipRow { address: MOVING_VIP.into(), slot: 0, ifindex: CLIENT_IFINDEX }])?;
    let tables = programs.tables();
    tables.control().lease_end.store(clock::now() + 3_600_000_000_000);
    ensure_row(tables.gates().set(0, 1, GateRole::Owner { steer: None }))?;
    let bench = Bench { programs, rows: Vec::new() };

    let mut counts = Counts::default();
    counts.add("a proxied request, as a multiple of a minimal gate", relative_cost(&bench)?, 1.5);
    let syns = (1..=FLOWS).map(|port| tcp(CLIENT, port, 9, SYN));
    counts.add("shared cache lines that a SYN writes", written_lines(&bench.programs, syns)?, 0.0);
    let datagrams = (1..=FLOWS).map(|port| udp_to_vip(CLIENT, port));
    counts.add("shared cache lines that a datagram writes", written_lines(&bench.programs, datagrams)?, 0.0);
    Ok(counts)
}

/// Compares the time for the four packets of a request and its response with that in the reference, which looks
/// only at the destination.
fn relative_cost(bench: &Bench) -> Result<f64> {
    let segment = |from: Ipv4Addr, to: Ipv4Addr| {
        let mut frame = tcp(from, 9, 9, ACK)?;
        frame[30..34].copy_from_slice(&to.octets());
        anyhow::Ok(frame)
    };
    let time = |program, from, to| {
        let result = bench.fastest(program, &segment(from, to)?)?;
        ensure!(result.action == TC_NEXT, "{program} has not passed a segment from {from} to {to}");
        Ok(result.nanos as f64)
    };
    let incoming = time(GATE_INGRESS, CLIENT, MOVING_VIP)? + time(GATE_INGRESS, CLIENT, NODE)?;
    let outgoing = time(GATE_EGRESS, MOVING_VIP, CLIENT)? + time(GATE_EGRESS, NODE, CLIENT)?;
    let reference = time(REFERENCE_GATE, CLIENT, MOVING_VIP)? + time(REFERENCE_GATE, CLIENT, NODE)?;
    Ok((incoming + outgoing) / (2.0 * reference))
}

/// Returns the median over the packets, because the gate records the time of a delivery now and then.
fn written_lines(programs: &Programs, packets: impl Iterator<Item = Result<Vec<u8>>>) -> Result<f64> {
    let (tables, mut written) = (programs.tables(), Vec::new());
    let mut before = tables.shared_words();
    for packet in packets {
        ensure!(programs.run(GATE_INGRESS, &packet?, 1)?.action == TC_NEXT, "the gate has not passed a new flow");
        let after = tables.shared_words();
        let lines = before.chunks(WORDS_PER_LINE).zip(after.chunks(WORDS_PER_LINE));
        written.push(lines.filter(|(old, new)| old != new).count() as u64);
        before = after;
    }
    Ok(crate::stats::median(&written) as f64)
}
