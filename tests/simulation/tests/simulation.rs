//! Checks that seeds pass, that runs are reproducible, and that every mutation is detected.
//!
//! Each mutation has a number of seeds within which it must be detected, which includes a margin.

mod regressions;

use std::{env, thread};

use baton_cluster::mutations::Mutations;
use baton_simulation::{LEGEND, Layout, Mutation, Options, Statistics, first_failing, run, run_once};

fn threads() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Runs seeds that must all pass, and that must reach every layout that the options allow.
fn all_pass(options: &Options, seeds: u64) -> Statistics {
    let seeds = seeds.max(2 * Layout::cycle(options).len() as u64);
    let summary = first_failing(first(), seeds, options, threads(), |_| ());
    if let Some(report) = &summary.failure {
        let tail = report.trace[report.trace.len().saturating_sub(60)..].join("\n");
        panic!("seed {} of {:?}: {:?}\n{LEGEND}\n{tail}", report.seed, report.layout, report.violation);
    }
    assert_eq!((summary.seeds, summary.missed_layout(options)), (seeds, None));
    summary.statistics
}

/// Returns the number of seeds to run. `cargo xtask test` sets `BATON_SEEDS`.
fn seeds(least: u64) -> u64 {
    number("BATON_SEEDS").unwrap_or(0).max(least)
}

/// Returns the first seed.
fn first() -> u64 {
    number("BATON_FIRST_SEED").unwrap_or(1)
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")))
}

#[test]
fn all_layouts_keep_their_invariants_and_recover() {
    let seeds = seeds(420);
    let sum = all_pass(&Options::default(), seeds);
    // A run in which nothing happens would also pass.
    assert!(sum.faults > 10 * seeds && sum.takeovers > seeds && sum.conclusions > seeds, "{sum:?}");
    assert!(sum.directives > seeds / 2 && sum.reloads > seeds / 2, "{sum:?}");
    assert!(sum.admin_flags > seeds && sum.released_stopped > seeds / 10, "{sum:?}");
    assert!(sum.membership_changes > seeds / 2 && sum.shrunk_to_pair > 0, "{sum:?}");
    assert!(sum.fenced > seeds / 10 && sum.outdated > seeds / 20, "{sum:?}");
    assert!(sum.silent_owners_left > seeds / 10, "{sum:?}");
    assert!(sum.adaptations > seeds / 20 && sum.partial_conclusions > 0, "{sum:?}");
    assert!(sum.logs_set_aside > seeds / 50 && sum.named_risks > 0, "{sum:?}");
    assert!(sum.slow_failovers > seeds / 20 && sum.rests > 10 * seeds, "{sum:?}");
    // "Unknown" is always true, so it must not be the only answer. These agents restart very often.
    assert!(sum.unknown_downtimes > 0 && 2 * sum.measured_downtimes > sum.unknown_downtimes, "{sum:?}");
    assert!(sum.moves > seeds / 10 && sum.terms > seeds, "{sum:?}");
}

#[test]
fn replaced_machines_that_keep_acknowledging_cause_no_second_owner() {
    let seeds = (seeds(0) / 10).max(150);
    let sum = all_pass(&Options { replacements: true, ..Options::default() }, seeds);
    assert!(sum.replacements > seeds, "{sum:?}");
}

#[test]
fn downtime_is_true_after_a_recomputed_lease_and_after_a_missed_start() {
    for (voters, seed) in [(2, 5_400_335), (3, 5_400_062)] {
        assert_eq!(run_once(seed, &Options::sampled(voters), false).violation, None, "seed {seed}");
    }
}

#[test]
fn a_restarted_owner_that_only_hears_answers_for_a_vip_withdraws() {
    // In the second run, the new agent keeps extending the lease after it has closed its gates.
    for seed in [6_776_233, 6_948_160] {
        assert_eq!(run_once(seed, &Options { lasting: true, ..Options::default() }, false).violation, None, "{seed}");
    }
}

/// In the first run, a node takes over from a hung leader. In the second, the log reaches a former owner long after the
/// takeover. In the others, a node knows its partner only by an answer for a VIP, and an owner leaves a link that has
/// just been repaired.
#[test]
fn a_network_pair_serves_and_reports_truly_under_lasting_faults() {
    let options = Options { lasting: true, uses_network: Some(true), ..Options::default() };
    for seed in [31_000_091, 31_000_238, 31_001_041, 31_001_117] {
        assert_eq!(run_once(seed, &options, false).violation, None, "seed {seed}");
    }
}

/// A slow target answers a request from before the standby was cut off.
#[test]
fn a_standby_that_is_cut_off_does_not_take_over_on_an_old_answer() {
    assert_eq!(run_once(42_003_703, &Options::default(), false).violation, None);
}

/// In the first run, probes for earlier owners use up the ARP budget. In the second, the leader restarts twice during
/// a failover delay.
#[test]
fn a_backlog_of_probes_and_a_failover_delay_stay_within_their_bounds() {
    let sampled = Options { is_sampled: true, ..Options::default() };
    assert_eq!(run_once(41_301_831, &sampled, false).violation, None);
    assert_eq!(run_once(41_400_667, &Options { lasting: true, ..Options::default() }, false).violation, None);
}

#[test]
fn rivals_with_the_longest_lease_reunite_despite_a_reload() {
    assert_eq!(run_once(43_004_483, &Options::default(), false).violation, None);
}

/// The partner's last heartbeat is from before the arbiter's removal, so this node does not take over.
#[test]
fn a_partner_that_appears_dead_may_be_reported_as_down() {
    assert_eq!(run_once(7_764_191, &Options::default(), false).violation, None);
}

#[test]
fn a_node_that_is_cut_off_during_an_extension_does_not_call_its_partners_group_down() {
    assert_eq!(run_once(43_008_635, &Options::default(), false).violation, None);
}

#[test]
fn an_outage_that_is_reported_in_two_parts_adds_up() {
    assert_eq!(run_once(44_000_369, &Options::default(), false).violation, None);
}

#[test]
fn a_move_proves_no_service_once_its_drain_has_ended() {
    assert_eq!(run_once(44_001_731, &Options::default(), false).violation, None);
}

#[test]
fn under_lasting_faults_clusters_serve_and_recover() {
    let (options, seeds) = (Options { lasting: true, ..Options::default() }, (seeds(0) / 15).max(90));
    let summary = first_failing(first(), seeds, &options, threads(), |_| ());
    assert_eq!(summary.failure.map(|report| (report.seed, report.violation)), None);
    assert!(summary.statistics.faults > seeds / 2 && summary.statistics.takeovers > 0, "{:?}", summary.statistics);
}

/// In the first run, probes for VIPs use up the budget. In the second, a silent owner has one reachable and one
/// unverified successor. In the third, the owner falls silent while its probes are already failing.
#[test]
fn a_group_leaves_two_silent_nodes_for_the_third() {
    for seed in [882, 2075, 3386] {
        assert_eq!(run_once(seed, &Options::sampled(3), false).violation, None, "seed {seed}");
    }
}

#[test]
fn a_seed_reproduces_the_same_run() {
    for seed in [3, 8] {
        let options = Options::sampled(3);
        let (a, b) = (run_once(seed, &options, true), run_once(seed, &options, true));
        assert_eq!(a, b);
        assert!(a.trace.len() > 100);
        // The trace itself changes nothing.
        assert_eq!(run_once(seed, &options, false).statistics, a.statistics);
        assert_ne!(run_once(seed + 1, &options, false).statistics, a.statistics);
    }
}

#[test]
fn a_failing_report_carries_its_seed_and_trace() {
    let mutation = Mutation::named("skip_hold").expect("a known mutation");
    let options = Options::sampled(3).without(mutation);
    let summary = first_failing(1, 50, &options, threads(), |_| ());
    let report = summary.failure.expect("found within 50 seeds");
    assert_eq!(run(report.seed, &options), report, "replayed");
    let violation = report.violation.as_ref().expect("a violation");
    assert!(violation.safety && violation.description.starts_with("two owners"), "{violation:?}");
    let last = report.trace.last().expect("a trace");
    assert!(last.contains("VIOLATION two owners"), "{last}");
}

/// Asserts that a mutation causes its kind of violation within `seeds` seeds. To save time, the search
/// for a rare violation begins shortly before the seed that last found it.
fn assert_detected(name: &str, voters: u8, seeds: u64, from: u64) {
    let mutation = Mutation::named(name).expect("a known mutation");
    let options = Options::sampled(voters).without(mutation);
    let summary = first_failing(from, seeds, &options, threads(), |_| ());
    let report = summary.failure.unwrap_or_else(|| panic!("{name} is not found within {seeds} seeds from {from}"));
    let violation = report.violation.expect("a violation");
    if mutation.concerns_reachability() {
        assert!(violation.description.contains("is not served for"), "{violation:?}");
    } else {
        assert!(violation.safety, "{violation:?}");
    }
    println!("{name}: seed {} of {voters} voters: {}", report.seed, violation.description);
}

macro_rules! mutations {
    ($($name:ident: $voters:literal voters, $seeds:literal seeds from $from:literal;)*) => {
        mod rule_left_out {
            $(#[test] fn $name() { super::assert_detected(stringify!($name), $voters, $seeds, $from); })*
        }

        #[test]
        fn every_mutation_has_its_test() {
            // `regressions` has scenarios for the ones named here.
            let tested = [
                "lengthen_unagreed", "assign_overruled", "adopt_idle_lease", "commit_before_alone", "overwrite_committed",
                "permanent_vips", "ignore_probe_time", "skip_change_conclusion",
                $(stringify!($name)),*
            ];
            for name in Mutations::NAMES.iter().chain(Mutation::KERNEL.iter().map(|(name, _)| name)) {
                assert!(tested.contains(name), "{name} has no test");
            }
        }
    };
}

mutations! {
    stale_view: 3 voters, 500 seeds from 1;
    skip_hold: 3 voters, 100 seeds from 1;
    trust_clock: 3 voters, 400 seeds from 1;
    skip_floor_raise: 3 voters, 100 seeds from 1;
    skip_reread: 3 voters, 2500 seeds from 600;
    floor_zero_after_restart: 3 voters, 100 seeds from 1;
    skip_barrier: 3 voters, 150 seeds from 1;
    skip_hold_after_barrier: 3 voters, 500 seeds from 1;
    skip_owner_barrier: 3 voters, 200 seeds from 1;
    skip_promise_index_check: 3 voters, 8000 seeds from 700;
    skip_conclusion_floor: 3 voters, 100 seeds from 1;
    skip_move_check: 3 voters, 2500 seeds from 1;
    skip_divert: 3 voters, 300 seeds from 1;
    skip_release_close: 3 voters, 300 seeds from 1;
    reopen_released: 3 voters, 600 seeds from 1;
    reopen_after_reload: 3 voters, 8000 seeds from 8500;
    release_running: 3 voters, 600 seeds from 1;
    skip_second_floor_check: 3 voters, 8000 seeds from 800;
    plain_exchange: 3 voters, 3000 seeds from 1;
    heartbeat_claims_applied: 3 voters, 2000 seeds from 1;
    helper_claims_newest: 3 voters, 300 seeds from 1;
    orphan_keeps_gates: 3 voters, 1500 seeds from 300;
    skip_settled: 3 voters, 2500 seeds from 1;
    shorten_at_once: 3 voters, 500 seeds from 1;
    keep_lease: 3 voters, 1500 seeds from 700;
    count_replaced: 3 voters, 500 seeds from 1;
    start_while_retiring: 3 voters, 3000 seeds from 1;
    keep_replaced_lease: 3 voters, 1000 seeds from 1;
    start_unfenced: 3 voters, 2500 seeds from 1;
    vouch_running: 3 voters, 600 seeds from 1;
    start_unclaimed: 3 voters, 400 seeds from 600;
    bound_as_downtime: 3 voters, 300 seeds from 1;
    watch_ignores_lease: 3 voters, 300 seeds from 1;
    lose_service_reports: 3 voters, 50 seeds from 1;
    fed_always: 3 voters, 2000 seeds from 1;
    answer_from_state: 3 voters, 3000 seeds from 1;
    skip_outdate_index: 3 voters, 4000 seeds from 400;
    fence_unpermitted: 2 voters, 500 seeds from 1;
    permit_unstarted: 2 voters, 6000 seeds from 1;
    commits_alone: 2 voters, 20 seeds from 1;
    fence_unverified: 2 voters, 600 seeds from 300;
    take_void: 2 voters, 1500 seeds from 1;
    permission_stays: 2 voters, 1500 seeds from 300;
    keep_own_lease: 2 voters, 100 seeds from 1;
    stay_cut_off: 3 voters, 50 seeds from 1;
    leave_uncompared: 3 voters, 500 seeds from 1;
    resume_as_owner: 3 voters, 300 seeds from 1;
    keep_floor: 3 voters, 2000 seeds from 1;
}
