//! Moves a group back and forth under HTTP load through HAProxy. No request fails, no connection
//! breaks, and no SYN is retransmitted.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    load::{
        at_vips,
        http::{self, Load},
        proxy,
        record::Kind,
    },
    lock::Exclusive,
    scene::Scene,
    wait,
};

use super::{TIMEOUT, move_to, with_haproxy};

/// Each move takes about 10 s to drain. `cargo xtask bench move` runs more of them.
const MOVES: usize = 5;
/// The window, in nanoseconds, in which only the new owner may have responded.
const RECENT_WINDOW: u64 = 200_000_000;

fn moves(name: &str, target: SocketAddr) -> Result<()> {
    let _lock = Exclusive::take()?;
    move_back_and_forth(&mut with_haproxy(name)?, target, MOVES)
}

/// Runs `moves` moves under the standard load, and checks that no client is affected.
pub(super) fn move_back_and_forth(scene: &mut Scene, target: SocketAddr, moves: usize) -> Result<()> {
    let mut owner = scene.wait_until_steady(TIMEOUT)?;
    let spec = http::Spec::standard(target);
    let from = clock::now();
    let load = Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    for n in 1..=moves {
        // The previous drain has started a new worker, which the load would starve.
        proxy::raise_priority(&scene.lab)?;
        let (requested_at, to, before) = (clock::now(), 1 - owner, scene.counters()?);
        let output = move_to(scene, to).with_context(|| match load.report(from, clock::now()) {
            Ok(report) => format!("move {n}; so far the clients saw: {report}"),
            Err(error) => format!("move {n}; {error}"),
        })?;
        // Only the new owner serves new connections, including those that HAProxy told clients to
        // reopen.
        wait::until(TIMEOUT, "all requests to be answered by the new owner", || {
            let now = clock::now();
            std::thread::sleep(Duration::from_millis(50));
            let recent = load.report((now - RECENT_WINDOW).max(requested_at), now)?;
            let only_new_owner = BTreeSet::from([to]);
            Ok(recent.nodes(Kind::New) == only_new_owner && recent.nodes(Kind::Persistent) == only_new_owner)
        })
        .with_context(|| format!("move {n}: {output}"))?;
        let seen = load.report(requested_at, clock::now())?;
        eprintln!("move {n}: {}; {seen}", output.trim_end().replace('\n', "; "));
        scene.ensure_no_loss(&seen, &before).with_context(|| format!("move {n}: {output}"))?;
        owner = to;
    }
    let report = load.finish(from)?;
    eprintln!("{moves} moves: {report}");
    report.ensure_no_loss()?;
    // In every move, HAProxy hands over the connections by telling the clients to reconnect.
    ensure!(report.reopened > 0, "HAProxy never told a client to reconnect: {report}");
    Ok(())
}

// Support: services, real: HAProxy of Debian 13 and 14
// Tested: Switchovers under load. Only `cargo xtask haproxy` runs the test with these versions.
// Not tested: All other versions, including 2.4 and 2.8.
#[test]
fn moves_under_load_over_ipv4() -> Result<()> {
    moves("moves4", at_vips(proxy::PORT)[0])
}

#[test]
fn moves_under_load_over_ipv6() -> Result<()> {
    moves("moves6", at_vips(proxy::PORT)[1])
}
