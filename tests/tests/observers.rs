//! Tests the lab's observers: each of them must detect two owners that a test forces.

use std::{net::IpAddr, time::Duration};

use anyhow::{Result, ensure};
use baton_host::clock;
use baton_lab::{
    addresses::AddressRecorder,
    lock::Exclusive,
    overlap::{conflicts, overlap_ns},
    probe::Probe,
    responder::Responder,
    scene::Scene,
    stall::StallMeter,
    topology::{Lab, Spec, VIP4, VIP6},
    wait,
    wire::WireObserver,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const MILLISECOND: u64 = 1_000_000;

#[test]
fn two_nodes_that_are_forced_to_answer_are_seen() -> Result<()> {
    let _lock = Exclusive::take()?;
    let lab = Scene::builder(Spec { arbiter: false, ..Spec::standard("two-owners") })?.lab;
    let recorder = AddressRecorder::start(&lab)?;
    let wire = WireObserver::start(&lab, &Lab::vips())?;
    let start = clock::now();
    let add = format!("address add {VIP4}/24 dev front0\naddress add {VIP6}/64 dev front0 nodad");

    lab.nodes[0].ns.ip(&add)?;
    for vip in Lab::vips() {
        wait::until(TIMEOUT, "the first node to answer", || Ok(wire.answering(vip, 50 * MILLISECOND) == [0]))?;
        ensure!(
            conflicts(&wire.tenures(vip, start, clock::now())).is_empty(),
            "a single owner was reported as a conflict"
        );
    }
    lab.nodes[1].ns.ip(&add)?;
    for vip in Lab::vips() {
        wait::until(TIMEOUT, "both nodes to answer", || Ok(wire.answering(vip, 50 * MILLISECOND) == [0, 1]))?;
        wait::until(TIMEOUT, "an overlap on the wire", || {
            Ok(overlap_ns(&wire.tenures(vip, start, clock::now())) > 20 * MILLISECOND)
        })?;
        ensure!(!conflicts(&wire.tenures(vip, start, clock::now())).is_empty());
        wait::until(TIMEOUT, "two holders of an address", || {
            Ok(overlap_ns(&recorder.tenures(vip, clock::now())) > 20 * MILLISECOND)
        })?;
    }
    lab.nodes[0].ns.ip(&add.replace("add ", "del ").replace(" nodad", ""))?;
    for vip in Lab::vips() {
        wait::until(TIMEOUT, "only the second node to answer", || Ok(wire.answering(vip, 50 * MILLISECOND) == [1]))?;
    }
    Ok(())
}

#[test]
fn probe_counts_losses_and_identifies_the_responder() -> Result<()> {
    let _lock = Exclusive::take()?;
    let lab = Scene::builder(Spec { arbiter: false, ..Spec::standard("probe") })?.lab;
    let vip = IpAddr::V4(VIP4);
    let _responders = [Responder::start(&lab.nodes[0].ns, vip, 0)?, Responder::start(&lab.nodes[1].ns, vip, 1)?];
    let meter = StallMeter::start()?;
    lab.nodes[0].ns.ip(&format!("address add {VIP4}/24 dev front0"))?;
    let probe = Probe::start(&lab.client()?.ns, vip, MILLISECOND)?;
    wait::until(TIMEOUT, "the first node to serve", || Ok(probe.steady_owner(50 * MILLISECOND) == Some(0)))?;

    let cut = clock::now();
    lab.network_faults().cut_off("lb1", &["front"])?;
    wait::until(TIMEOUT, "lost probes", || Ok(probe.report(cut, clock::now()).lost > 50))?;
    lab.network_faults().heal()?;
    wait::until(TIMEOUT, "the first node to serve again", || Ok(probe.steady_owner(50 * MILLISECOND) == Some(0)))?;
    let report = probe.report(cut, clock::now());
    ensure!(report.lost > 50 && report.gap_ns > 40 * MILLISECOND, "the cut was not seen: {report:?}");
    ensure!(report.lost < report.sent && report.owners == [0], "the recovery was not seen: {report:?}");
    ensure!(meter.worst(cut, cut) <= meter.worst(0, clock::now()));
    Ok(())
}

#[test]
fn an_answer_that_the_probe_has_not_collected_yet_is_not_lost() -> Result<()> {
    let _lock = Exclusive::take()?;
    let lab = Scene::builder(Spec { arbiter: false, ..Spec::standard("probe-slow") })?.lab;
    let vip = IpAddr::V4(VIP4);
    let _responder = Responder::start(&lab.nodes[0].ns, vip, 0)?;
    lab.nodes[0].ns.ip(&format!("address add {VIP4}/24 dev front0"))?;
    // Between two requests, the probe is as inactive as if it had been descheduled.
    let probe = Probe::start(&lab.client()?.ns, vip, 500 * MILLISECOND)?;
    let first = wait::until_some(TIMEOUT, "a response", || Ok(probe.first_response(0)))?;
    for _ in 0..3 {
        let report = probe.report(first.at, clock::now());
        ensure!(report.lost == 0, "probes were counted as lost: {report:?}");
    }
    Ok(())
}
