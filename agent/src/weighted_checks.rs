//! Looks at the checks that weigh, on every node of their group for as long as the agent runs: in the main thread's runtime, since
//! nothing of them is urgent.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::{sync::mpsc::UnboundedSender, task::JoinSet, time::sleep};

use super::inputs::Input;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_config::{Config, Track};
use baton_host::clock;
use baton_resources::{
    ResourceInfo,
    check::{CheckState, Prober, RiseFall},
};

/// For how long a failure of a check is remembered.
pub const FLAP_WINDOW: Nanos = 600_000 * MILLISECOND;
/// A check that has failed so often in this time comes and goes.
const FLAP_THRESHOLD: usize = 3;

/// A check changed its verdict about this node, or comes and goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    /// The group.
    pub group: GroupId,
    /// The check.
    pub name: String,
    /// Whether it holds here; else why not.
    pub outcome: Result<(), String>,
    /// How often it has failed of late, if that is too often; else 0.
    pub flaps: usize,
}

/// Follows all checks that weigh.
pub async fn run(config: Arc<Config>, results: UnboundedSender<Input>) {
    let mut tasks = JoinSet::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
        for track in &group.tracks {
            let prober = Prober::for_track(ResourceInfo::of_track(&config, group, &track.name), track.check.clone());
            tasks.spawn(run_check(group.id.clone(), track.clone(), prober, results.clone()));
        }
    }
    while tasks.join_next().await.is_some() {}
}

async fn run_check(group: GroupId, track: Track, prober: Prober, results: UnboundedSender<Input>) {
    let mut counter = RiseFall::new(track.rise, track.fall, CheckState::Passing);
    let mut failures = Failures::default();
    let (mut outcome, mut flaps) = (Ok(()), 0);
    loop {
        let seen = prober.probe().await.map_err(|why| prober.describe_failure(track.fall, &why));
        let changed = counter.record(seen.clone());
        if changed {
            outcome = seen;
        }
        let now_flaps = failures.record(clock::now(), changed && outcome.is_err());
        if changed || now_flaps != flaps {
            flaps = now_flaps;
            let result =
                CheckResult { group: group.clone(), name: track.name.clone(), outcome: outcome.clone(), flaps };
            if results.send(Input::Checked(result)).is_err() {
                return;
            }
        }
        sleep(Duration::from_nanos(track.check.interval_ns)).await;
    }
}

/// When a check has failed of late.
#[derive(Debug, Default)]
struct Failures(VecDeque<Nanos>);

impl Failures {
    /// How often it has failed of late, if that is too often; else 0.
    fn record(&mut self, now: Nanos, failed: bool) -> usize {
        self.0.retain(|at| now.saturating_sub(*at) < FLAP_WINDOW);
        if failed {
            self.0.push_back(now);
        }
        if self.0.len() < FLAP_THRESHOLD { 0 } else { self.0.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_check_is_reported_until_its_failures_expire() {
        const MINUTE: Nanos = 60_000 * MILLISECOND;
        let mut failures = Failures::default();
        let samples = [(0, true), (1, false), (2, true), (3, true), (4, true), (9, false), (10, false), (12, false)];
        let reported: Vec<usize> = samples.iter().map(|(at, failed)| failures.record(at * MINUTE, *failed)).collect();
        assert_eq!(reported, [0, 0, 0, 3, 4, 4, 3, 0]);
    }
}
