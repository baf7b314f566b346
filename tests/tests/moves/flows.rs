//! Tests UDP flows during a drain. Existing flows stay on the old owner, and new flows go to the
//! new owner.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    load::{
        at_vips,
        udp::{self, Flows, Report},
    },
    lock::Exclusive,
    scene::CounterSnapshot,
    scene::Scene,
};

use super::{TIMEOUT, divert_to, wait_until_drained, without_haproxy};

const COUNT: usize = 20;
const SEND_INTERVAL: Duration = Duration::from_millis(50);

fn assert_served_only_by(report: &Report, node: usize) -> Result<()> {
    let nothing_lost = report.lost + report.refused + report.strayed == 0;
    let by: Vec<_> = report.by_node.keys().map(|node| usize::from(*node)).collect();
    ensure!(nothing_lost && report.sent > 0 && by == [node], "node {node} did not serve all flows: {report:?}");
    Ok(())
}

/// Returns the drop counters and the logs, for a failure message.
fn diagnostics(scene: &mut Scene, before: &CounterSnapshot) -> String {
    let lost = scene.describe_losses_since(before).unwrap_or_else(|error| format!("{error:#}\n"));
    format!("{lost}the members' logs:\n{}", scene.system.logs())
}

#[test]
fn udp_flows_stay_on_their_original_node() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("flows", 15)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (client, before) = (scene.client()?, scene.counters()?);
    let start = || at_vips(udp::PORT).map(|target| Flows::start(&client, target, COUNT, SEND_INTERVAL));
    let old = start();
    thread::sleep(Duration::from_secs(1));
    divert_to(&scene, 1 - owner)?;
    let new = start();
    thread::sleep(Duration::from_secs(3));
    for flows in new {
        assert_served_only_by(&flows?.finish()?, 1 - owner).with_context(|| diagnostics(&mut scene, &before))?;
    }
    for flows in old {
        assert_served_only_by(&flows?.finish()?, owner).with_context(|| diagnostics(&mut scene, &before))?;
    }
    wait_until_drained(&scene)?;
    let after = start();
    thread::sleep(Duration::from_secs(1));
    for flows in after {
        assert_served_only_by(&flows?.finish()?, 1 - owner).with_context(|| diagnostics(&mut scene, &before))?;
    }
    Ok(())
}
