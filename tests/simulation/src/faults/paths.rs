//! Network faults: cut paths, and periods of heavy loss and delay.

use super::{FaultEnd, Path};
use crate::{network::Conditions, world::World};

impl World {
    pub(super) fn storm(&mut self, duration: u64) {
        self.trace_line(None, || "! network degraded".to_owned());
        let hold = self.timing.hold_ns();
        self.network.conditions = Conditions {
            delay_min: 20_000,
            delay_max: self.plan.random.spread(200_000, self.timing.lease_ns / 2),
            loss: self.plan.random.range(0, 600),
            duplicate: self.plan.random.range(0, 300),
            straggle: self.plan.random.range(0, 200),
            straggle_max: 3 * hold,
        };
        let baseline = self.plan.conditions;
        self.schedule_end(duration, FaultEnd::Conditions(baseline));
    }

    pub(crate) fn cut(&mut self, paths: Vec<Path>, duration: u64) {
        self.trace_line(None, || format!("! cut {paths:?}"));
        for &(from, to, link) in &paths {
            self.network.set_cut(from, to, link, true);
        }
        self.schedule_end(duration, FaultEnd::Cut(paths));
    }

    pub(crate) fn uncut(&mut self, paths: &[Path]) {
        for &(from, to, link) in paths {
            self.network.set_cut(from, to, link, false);
        }
    }

    pub(super) fn all_paths(&self) -> Vec<Path> {
        let ids: Vec<u8> = self.voters.iter().map(|(voter, _)| voter.0).collect();
        let mut paths = Vec::new();
        for &from in &ids {
            for &to in ids.iter().filter(|&&to| to != from) {
                paths.extend((0..self.network.links()).map(|link| (from, to, link)));
            }
        }
        paths
    }

    /// The paths into a machine, out of it, or both.
    pub(crate) fn around(&self, at: usize, into: bool, out: bool) -> Vec<Path> {
        let id = u8::try_from(at + 1).unwrap_or(0);
        self.all_paths().into_iter().filter(|(from, to, _)| (out && *from == id) || (into && *to == id)).collect()
    }

    pub(crate) fn between(&self, at: usize, other: usize, both: bool) -> Vec<Path> {
        let (id, peer) = (u8::try_from(at + 1).unwrap_or(0), u8::try_from(other + 1).unwrap_or(0));
        let wanted = |(from, to, _): &Path| (*from == id && *to == peer) || (both && *from == peer && *to == id);
        self.all_paths().into_iter().filter(wanted).collect()
    }
}
