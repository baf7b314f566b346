//! Looks at the checks that weigh, on every node of their group for as long as the agent runs: in the main thread's runtime, since
//! nothing of them is urgent.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::{sync::mpsc::UnboundedSender, task::JoinSet, time::sleep};

use super::inputs::Input;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_config::{Config, Track};
use baton_host::clock;
use baton_resources::{Common, check::Asker};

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
            let asker = Asker::for_track(Common::of_track(&config, group, &track.name), track.check.clone());
            tasks.spawn(look(group.id.clone(), track.clone(), asker, verdicts.clone()));
        }
    }
    while tasks.join_next().await.is_some() {}
}

async fn look(group: GroupId, track: Track, asker: Asker, verdicts: UnboundedSender<Input>) {
    let mut judge = RiseFall { rise: track.rise, fall: track.fall, ill: false, row: 0 };
    let mut failures = Failures::default();
    let (mut holds, mut flaps) = (Ok(()), 0);
    loop {
        let seen = asker.look().await;
        let changed = judge.has_changed(seen.is_ok());
        if changed {
            holds = seen;
        }
        let now_flaps = failures.note(clock::now(), changed && judge.ill);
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

/// Counts looks. A check counts as well until it has failed often enough.
#[derive(Debug)]
struct RiseFall {
    rise: u32,
    fall: u32,
    ill: bool,
    /// Looks in a row that spoke against the verdict.
    row: u32,
}

impl RiseFall {
    /// Takes a look into account; returns whether the verdict has changed.
    fn has_changed(&mut self, well: bool) -> bool {
        if well != self.ill {
            self.row = 0;
            return false;
        }
        self.row += 1;
        let changed = self.row >= if well { self.rise } else { self.fall };
        if changed {
            (self.ill, self.row) = (!well, 0);
        }
        changed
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

    #[test]
    fn only_looks_in_a_row_change_the_verdict() {
        let mut judge = RiseFall { rise: 2, fall: 3, ill: false, row: 0 };
        let looks = [false, false, true, false, false, false, false, true, false, true, true, true];
        let changes: Vec<usize> =
            looks.iter().enumerate().filter(|(_, well)| judge.has_changed(**well)).map(|(at, _)| at).collect();
        assert_eq!(changes, [5, 10]);
    }
}
