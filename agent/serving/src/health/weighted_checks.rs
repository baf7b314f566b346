//! Runs the weighted checks of this node's groups.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tokio::{task::JoinHandle, time::sleep};

use crate::{components::Event, configuration::active::ConfigStore, node::NodeHandle};
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_config::Track;
use baton_host::{clock, workers};
use baton_resources::{
    ResourceInfo,
    check::{CheckState, Clients, Prober, Series, score_file},
};

/// The period over which failures are counted to detect flapping.
pub const FLAP_WINDOW: Nanos = 600_000 * MILLISECOND;
/// A check is flapping if it has failed this many times within [`FLAP_WINDOW`].
const FLAP_THRESHOLD: usize = 3;

/// A change in the result of a weighted check, or in its flapping state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    pub group: GroupId,
    pub name: String,
    pub outcome: Result<(), String>,
    /// Whether the check fails although the service is serving clients.
    pub is_overload: bool,
    /// The number of recent failures if the check is flapping, and otherwise 0.
    pub flaps: usize,
    /// What a score file adds to the score, or 0 for other checks.
    pub adjustment: i64,
}

/// Runs the checks until the agent exits. A reload restarts only the checks that it changes.
pub async fn run(store: ConfigStore, node: NodeHandle) {
    let (mut configs, mut running) = (store.subscribe(), BTreeMap::<_, (Track, JoinHandle<()>)>::new());
    loop {
        let (config, mut previous) = (store.config(), std::mem::take(&mut running));
        for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
            for track in group.tracks.iter().filter(|track| track.runs_on(config.this.id)) {
                let id = (group.id.clone(), track.name.clone());
                let unchanged = previous.get(&id).is_some_and(|(before, _)| before == track);
                let task = if unchanged && let Some(running) = previous.remove(&id) {
                    running
                } else {
                    let info = ResourceInfo::of_track(&config, group, &track.name);
                    let prober = Prober::for_track(info, track.check.clone());
                    let check = run_check(group.id.clone(), track.clone(), prober, store.clone(), node.clone());
                    (track.clone(), workers::spawn(check))
                };
                running.insert(id, task);
            }
        }
        previous.values().for_each(|(_, task)| task.abort());
        if configs.changed().await.is_err() {
            return;
        }
    }
}

/// Reports each change of a score file. Returns immediately for another kind of check.
async fn watch_score_file(group: &GroupId, track: &Track, node: &NodeHandle) {
    let mut reported = None;
    while let Some(result) = workers::step(workers::IO_LIMIT, score_file::adjustment(track)).await {
        // The last value stays in effect while the file cannot be read.
        if let Ok(adjustment) = result
            && reported.replace(adjustment) != Some(adjustment)
        {
            let outcome =
                if adjustment < 0 { Err("the number in its `score_file` lowers the score".to_owned()) } else { Ok(()) };
            let (group, name) = (group.clone(), track.name.clone());
            node.emit(Event::WeightedCheck(CheckResult {
                group,
                name,
                outcome,
                is_overload: false,
                flaps: 0,
                adjustment,
            }));
        }
        sleep(Duration::from_nanos(track.check.interval_ns)).await;
    }
}

async fn run_check(group: GroupId, track: Track, prober: Prober, store: ConfigStore, node: NodeHandle) {
    watch_score_file(&group, &track, &node).await;
    let mut series = Series::new(track.rise, track.fall, CheckState::Passing);
    let mut failures = Failures::default();
    let mut reported = None;
    // A reload can change the VIPs without restarting the check.
    let clients = || {
        let shared = &store.config().shared;
        let group = shared.groups.get(&group).filter(|_| node.may_be_overloaded());
        group.map(|group| Clients::of(shared, group, &track.check)).unwrap_or_default()
    };
    loop {
        let was_passing = series.state() == CheckState::Passing;
        // Its files are read, it waits for another probe, and each of the two may be repeated after a timeout.
        // Then the clients' sockets are listed.
        let limit = 5 * Duration::from_nanos(track.check.timeout_ns) + workers::IO_LIMIT;
        let has_failed = workers::step(limit, series.probe(&prober, clients)).await.is_err();
        let (outcome, is_overload) = match series.state() {
            CheckState::Pending | CheckState::Passing => (Ok(()), false),
            CheckState::Overloaded(reason) => (Err(reason), true),
            CheckState::Failing(reason) => (Err(reason), false),
        };
        let flaps = failures.record(clock::now(), was_passing && has_failed && outcome.is_err());
        let result =
            CheckResult { group: group.clone(), name: track.name.clone(), outcome, is_overload, flaps, adjustment: 0 };
        // The first result replaces that of the check before a reload.
        if reported.as_ref() != Some(&result) {
            reported = Some(result.clone());
            node.emit(Event::WeightedCheck(result));
        }
        series.pause(&prober, Duration::from_nanos(track.check.interval_ns)).await;
    }
}

/// The times of a check's recent failures.
#[derive(Debug, Default)]
struct Failures(VecDeque<Nanos>);

impl Failures {
    /// Records a result. Returns the number of recent failures if the check is flapping, and
    /// otherwise 0.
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
