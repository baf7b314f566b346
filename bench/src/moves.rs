//! `move`: the effect of a switchover on clients under load, for Baton, keepalived and Pacemaker.
//!
//! Each trial has a new pair, HAProxy on both nodes, and the standard load. The baseline is a
//! period of the same length with the same clients, immediately before the switchover.

use std::{fmt, str::FromStr, thread, time::Duration};

use anyhow::{Context, Error, Result, anyhow, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, Profile},
    keepalived::Keepalived,
    load::{
        Proxied,
        http::{self, Load},
        proxy,
        record::Kind,
        report::Report,
    },
    lock::Exclusive,
    pacemaker::{Method, Pacemaker},
    scene::Scene,
    system::System,
    topology::{Spec, VIP4},
    wait,
};
use rand::{rngs::SmallRng, seq::SliceRandom};

use crate::{
    cpu_times::CpuTimes,
    moves_killed,
    moves_report::{self, Cells, Sample},
    moves_steering,
};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The time between opening the last connection and the start of the baseline.
const SETTLE: Duration = Duration::from_millis(500);
/// The time over which the persistent connections are opened.
const RAMP: Duration = Duration::from_secs(1);
/// Requests time out after the default of `--seconds`. Measuring this much longer counts those that
/// the switchover leaves without a response.
const OVERTIME: Duration = Duration::from_millis(500);

/// Options of `move`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Number of switchovers per row, each in a new cluster.
    #[arg(long, default_value_t = 5)]
    trials: u32,
    /// Number of persistent connections, each sending a request every 50 ms.
    #[arg(long, default_value_t = 500)]
    kept: usize,
    /// Number of new connections per second.
    #[arg(long, default_value_t = 200)]
    new: u32,
    /// Seconds to measure before the switchover (the baseline) and after it.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Rows to run, such as `baton/move,keepalived-0.01s/stop` (default: all).
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Number of times to kill HAProxy on the owner (Baton only); 0 skips this test.
    #[arg(long, default_value_t = 10)]
    kills: u32,
    /// Number of requests for measuring the latency of forwarding; 0 skips the forwarding tests.
    #[arg(long, default_value_t = 5_000)]
    questions: usize,
    /// Number of direct uploads, and of forwarded uploads.
    #[arg(long, default_value_t = 10)]
    uploads: usize,
    /// Baton's timing profile: default, quick or fast [default: the lease adapts].
    #[arg(long)]
    profile: Option<String>,
    /// Print one JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// A system and the method by which an operator requests a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Row {
    /// `baton move`.
    Baton,
    /// `baton move`, without a soft stop of the old HAProxy.
    BatonLeave,
    /// Stops keepalived on the owner. It advertises every 10 ms, at real-time priority.
    KeepalivedStop,
    /// Lowers the owner's VRRP priority, with the timing of [`Self::KeepalivedStop`].
    KeepalivedPriority,
    /// Stops keepalived on the owner. It advertises at its default interval of one second.
    KeepalivedDefault,
    /// `crm_resource --move`.
    PacemakerMove,
    /// Puts the owner in standby mode.
    PacemakerStandby,
}

const ROWS: [(Row, &str, &str); 7] = [
    (Row::Baton, "baton", "move"),
    (Row::BatonLeave, "baton", "move-leave"),
    (Row::KeepalivedStop, "keepalived-0.01s", "stop"),
    (Row::KeepalivedPriority, "keepalived-0.01s", "priority"),
    (Row::KeepalivedDefault, "keepalived-1s", "stop"),
    (Row::PacemakerMove, "pacemaker", "move"),
    (Row::PacemakerStandby, "pacemaker", "standby"),
];

impl Row {
    /// Returns the names of the system and the method.
    pub fn names(self) -> (&'static str, &'static str) {
        ROWS.iter().find(|(row, ..)| *row == self).map_or(("?", "?"), |(_, system, method)| (system, method))
    }

    fn system(self, profile: &Profile) -> Box<dyn System> {
        let pair = || Baton::new(profile.clone()).network_pair();
        match self {
            Self::Baton => Box::new(pair().with_haproxy("")),
            Self::BatonLeave => Box::new(pair().with_haproxy("drain = \"leave\"")),
            Self::KeepalivedStop => Box::new(Keepalived::fastest_realtime()),
            Self::KeepalivedPriority => Box::new(Keepalived::fastest_realtime().moved_by_priority()),
            Self::KeepalivedDefault => Box::new(Keepalived::default_setting()),
            Self::PacemakerMove => Box::new(Pacemaker::new(Method::Move)),
            Self::PacemakerStandby => Box::new(Pacemaker::new(Method::Standby)),
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (system, method) = self.names();
        write!(f, "{system}/{method}")
    }
}

impl FromStr for Row {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let all = || ROWS.map(|(row, ..)| row.to_string()).join(", ");
        let result = ROWS.iter().find(|(row, ..)| row.to_string() == text);
        result.map(|(row, ..)| *row).ok_or_else(|| anyhow!("unknown row `{text}`; expected one of: {}", all()))
    }
}

/// Runs the benchmark.
pub fn run(arguments: &Arguments) -> Result<()> {
    let _lock = Exclusive::take()?;
    let profile = arguments.profile.as_deref().map_or(Ok(Profile::adaptive()), Profile::named)?;
    let rows = if arguments.rows.is_empty() { ROWS.map(|(row, ..)| row).to_vec() } else { arguments.rows.clone() };
    let mut cells = Cells::new();
    let mut random = rand::make_rng::<SmallRng>();
    for round in 1..=arguments.trials {
        let mut order = rows.clone();
        order.shuffle(&mut random);
        for row in order {
            let cell = cells.entry(row).or_default();
            match trial(row, &profile, arguments) {
                Ok(sample) => {
                    eprintln!("round {round} of {}: {row}: {}", arguments.trials, sample.moved);
                    eprintln!("  {}", sample.summary());
                    cell.samples.push(sample);
                }
                Err(error) => {
                    eprintln!("round {round} of {}: {row}: failed: {}", arguments.trials, first_lines(&error));
                    cell.failed += 1;
                }
            }
        }
    }
    let killed = (arguments.kills > 0)
        .then(|| moves_killed::trials(&profile, arguments.kills, arguments.kept, arguments.new))
        .and_then(|result| log_failure("killing HAProxy", result));
    let steering = (arguments.questions > 0)
        .then(|| moves_steering::measure(&profile, arguments.questions, arguments.uploads))
        .and_then(|result| log_failure("forwarding", result));
    moves_report::print_table(&cells, killed.as_ref());
    if let Some(steering) = steering {
        steering.print();
    }
    if arguments.json {
        moves_report::print_json(&cells, killed.as_ref())?;
    }
    let trials_requested = arguments.trials > 0;
    ensure!(
        !trials_requested || cells.values().any(|cell| !cell.samples.is_empty()),
        "no trial produced a result; see the errors above"
    );
    Ok(())
}

/// Logs the failure of one part of the benchmark, so that the other parts can still be reported.
fn log_failure<T>(part: &str, result: Result<T>) -> Option<T> {
    result.inspect_err(|error| eprintln!("{part}: failed: {}", first_lines(error))).ok()
}

/// Returns the first line of an error and of each of its causes, which may contain whole logs.
pub fn first_lines(error: &Error) -> String {
    let lines = error.chain().map(|e| e.to_string().lines().next().unwrap_or_default().to_owned());
    lines.collect::<Vec<_>>().join(": ")
}

/// Measures one switchover in a new cluster.
fn trial(row: Row, profile: &Profile, arguments: &Arguments) -> Result<Sample> {
    let is_baton = matches!(row, Row::Baton | Row::BatonLeave);
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("move") })?;
    let builder = if is_baton { builder.with_gateway()? } else { builder };
    let proxied = if is_baton { Proxied::BySystem } else { Proxied::ByLab };
    let mut scene = builder.with_load(proxied).start(row.system(profile))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let usual = http::Spec::standard((VIP4, proxy::PORT).into());
    let spec = http::Spec { persistent: arguments.kept, new_per_second: arguments.new, ramp: RAMP, ..usual };
    let load = Load::start(&scene.client()?, spec.clone())?;
    load.ready(&spec, TIMEOUT)?;
    thread::sleep(SETTLE);

    let span = Duration::from_secs(arguments.seconds);
    let begin = clock::now();
    thread::sleep(span);
    let requested = clock::now();
    let cpus = CpuTimes::read()?;
    scene.system.planned_move(&scene.lab, owner, 1 - owner)?;
    thread::sleep(span + OVERTIME);
    let moved = |report: &Report| report.nodes(Kind::New).contains(&(1 - owner));
    // Extend the measurement until a slow switchover has completed.
    let end =
        wait::until_some(scene.system.failover_timeout(), "new connections to be answered by the other node", || {
            let now = clock::now();
            let has_moved = moved(&load.report(now.saturating_sub(1_000_000_000), now)?);
            if !has_moved {
                thread::sleep(Duration::from_millis(200));
            }
            Ok(has_moved.then_some(now))
        })
        .context("the VIP did not move")?;
    Ok(Sample {
        connections: spec.persistent,
        baseline: load.report(begin, requested)?,
        moved: load.report(requested, end)?,
        baseline_stall_ns: scene.stall.worst(begin, requested),
        stall_ns: scene.stall.worst(requested, end),
        busy_percent: cpus.busy_percent_since()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_names_round_trip() {
        for (row, ..) in ROWS {
            assert_eq!(row.to_string().parse::<Row>().unwrap(), row);
        }
        assert!("baton".parse::<Row>().is_err());
    }
}
