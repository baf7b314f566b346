//! `database`: the writes that a replicated database loses, and for how long it accepts none.

use std::{io::Write as _, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::{
    baton::Profile,
    databases::{DatabaseSite, Engine, Fault, PeerTiming, patient_profile},
    lock::Exclusive,
};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};

/// A fault is repaired after this long, even if the writes have not resumed.
const LIMIT: Duration = Duration::from_secs(60);

/// Options of `database`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of faults of each kind under Baton.
    #[arg(long, default_value_t = 5)]
    trials: usize,
    /// Number of faults of each kind under Patroni and Sentinel.
    #[arg(long, default_value_t = 1)]
    peer_trials: usize,
    /// The settings of Patroni and Sentinel.
    #[arg(long, value_delimiter = ',', default_value = "default,tuned")]
    peer_timings: Vec<PeerTiming>,
    #[arg(long, value_delimiter = ',', default_value = "postgresql,mariadb,redis")]
    databases: Vec<Engine>,
    #[arg(long, value_delimiter = ',', default_value = "move,crash,freeze,power-cut,partition,replica-lost")]
    faults: Vec<Fault>,
    /// Baton's timing profile, or `patient` for a busy machine [default: the adaptive lease, as in the examples].
    #[arg(long)]
    profile: Option<String>,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

#[derive(serde::Serialize)]
struct Row {
    database: String,
    manager: &'static str,
    fault: String,
    confirmed: usize,
    /// The confirmed writes that are missing, or whose values have changed.
    lost: usize,
    /// How often a rebuild has set data aside.
    copies: usize,
    /// The longest time without a write in each trial, in ascending order. It is infinite if the
    /// writes resumed only after the repair.
    gaps_s: Vec<f64>,
}

fn measure(site: &mut DatabaseSite, manager: &'static str, fault: Fault, trials: usize) -> Result<Row> {
    let (database, before) = (format!("{:?}", site.engine), site.writer.confirmed());
    let (mut lost, mut gaps_s) = (0, Vec::new());
    let mut copies = 0;
    // The first start copies the primary too.
    site.wait_for_redundancy()?;
    take_copies(site)?;
    for _ in 0..trials {
        let gap = site.trial(fault, LIMIT)?.map_or(f64::INFINITY, |gap| gap.as_secs_f64());
        lost += site.writer.take_lost()?;
        eprintln!("{database} under {manager}, {fault:?}: {gap:.2} s without writes, {lost} lost so far");
        gaps_s.push(gap);
        copies += take_copies(site)?;
    }
    let primary = site.wait_for_redundancy()?;
    site.compare_servers(primary)?;
    gaps_s.sort_by(f64::total_cmp);
    Ok(Row {
        database,
        manager,
        fault: format!("{fault:?}"),
        confirmed: site.writer.confirmed() + lost - before,
        lost,
        copies,
        gaps_s,
    })
}

fn take_copies(site: &DatabaseSite) -> Result<usize> {
    Ok(site.take_diverged(0)?.lines().count() + site.take_diverged(1)?.lines().count())
}

/// Runs the benchmark, and fails if Baton has lost a confirmed write.
pub fn run(arguments: &Arguments) -> Result<()> {
    let (_lock, mut rows) = (Exclusive::take()?, Vec::new());
    let profile = match arguments.profile.as_deref() {
        None => Profile::adaptive(),
        Some("patient") => patient_profile(),
        Some(name) => Profile::named(name)?,
    };
    for &engine in &arguments.databases {
        let peers: &[&str] = match engine {
            Engine::PostgreSql => &["Patroni", "tuned Patroni"],
            Engine::Redis => &["Sentinel", "tuned Sentinel"],
            Engine::Paf | Engine::MariaDb => &[],
        };
        let peers = peers.iter().copied().zip([Some(PeerTiming::Default), Some(PeerTiming::Tuned)]);
        for (manager, timing) in [("Baton", None)].into_iter().chain(peers) {
            let trials = if timing.is_some() { arguments.peer_trials } else { arguments.trials };
            let mut site = match timing {
                _ if trials == 0 => continue,
                Some(timing) if !arguments.peer_timings.contains(&timing) => continue,
                Some(timing) => DatabaseSite::with_peer(engine, timing)?,
                None => DatabaseSite::with_baton(engine, profile.clone())?,
            };
            for &fault in &arguments.faults {
                let row = measure(&mut site, manager, fault, trials);
                rows.push(site.with_logs(row)?);
            }
        }
    }
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header([
        "database",
        "manager",
        "fault",
        "lost writes",
        "copies set aside",
        "median gap, s",
        "worst gap, s",
    ]);
    for Row { database, manager, fault, confirmed, lost, copies, gaps_s } in &rows {
        let [median, worst] = [gaps_s.len() / 2, gaps_s.len() - 1].map(|at| format!("{:.2}", gaps_s[at]));
        table.add_row([
            database,
            *manager,
            fault,
            &format!("{lost} of {confirmed}"),
            &copies.to_string(),
            &median,
            &worst,
        ]);
    }
    eprintln!("{table}");
    if arguments.json {
        writeln!(std::io::stdout(), "{}", serde_json::json!({ "rows": rows }))?;
    }
    ensure!(rows.iter().all(|row| row.manager != "Baton" || row.lost == 0), "confirmed writes were lost under Baton");
    Ok(())
}
