//! Looks at the checks that weigh, on every node of their group for as long as the agent runs: in the main thread's runtime, since
//! nothing of them is urgent.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::{sync::mpsc::UnboundedSender, task::JoinSet, time::sleep};

use super::inputs::Input;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_config::{Config, Track};
use baton_host::clock;
use baton_resources::{
    Common,
    check::{CheckState, Prober, RiseFall},
};

/// For how long a failure of a check is remembered.
pub const REMEMBERED: Nanos = 600_000 * MILLISECOND;
/// A check that has failed so often in this time comes and goes.
const OFTEN: usize = 3;

/// A check changed its verdict about this node, or comes and goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The group.
    pub group: GroupId,
    /// The check.
    pub name: String,
    /// Whether it holds here; else why not.
    pub holds: Result<(), String>,
    /// How often it has failed of late, if that is too often; else 0.
    pub flaps: usize,
}

/// Follows all checks that weigh.
pub async fn follow(config: Arc<Config>, verdicts: UnboundedSender<Input>) {
    let mut tasks = JoinSet::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
        for track in &group.tracks {
            let prober = Prober::for_track(Common::of_track(&config, group, &track.name), track.check.clone());
            tasks.spawn(look(group.id.clone(), track.clone(), prober, verdicts.clone()));
        }
    }
    while tasks.join_next().await.is_some() {}
}

async fn look(group: GroupId, track: Track, prober: Prober, verdicts: UnboundedSender<Input>) {
    let mut counter = RiseFall::new(track.rise, track.fall, CheckState::Passing);
    let mut failures = Failures::default();
    let (mut holds, mut flaps) = (Ok(()), 0);
    loop {
        let seen = prober.probe().await.map_err(|why| prober.describe_failure(track.fall, &why));
        let changed = counter.record(seen.clone());
        if changed {
            holds = seen;
        }
        let now_flaps = failures.note(clock::now(), changed && holds.is_err());
        if changed || now_flaps != flaps {
            flaps = now_flaps;
            let verdict = Verdict { group: group.clone(), name: track.name.clone(), holds: holds.clone(), flaps };
            if verdicts.send(Input::Checked(verdict)).is_err() {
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
    fn note(&mut self, now: Nanos, failed: bool) -> usize {
        self.0.retain(|at| now.saturating_sub(*at) < REMEMBERED);
        if failed {
            self.0.push_back(now);
        }
        if self.0.len() < OFTEN { 0 } else { self.0.len() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_comes_and_goes_is_told_of_until_it_is_quiet() {
        const MINUTE: Nanos = 60_000 * MILLISECOND;
        let mut failures = Failures::default();
        let looks = [(0, true), (1, false), (2, true), (3, true), (4, true), (9, false), (10, false), (12, false)];
        let told: Vec<usize> = looks.iter().map(|(at, failed)| failures.note(at * MINUTE, *failed)).collect();
        assert_eq!(told, [0, 0, 0, 3, 4, 4, 3, 0]);
    }
}
