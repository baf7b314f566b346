//! The output of a run: one line per step, a summary table, or one JSON object.

use std::{collections::BTreeMap, time::Duration};

use baton_types::ids::Nanos;
use comfy_table::{CellAlignment, Table, presets::ASCII_MARKDOWN};
use serde::{Deserialize, Serialize};

use super::{
    cases::{Expected, kinds},
    gaps::GapCause,
    run::{Failure, Plan, Run},
    schedule::Step,
    step::{FAILOVER_TIMEOUT, Outcome, REPAIR_TIMEOUT, Ranks},
};
use crate::{
    oracle::operator::Tally,
    spread::{Spread, ms},
};

/// Returns the description and the header of the columns that [`line`] prints.
pub fn legend() -> String {
    format!(
        "case     each fault and its target; overlapping faults are joined by +\n\
         wait     delay before the fault, ms\n\
         apart    time between two faults, ms\n\
         hold     duration of the fault after it has taken effect, ms\n\
         expect   moves: failover; stays: no failover; serves: either node serves; stops: no node serves\n\
         owner    owner before the fault and after the repair\n\
         fault    client's longest gap before the repair, ms; – if no node was expected to serve;\n\
         \x20        no rank: some flows were misrouted, after a warning that no route rank is left\n\
         repair   client's longest gap after the repair, ms\n\
         split    time during which two nodes served the VIP, ms\n\
         stall    longest stall of the test machine, ms; * marks a tolerated failover that it caused\n\n\
         {:>4}  {:<36} {:>4} {:>5} {:>5}  {:<6} {:<9} {:>8} {:>8} {:>5} {:>7}",
        "step", "case", "wait", "apart", "hold", "expect", "owner", "fault", "repair", "split", "stall"
    )
}

/// Formats one step in fixed-width columns, with the cause of a gap on a second line.
pub fn line(outcome: &Outcome) -> String {
    let Outcome { step, owners: (before, after), .. } = outcome;
    let apart = if step.case.faults.len() > 1 { step.spacing.as_millis().to_string() } else { "–".to_owned() };
    let cause = match outcome.gap_cause {
        Some(cause) => format!("\n      cause of the gap: {}", cause.description()),
        None => String::new(),
    };
    let unserved = if outcome.ranks == Ranks::Misrouted { "no rank" } else { "–" };
    format!(
        "{:>4}  {:<36} {:>4} {apart:>5} {:>5}  {:<6} {:<9} {:>8} {:>8} {:>5} {:>6}{}{cause}",
        step.number,
        step.case.text(),
        step.delay.as_millis(),
        step.hold.as_millis(),
        step.case.expected.name(),
        format!("lb{} lb{}", before + 1, after + 1),
        outcome.fault_ns.map_or_else(|| unserved.to_owned(), format_ms),
        format_ms(outcome.repair_ns),
        format_ms(outcome.overlap_ns),
        format_ms(outcome.stall_ns),
        if outcome.excused { "*" } else { " " }
    )
}

/// The data of one fault for the summary table. It is one line in the `--record` file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultRecord {
    kind: String,
    must: String,
    /// See [`Outcome::fault_ns`].
    fault_ns: Option<Nanos>,
    repair_ns: Nanos,
    overlap_ns: Nanos,
    #[serde(default)]
    excused: bool,
}

impl From<&Outcome> for FaultRecord {
    fn from(outcome: &Outcome) -> Self {
        Self {
            kind: outcome.step.case.kind().to_owned(),
            must: outcome.step.case.expected.name().to_owned(),
            fault_ns: outcome.fault_ns,
            repair_ns: outcome.repair_ns,
            overlap_ns: outcome.overlap_ns,
            excused: outcome.excused,
        }
    }
}

/// The summary of one kind of fault with one expected outcome.
#[derive(Debug, PartialEq, Serialize)]
struct Row {
    kind: String,
    must: String,
    count: usize,
    fault_ms: Option<Spread>,
    repair_ms: Spread,
    overlap_ms: f64,
}

fn rows(faults: &[FaultRecord]) -> Vec<Row> {
    let order = kinds();
    let mut groups: BTreeMap<(usize, &str, &str), Vec<&FaultRecord>> = BTreeMap::new();
    for fault in faults {
        let position = order.iter().position(|kind| *kind == fault.kind).unwrap_or(order.len());
        groups.entry((position, &fault.kind, &fault.must)).or_default().push(fault);
    }
    let row = |((_, kind, must), faults): ((usize, &str, &str), Vec<&FaultRecord>)| {
        Some(Row {
            kind: kind.to_owned(),
            must: must.to_owned(),
            count: faults.len(),
            fault_ms: Spread::of(faults.iter().filter_map(|f| f.fault_ns).collect()),
            repair_ms: Spread::of(faults.iter().map(|f| f.repair_ns).collect())?,
            overlap_ms: ms(faults.iter().map(|f| f.overlap_ns).sum()),
        })
    };
    groups.into_iter().filter_map(row).collect()
}

/// Formats the summary as the Markdown table that the documentation uses.
pub fn table(faults: &[FaultRecord]) -> String {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header([
        "fault",
        "expected",
        "count",
        "after the fault, ms: median",
        "worst",
        "after the repair, ms: median",
        "worst",
        "split brain, ms",
    ]);
    for row in rows(faults) {
        let pair = |spread: &Spread| [format!("{:.1}", spread.median), format!("{:.1}", spread.worst)];
        let [fault, fault_worst] = row.fault_ms.as_ref().map_or_else(|| ["–".to_owned(), "–".to_owned()], pair);
        let [repair, repair_worst] = pair(&row.repair_ms);
        let count = row.count.to_string();
        let overlap = format!("{:.1}", row.overlap_ms);
        table.add_row([&row.kind, &row.must, &count, &fault, &fault_worst, &repair, &repair_worst, &overlap]);
    }
    for column in table.column_iter_mut().skip(2) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    let excused = faults.iter().filter(|fault| fault.excused).count();
    format!(
        "{table}\n\n{} faults; {excused} unnecessary failovers caused by stalls of the test machine\n",
        faults.len()
    )
}

/// Describes the results of the commands, and how often the route ranks ran out.
pub fn totals(plan: Plan, run: &Run) -> String {
    if !plan.routed {
        return run.commands.to_string();
    }
    let count = |ranks: Ranks| run.outcomes.iter().filter(|outcome| outcome.ranks == ranks).count();
    let (exhausted, misrouted) = (count(Ranks::Exhausted) + count(Ranks::Misrouted), count(Ranks::Misrouted));
    format!("{}\n{exhausted} faults hit a group without a spare rank; {misrouted} misrouted flows", run.commands)
}

/// Describes the agents' initial and peak resource usage.
pub fn footprints(run: &Run) -> String {
    let Some((first, peak)) = run.footprints else { return String::new() };
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    format!(
        "Highest usage per agent: {:.1} MiB, {} open files and {} threads initially; {:.1} MiB, {} and {} at peak.\n",
        mib(first.memory),
        first.files,
        first.threads,
        mib(peak.memory),
        peak.files,
        peak.threads
    )
}

/// Returns the commands that rerun the same schedule, and the failed step on its own.
pub fn rerun_command(plan: Plan, step: Option<&Step>) -> String {
    let minutes = plan.time.as_secs().div_ceil(60);
    let command = format!(
        "cargo xtask chaos --minutes {minutes} --seed {}{}",
        plan.seed,
        if plan.routed { " --routed" } else { "" }
    );
    match step {
        Some(step) => format!("{command}\nonly that step: {command} --from {0} --steps 1", step.number),
        None => command,
    }
}

/// Formats a failure for the terminal.
pub fn failure(plan: Plan, failure: &Failure) -> String {
    let Failure { step, error, logs } = failure;
    let at = step.as_ref().map_or_else(
        || "during setup or teardown".to_owned(),
        |step| format!("step {}: {}\nexpected: {}", step.number, step.case.text(), expected(step.case.expected)),
    );
    format!(
        "FAILED with seed {}, {at}\nerror: {error}\n{logs}to reproduce: {}",
        plan.seed,
        rerun_command(plan, step.as_ref())
    )
}

fn expected(expected: Expected) -> String {
    let seconds = |timeout: Duration| timeout.as_secs();
    format!(
        "{}, within {} s; after the repair the group is served within {} s; never two owners",
        expected.description(),
        seconds(FAILOVER_TIMEOUT),
        seconds(REPAIR_TIMEOUT)
    )
}

#[derive(Serialize)]
struct Json {
    seed: u64,
    steps: Vec<JsonStep>,
    kinds: Vec<Row>,
    commands: Tally,
    failure: Option<JsonFailure>,
}

#[derive(Serialize)]
struct JsonStep {
    number: usize,
    what: String,
    must: &'static str,
    fault_ms: Option<f64>,
    gap_cause: Option<GapCause>,
    repair_ms: f64,
    overlap_ms: f64,
    stall_ms: f64,
}

#[derive(Serialize)]
struct JsonFailure {
    step: Option<usize>,
    what: Option<String>,
    expected: Option<String>,
    error: String,
    logs: String,
    #[serde(rename = "again")]
    rerun_command: String,
}

/// Formats a run as one JSON object.
pub fn json(plan: Plan, run: &Run) -> serde_json::Result<String> {
    let step = |outcome: &Outcome| JsonStep {
        number: outcome.step.number,
        what: outcome.step.case.text(),
        must: outcome.step.case.expected.name(),
        fault_ms: outcome.fault_ns.map(ms),
        gap_cause: outcome.gap_cause,
        repair_ms: ms(outcome.repair_ns),
        overlap_ms: ms(outcome.overlap_ns),
        stall_ms: ms(outcome.stall_ns),
    };
    let failure = run.failure.as_ref().map(|failure| JsonFailure {
        step: failure.step.as_ref().map(|step| step.number),
        what: failure.step.as_ref().map(|step| step.case.text()),
        expected: failure.step.as_ref().map(|step| expected(step.case.expected)),
        error: failure.error.clone(),
        logs: failure.logs.clone(),
        rerun_command: rerun_command(plan, failure.step.as_ref()),
    });
    let steps = run.outcomes.iter().map(step).collect();
    let faults: Vec<FaultRecord> = run.outcomes.iter().map(FaultRecord::from).collect();
    serde_json::to_string(&Json {
        seed: plan.seed,
        steps,
        kinds: rows(&faults),
        commands: run.commands.clone(),
        failure,
    })
}

fn format_ms(ns: Nanos) -> String {
    format!("{:.1}", ms(ns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::schedule::Schedule;

    const PLAN: Plan = Plan { seed: 5, from: 1, steps: 99, time: Duration::from_secs(90), routed: false };

    fn outcome(step: Step, fault: Nanos) -> Outcome {
        let fault_ns = (step.case.expected != Expected::Stops).then_some(fault);
        Outcome {
            step,
            owners: (0, 1),
            fault_ns,
            gap_cause: None,
            repair_ns: 1_000_000,
            overlap_ns: 0,
            stall_ns: 0,
            excused: false,
            ranks: Ranks::Spare,
        }
    }

    #[test]
    fn header_and_rows_have_the_same_width() {
        let legend = legend();
        let head = legend.lines().last().unwrap();
        for step in Schedule::new(3).take(200) {
            let line = line(&outcome(step, 9_876_500_000));
            assert_eq!(line.chars().count(), head.chars().count(), "{line}");
        }
    }

    #[test]
    fn table_groups_faults_by_kind_and_outcome() {
        let steps = Schedule::new(1).take(2_000);
        let run = Run { outcomes: steps.zip(1..).map(|(s, n)| outcome(s, n * 1_000_000)).collect(), ..Run::default() };
        let faults: Vec<FaultRecord> = run.outcomes.iter().map(FaultRecord::from).collect();
        let line = serde_json::to_string(&faults[0]).unwrap();
        assert_eq!(serde_json::from_str::<FaultRecord>(&line).unwrap(), faults[0]);
        let rows = rows(&faults);
        assert_eq!(rows.iter().map(|row| row.count).sum::<usize>(), 2_000);
        let cut = rows.iter().find(|row| (&*row.kind, &*row.must) == ("cut-off", "moves")).unwrap();
        let mut gaps: Vec<_> = run.outcomes.iter().filter(|o| o.step.case.text() == "cut-off owner").collect();
        gaps.sort_by_key(|o| o.fault_ns);
        assert_eq!(cut.fault_ms.as_ref().unwrap().worst, ms(gaps.last().unwrap().fault_ns.unwrap()));
        assert!(rows.iter().any(|row| row.must == "stops" && row.fault_ms.is_none()));
        assert_eq!(table(&faults).lines().count(), rows.len() + 4);
    }

    #[test]
    fn failure_report_includes_the_rerun_command() {
        let step = Schedule::new(5).nth(6);
        let found = Failure { step, error: "two nodes served".to_owned(), logs: "--- baton-lb1\nlast\n".to_owned() };
        let text = failure(PLAN, &found);
        for part in ["seed 5", "step 7", "two nodes served", "last", "--minutes 2 --seed 5", "--from 7 --steps 1"] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        let object = json(PLAN, &Run { failure: Some(found), ..Run::default() }).unwrap();
        let object: serde_json::Value = serde_json::from_str(&object).unwrap();
        assert_eq!((object["seed"].as_u64(), object["failure"]["step"].as_u64()), (Some(5), Some(7)));
    }
}
