//! The usual load through HAProxy during moves to and fro: no request fails, no connection breaks, no SYN is sent
//! twice.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    load::{
        http::{self, Load},
        proxy,
        record::Kind,
        stage::{Stage, at_vips},
    },
    lock::Exclusive,
    wait,
};

use super::{LIMIT, move_to, with_haproxy};

/// Each takes some 10 s, until the old connections have ended; `cargo xtask bench move` has more.
const MOVES: usize = 5;
/// New connections of so long a time are looked at.
const RECENT: u64 = 200_000_000;

fn moves(name: &str, target: SocketAddr) -> Result<()> {
    let _one = Exclusive::take()?;
    to_and_fro(&mut with_haproxy(name)?, target, MOVES)
}

/// So many moves under the usual load, of which no client may notice one.
pub(super) fn to_and_fro(stage: &mut Stage, target: SocketAddr, moves: usize) -> Result<()> {
    let mut owner = stage.steady(LIMIT)?;
    let spec = http::Spec::usual(target);
    let from = clock::now();
    let load = Load::start(&stage.client()?, spec.clone())?;
    load.ready(&spec, LIMIT)?;
    for n in 1..=moves {
        let (ordered, to, before) = (clock::now(), 1 - owner, stage.counted()?);
        let said = move_to(stage, to).with_context(|| match load.report(from, clock::now()) {
            Ok(report) => format!("move {n}; so far the clients saw: {report}"),
            Err(error) => format!("move {n}; {error}"),
        })?;
        // New connections, and those that HAProxy asked to open anew, are the new owner's alone.
        wait::until(LIMIT, "all requests to be answered by the new owner", || {
            let now = clock::now();
            std::thread::sleep(Duration::from_millis(50));
            let recent = load.report((now - RECENT).max(ordered), now)?;
            let alone = BTreeSet::from([to]);
            Ok(recent.nodes(Kind::Fresh) == alone && recent.nodes(Kind::Kept) == alone)
        })
        .with_context(|| format!("move {n}: {said}"))?;
        let seen = load.report(ordered, clock::now())?;
        eprintln!("move {n}: {}; {seen}", said.trim_end().replace('\n', "; "));
        stage.nothing_lost(&seen, &before).with_context(|| format!("move {n}: {said}"))?;
        owner = to;
    }
    let report = load.finish(from)?;
    eprintln!("{moves} moves: {report}");
    report.nothing_lost()?;
    // Every connection was handed over at every move, in order, and asked for it.
    ensure!(report.reopened > 0, "HAProxy never asked anybody to open anew: {report}");
    Ok(())
}

#[test]
fn moves_under_load_over_ipv4() -> Result<()> {
    moves("moves4", at_vips(proxy::PORT)[0])
}

#[test]
fn moves_under_load_over_ipv6() -> Result<()> {
    moves("moves6", at_vips(proxy::PORT)[1])
}
