//! `rollout`: what a good and a bad `baton config apply` cost a client.

use std::{
    fs,
    io::Write as _,
    time::{Duration, Instant, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    baton::{Baton, Profile},
    lock::Exclusive,
    wait,
    web_site::{NODE_CHECK, OWNER_CHECK, WebSite, page_rule},
};
use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(90);

/// Options of `rollout`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of changes of each kind.
    #[arg(long, default_value_t = 5)]
    trials: usize,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    File,
    Setting,
    Restart,
    FailsOnStandby,
    FailsOnOwner,
}

const CHANGES: [(Change, &str); 5] = [
    (Change::File, "good haproxy.cfg"),
    (Change::Setting, "good setting"),
    (Change::Restart, "good setting that restarts the agents"),
    (Change::FailsOnStandby, "fails on the standby"),
    (Change::FailsOnOwner, "fails only on the owner"),
];

/// The sums of the requests, and the worst times of all trials in seconds.
#[derive(Default, serde::Serialize)]
struct Row {
    trials: usize,
    requests: u64,
    lost: u64,
    command_s: f64,
    gap_s: f64,
    after_check_s: f64,
}

/// Returns the argument of `baton config apply`.
fn argument(site: &WebSite, change: Change, original: &str, trial: usize) -> Result<String> {
    let (after, setting) = match change {
        Change::File => return site.carry_rules(&format!("{} # {trial}", page_rule("first"))),
        Change::FailsOnStandby | Change::FailsOnOwner => return site.carry_rules(""),
        Change::Setting => ("[[group]]\n", "migration_threshold"),
        Change::Restart => ("[[group.haproxy]]\n", "restarts"),
    };
    let path = site.scene.lab.dir().path().join("draft.toml");
    fs::write(&path, original.replace(after, &format!("{after}{setting} = {}\n", 4 + trial % 2)))?;
    Ok(path.display().to_string())
}

/// Returns the time of day of the first failure of a check after `since`.
fn check_failed_at(site: &WebSite, since: Duration) -> Result<Duration> {
    let events = Baton::command(&site.scene.lab, &site.scene.lab.nodes[0], &["events", "--cluster", "--json"])?;
    let failures =
        events.lines().flat_map(serde_json::from_str::<Value>).filter(|event| event["what"] == "resource_failed");
    let times = failures.filter_map(|event| event["wall_ns"].as_u64().map(Duration::from_nanos));
    times.filter(|time| *time > since).min().context("no check has failed")
}

fn measure(change: Change, trials: usize) -> Result<Row> {
    let check = if change == Change::FailsOnOwner { OWNER_CHECK } else { NODE_CHECK };
    let site = WebSite::start("rollout", Baton::new(Profile::adaptive()).accepting_changes(), check)?;
    let (lab, mut row) = (&site.scene.lab, Row::default());
    let original = fs::read_to_string(Baton::dir(lab, &lab.nodes[0]).join("baton.toml"))?;
    for trial in 0..trials {
        wait::until(TIMEOUT, "a standby", || {
            Ok(Baton::command(lab, &lab.nodes[0], &["status"])?.contains("Health: OK"))
        })?;
        let (argument, since) = (argument(&site, change, &original, trial)?, UNIX_EPOCH.elapsed()?);
        let (took, visits) = site.visit(|| {
            let began = Instant::now();
            let output =
                Baton::build_command(lab, &lab.nodes[0], &["config", "apply", "--yes", &argument])?.output()?;
            let (took, is_bad) = (began.elapsed(), matches!(change, Change::FailsOnStandby | Change::FailsOnOwner));
            ensure!(output.status.code() == Some(i32::from(is_bad)), "{output:?}");
            site.wait_for_page("first").map(|()| took)
        })?;
        row.trials += 1;
        row.requests += visits.requests;
        row.lost += visits.failures;
        row.command_s = row.command_s.max(took.as_secs_f64());
        row.gap_s = row.gap_s.max(visits.longest_gap.as_secs_f64());
        if change == Change::FailsOnOwner {
            row.after_check_s =
                row.after_check_s.max(visits.gap_ended.saturating_sub(check_failed_at(&site, since)?).as_secs_f64());
        }
    }
    Ok(row)
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut table, mut rows) = (Table::new(), serde_json::Map::new());
    table.load_style(UTF8_FULL_CONDENSED).set_header([
        "change",
        "lost requests",
        "command, s",
        "gap, s",
        "gap after the check, s",
    ]);
    for (change, name) in CHANGES {
        let row = measure(change, arguments.trials)?;
        let times = [row.command_s, row.gap_s, row.after_check_s].map(|seconds| format!("{seconds:.2}"));
        table.add_row([name.to_owned(), format!("{} of {}", row.lost, row.requests)].into_iter().chain(times));
        rows.insert(name.to_owned(), json!(row));
    }
    eprintln!(
        "{table}\nThe times are the worst of {} trials. Each of the two nodes settles for 3 s.",
        arguments.trials
    );
    if arguments.json {
        writeln!(std::io::stdout(), "{}", json!(rows))?;
    }
    Ok(())
}
