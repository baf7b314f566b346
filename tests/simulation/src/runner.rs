//! Runs many seeds in parallel, for `cargo xtask simulate` and the tests.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use super::{LEGEND, Layout, Mutation, Options, Report, Statistics, Violation, run, run_once};

/// The number of seeds between progress reports.
const PROGRESS_SEEDS: u64 = 1_000;

/// The result of many seeds.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The sums of the counters, and the maxima of the times.
    pub statistics: Statistics,
    /// The failing seed with the smallest number, if one was found.
    pub failure: Option<Report>,
    /// The layouts in which a run has met faults.
    pub reached: BTreeSet<Layout>,
    pub took: Duration,
}

/// Runs the seeds `from .. from + seeds` on `threads` threads until one fails.
pub fn first_failing(
    from: u64,
    seeds: u64,
    options: &Options,
    threads: usize,
    progress: impl Fn(u64) + Sync,
) -> Summary {
    let began = Instant::now();
    let next = AtomicU64::new(0);
    let stop = AtomicU64::new(seeds);
    let summary = Mutex::new(Summary::default());
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let report = run_once(from + number, options, false);
                    let mut summary = summary.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    summary.add(&report);
                    // Without a safety rule, only a safety violation counts as a failure.
                    let counts_outages = options.mutation.is_none_or(|mutation| mutation.concerns_reachability());
                    let fails = |violation: &Violation| violation.safety || counts_outages;
                    if report.violation.as_ref().is_some_and(fails) {
                        // Smaller seeds still complete, so that the result does not depend on
                        // thread scheduling.
                        stop.fetch_min(number, Ordering::Relaxed);
                        if summary.failure.as_ref().is_none_or(|known| report.seed < known.seed) {
                            summary.failure = Some(report);
                        }
                    }
                    let done = summary.seeds;
                    drop(summary);
                    if done.is_multiple_of(PROGRESS_SEEDS) {
                        progress(done);
                    }
                }
            });
        }
    });
    let mut summary = summary.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    summary.failure = summary.failure.map(|report| run(report.seed, options));
    summary.took = began.elapsed();
    summary
}

impl Summary {
    /// Returns a layout that this search was long enough to reach, and did not.
    pub fn missed_layout(&self, options: &Options) -> Option<Layout> {
        let cycle = Layout::cycle(options);
        if options.is_sampled || self.seeds < 2 * cycle.len() as u64 {
            return None;
        }
        cycle.into_iter().find(|layout| !self.reached.contains(layout))
    }

    fn add(&mut self, report: &Report) {
        if report.statistics.faults > 0 {
            self.reached.insert(report.layout);
        }
        let (sum, one) = (&mut self.statistics, &report.statistics);
        self.seeds += 1;
        sum.events += one.events;
        sum.faults += one.faults;
        sum.entries += one.entries;
        sum.takeovers += one.takeovers;
        sum.moves += one.moves;
        sum.admin_flags += one.admin_flags;
        sum.directives += one.directives;
        sum.released_stopped += one.released_stopped;
        sum.conclusions += one.conclusions;
        sum.measured_downtimes += one.measured_downtimes;
        sum.unknown_downtimes += one.unknown_downtimes;
        sum.fenced += one.fenced;
        sum.outdated += one.outdated;
        sum.terms += one.terms;
        sum.reloads += one.reloads;
        sum.membership_changes += one.membership_changes;
        sum.shrunk_to_pair += one.shrunk_to_pair;
        sum.silent_owners_left += one.silent_owners_left;
        sum.failed_starts += one.failed_starts;
        sum.replacements += one.replacements;
        sum.adaptations += one.adaptations;
        sum.partial_conclusions += one.partial_conclusions;
        sum.logs_set_aside += one.logs_set_aside;
        sum.named_risks += one.named_risks;
        sum.slow_failovers += one.slow_failovers;
        sum.rests += one.rests;
        sum.recovery_ns = sum.recovery_ns.max(one.recovery_ns);
        sum.settled_ns = sum.settled_ns.max(one.settled_ns);
    }
}

/// Runs the seeds and prints a summary. For a failing seed, also prints the last `lines` of the trace and the
/// command that reproduces it. Progress goes to standard error. Returns whether all seeds passed.
pub fn main_loop(seeds: u64, from: u64, options: &Options, lines: usize) -> io::Result<bool> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let summary = first_failing(from, seeds, options, threads, |done| eprintln!("{done} of {seeds} seeds"));
    let mut out = io::stdout().lock();
    let sum = summary.statistics;
    let per_second = summary.seeds * 1_000 / u64::try_from(summary.took.as_millis()).unwrap_or(u64::MAX).max(1);
    writeln!(
        out,
        "{} seeds of {} layouts in {:.1} s ({per_second} per second): {} events, {} faults, {} entries, {} conclusions, \
         {} owner changes, {} planned moves, {} terms; longest recovery {} ms",
        summary.seeds,
        summary.reached.len(),
        summary.took.as_secs_f64(),
        sum.events,
        sum.faults,
        sum.entries,
        sum.conclusions,
        sum.takeovers,
        sum.moves,
        sum.terms,
        sum.recovery_ns / 1_000_000,
    )?;
    if let Some(report) = &summary.failure {
        write_report(&mut out, report, options, lines)?;
        return Ok(false);
    }
    if let Some(layout) = summary.missed_layout(options) {
        writeln!(out, "no seed has reached {layout:?}")?;
        return Ok(false);
    }
    Ok(true)
}

fn write_report(out: &mut impl Write, report: &Report, options: &Options, lines: usize) -> io::Result<()> {
    let seed = report.seed;
    writeln!(out, "\n{LEGEND}\n")?;
    let skipped = report.trace.len().saturating_sub(lines);
    for line in report.trace.iter().skip(skipped) {
        writeln!(out, "{line}")?;
    }
    if let Some(violation) = &report.violation {
        writeln!(
            out,
            "\nseed {seed} of {:?} fails at {}.{:06} ms: {}",
            report.layout,
            violation.at / 1_000_000,
            violation.at % 1_000_000,
            violation.description
        )?;
    }
    writeln!(out, "to reproduce: {}", command(seed, options))
}

/// Returns the command that runs one seed with these options.
fn command(seed: u64, options: &Options) -> String {
    let mut command = format!("cargo xtask simulate --seeds 1 --from {seed}");
    command.extend(options.voters.map(|voters| format!(" --voters {voters}")));
    command.extend(options.uses_network.map(|it| if it { " --tie-breaker network" } else { " --tie-breaker fence" }));
    command.extend(options.mutation.and_then(Mutation::name).map(|name| format!(" --without {name}")));
    command.extend(options.lasting.then_some(" --lasting"));
    command.extend(options.replacements.then_some(" --replacements"));
    command.extend(options.adaptive.then_some(" --adaptive"));
    command.extend(options.is_sampled.then_some(" --sampled"));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_to_reproduce_a_failure_names_the_disabled_rule() {
        for name in ["skip_settled", "stale_view"] {
            let options = Options { mutation: Mutation::named(name), ..Options::sampled(3) };
            assert_eq!(
                command(7, &options),
                format!("cargo xtask simulate --seeds 1 --from 7 --voters 3 --without {name} --sampled")
            );
        }
    }
}
