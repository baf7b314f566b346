//! Measures the per-packet cost of the programs with BPF_PROG_TEST_RUN. The results are printed
//! (`--nocapture`) but not asserted, because that would fail on a loaded machine. The tests assert
//! only that the programs still work when repeated.

use std::net::Ipv4Addr;

use crate::support::{FrameShape, OWNER, PORT, ack, heartbeat, programs, signed, udp, udp_ports};
use baton_ebpf::wire;
use baton_host::clock;
use baton_kernel::{
    Features,
    test_run::{
        GATE_EGRESS, GATE_INGRESS, GATE_OTHER, HEARTBEAT_EGRESS, HEARTBEAT_INGRESS, HEARTBEAT_XDP, MAC_EGRESS,
        RunResult, STEER_INGRESS, TC_DROP, TC_NEXT, measure,
    },
};
use baton_types::ids::VoterId;

const ROUNDS: u32 = 2_000;

/// Verification delays every agent start, especially on a slow or busy CPU.
#[test]
fn verifier_work_stays_below_the_limit() {
    const MAX_INSTRUCTIONS: u32 = 100_000;
    let programs = programs();
    let of_all = [GATE_INGRESS, GATE_EGRESS, GATE_OTHER, MAC_EGRESS, STEER_INGRESS];
    let of_heartbeats =
        [HEARTBEAT_INGRESS, HEARTBEAT_EGRESS, HEARTBEAT_XDP].into_iter().filter(|_| Features::detect().xdp);
    for program in of_all.into_iter().chain(of_heartbeats) {
        let checked = programs.verified_instructions(program).expect("a program that is loaded");
        // This program includes two others, and the count differs between kernels.
        let limit = if program == GATE_INGRESS { MAX_INSTRUCTIONS * 6 / 5 } else { MAX_INSTRUCTIONS };
        assert!(checked.is_none_or(|checked| checked < limit), "{program}: {checked:?} instructions");
    }
}

#[test]
fn costs_are_printed() {
    if !Features::detect().xdp {
        return;
    }
    let mut programs = programs();
    let vip = Ipv4Addr::new(10, 0, 0, 1);
    programs.set_vips(&[crate::support::vip(vip, 0)]).expect("a VIP");
    let tables = programs.tables();
    tables.set_floor(VoterId(2), 0);
    let foreign = udp_ports(&[0; 100], FrameShape::default(), 1, 2);
    let other = {
        let mut frame = foreign.clone();
        frame[33] = 99;
        frame
    };

    let show = |what: &str, result: &RunResult| println!("{what:<44} {:>5} ns", result.nanos);
    let same = |program, frame: &[u8]| programs.run(program, frame, 100_000).expect("test run");
    let foreign_in = same(HEARTBEAT_INGRESS, &foreign);
    assert_eq!(foreign_in.action, TC_NEXT);
    show("beat_ingress, another port", &foreign_in);
    let bare = [&foreign[..12], &[0x88, 0xcc], &[0; 86]].concat();
    show("beat_ingress, not IP", &same(HEARTBEAT_INGRESS, &bare));
    let once = measure(&programs, HEARTBEAT_INGRESS, &vec![bare; ROUNDS as usize]).expect("test run");
    show("beat_ingress, not IP, run by run", &once);
    show("beat_xdp, another port", &same(HEARTBEAT_XDP, &foreign));
    show("beat_egress, another port", &same(HEARTBEAT_EGRESS, &foreign));
    let tcp = {
        let mut frame = foreign.clone();
        frame[23] = 6;
        frame
    };
    show("beat_ingress, TCP", &same(HEARTBEAT_INGRESS, &tcp));
    show("gate_ingress, another address", &same(GATE_INGRESS, &other));
    show("gate_egress, another address", &same(GATE_EGRESS, &other));
    let dropped = same(GATE_INGRESS, &foreign);
    assert_eq!(dropped.action, TC_DROP);
    show("gate_ingress, VIP, closed", &dropped);
    tables.gates().set(0, 1, OWNER);
    tables.control().lease_end.store(clock::now() + 3_600_000_000_000);
    show("gate_ingress, VIP, open, TCP", &same(GATE_INGRESS, &tcp));
    show("gate_ingress, VIP, open, UDP (with tenure)", &same(GATE_INGRESS, &foreign));

    // Datagrams to a VIP are client traffic even on the heartbeat port, so remove the VIP from the
    // heartbeat address.
    programs.set_vips(&[]).expect("no VIP");
    let same = |program, frame: &[u8]| programs.run(program, frame, 100_000).expect("test run");
    // A heartbeat is accepted only once, so each one must be new.
    let heartbeats: Vec<_> =
        (1..=u64::from(ROUNDS)).map(|n| udp(&wire::to_bytes(&signed(&heartbeat(n))), unchecked())).collect();
    let answered = measure(&programs, HEARTBEAT_INGRESS, &heartbeats).expect("test run");
    show("beat_ingress, beat acknowledged", &answered);
    assert_eq!(tables.counters_view(0).expect("link 0").answered, u64::from(ROUNDS));
    let replayed = same(HEARTBEAT_INGRESS, &heartbeats[0]);
    show("beat_ingress, beat checked (a replay)", &replayed);
    tables.set_floor(VoterId(2), u64::MAX);
    let refused: Vec<_> =
        (1..=u64::from(ROUNDS)).map(|n| udp(&wire::to_bytes(&signed(&heartbeat(100_000 + n))), unchecked())).collect();
    show(
        "beat_ingress, beat recorded, floor infinite",
        &measure(&programs, HEARTBEAT_INGRESS, &refused).expect("test run"),
    );
    let acks: Vec<_> = (1..=u64::from(ROUNDS))
        .map(|n| {
            let stamp = clock::now() - u64::from(ROUNDS) + n;
            udp(&wire::to_bytes(&signed(&ack(3, n, stamp))), unchecked())
        })
        .collect();
    show(
        "beat_ingress, acknowledgement, lease renewed",
        &measure(&programs, HEARTBEAT_INGRESS, &acks).expect("test run"),
    );
    let unsigned = udp_ports(&tables.heartbeat(VoterId(2), 0, 1, &Default::default()), unchecked(), PORT, PORT);
    show(
        "beat_egress, stamped and signed",
        &measure(&programs, HEARTBEAT_EGRESS, &vec![unsigned; ROUNDS as usize]).expect("test run"),
    );
}

fn unchecked() -> FrameShape {
    FrameShape { no_checksum: true, ..FrameShape::default() }
}
