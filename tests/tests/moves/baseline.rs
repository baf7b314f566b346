//! Validates the load generator: it loses nothing without a move, and it detects the connections
//! that a move without steering breaks.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use baton_host::clock;
use baton_lab::{
    keepalived::Keepalived,
    load::{
        Proxied, at_vips, bulk,
        bulk::{DEFAULT_BYTES, Direction, Transfer},
        http::Load,
        idle::IdleConnections,
        proxy,
        record::Kind,
        udp,
    },
    lock::Exclusive,
    scene::Scene,
    topology::{Spec, VIP4},
    wait,
};

use super::{TIMEOUT, dual_stack_load};

/// Starts keepalived with its default timing. With 10 ms advertisements, a short stall would cause
/// a failover.
fn keepalived() -> Result<Scene> {
    let spec = Spec { arbiter: false, ..Spec::standard("load") };
    Scene::builder(spec)?.with_load(Proxied::ByLab).start(Box::new(Keepalived::default_setting()))
}

#[test]
fn without_a_move_nothing_is_lost() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = keepalived()?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;

    let mut idle = IdleConnections::open(&client, at_vips(proxy::PORT)[0], 20)?;
    let flows = udp::Flows::start(&client, (VIP4, udp::PORT).into(), 20, Duration::from_millis(50))?;
    let from = clock::now();
    let loads = dual_stack_load().map(|spec| (Load::start(&client, spec.clone()), spec));
    let mut running = Vec::new();
    for (load, spec) in loads {
        let load = load?;
        load.ready(&spec, TIMEOUT)?;
        running.push(load);
    }
    for direction in [Direction::Upload, Direction::Download] {
        let target = at_vips(proxy::PORT)[usize::from(direction == Direction::Download)];
        let spec = bulk::Spec { target, direction, bytes: DEFAULT_BYTES, rate_limit: None };
        let done = Transfer::start(&client, spec)?.finish()?;
        eprintln!("{direction:?}: {:.0} MiB/s", done.rate / f64::from(1 << 20));
    }
    thread::sleep(Duration::from_secs(5));
    for load in running {
        let report = load.finish(from)?;
        eprintln!("{report}");
        report.ensure_no_loss()?;
        ensure!(report.reopened == 0, "the proxy closed connections without a move: {report}");
        for kind in [Kind::Persistent, Kind::New] {
            ensure!(report.nodes(kind).into_iter().eq([owner]), "another node answered: {report}");
        }
        ensure!(report.seconds.iter().any(|second| second.answered > 1_000), "the load is too low: {report}");
    }
    let failed = idle.exchange("still there?");
    ensure!(failed.is_empty(), "idle connections broke: {failed:?}");
    let report = flows.finish()?;
    eprintln!("{report:?}");
    ensure!(report.sent > 1_000 && report.lost + report.refused + report.strayed == 0, "{report:?}");
    Ok(())
}

#[test]
fn load_detects_connections_broken_by_a_keepalived_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = keepalived()?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;
    let mut idle = IdleConnections::open(&client, at_vips(proxy::PORT)[0], 5)?;
    let spec = dual_stack_load()[0].clone().scaled(0.2);
    let from = clock::now();
    let load = Load::start(&client, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    let transfer = bulk::Spec {
        target: at_vips(proxy::PORT)[0],
        direction: Direction::Upload,
        bytes: DEFAULT_BYTES,
        rate_limit: Some(20 << 20),
    };
    let transfer = Transfer::start(&client, transfer)?;
    wait::until(TIMEOUT, "the upload to be under way", || Ok(transfer.moved() > 1 << 20))?;
    let requested_at = clock::now();
    scene.system.planned_move(&scene.lab, owner, 1 - owner)?;
    wait::until(TIMEOUT, "new connections to be answered by the other node", || {
        Ok(load.first_response(requested_at, Kind::New, 1 - owner).is_some())
    })?;
    thread::sleep(Duration::from_secs(1));
    let report = load.finish(from)?;
    eprintln!("{report}");
    ensure!(report.broken >= spec.persistent as u64, "long-lived connections unexpectedly survived: {report}");
    ensure!(report.ensure_no_loss().is_err());
    // All connections were reopened, and the other node serves them.
    ensure!(report.nodes(Kind::Persistent).contains(&(1 - owner)), "the load did not continue: {report}");
    ensure!(idle.exchange("still there?").len() == idle.len(), "an idle connection unexpectedly survived");
    ensure!(transfer.finish().is_err(), "the upload unexpectedly survived");
    Ok(())
}
