//! Shares a fixed amount of CPU time among the things that are polled. A cost is the number of map entries
//! that take equally long to read, so that a busy machine does not change the schedule.

use std::time::Duration;

/// About 2% of a core, for the agent and HAProxy together.
const COST_PER_SECOND: usize = 40_000;
/// The total cost for which a planned move waits.
const QUICK_COST_MAX: usize = 200_000;
/// How much sooner something is read if it is known to have changed.
const URGENCY: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    interval: Duration,
    /// Whether reading takes so long that nothing else may wait for it.
    pub is_slow: bool,
}

impl Pace {
    pub fn is_due(self, age: Duration, has_changed: bool) -> bool {
        if has_changed { !self.is_slow || age >= self.interval / URGENCY } else { age >= self.interval }
    }
}

/// Returns the pace for each of the costs, which are in ascending order. A large list never slows down a
/// small one more than another small one would.
pub fn paces(costs: &[usize]) -> Vec<Pace> {
    let mut paces = Vec::new();
    let mut cheaper = 0;
    for (index, cost) in costs.iter().enumerate() {
        let shared = cheaper + cost * (costs.len() - index);
        cheaper += cost;
        let interval = Duration::from_secs_f64(shared as f64 / COST_PER_SECOND as f64);
        paces.push(Pace { interval, is_slow: cheaper > QUICK_COST_MAX });
    }
    paces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_map_delays_only_itself() {
        let second = Duration::from_secs(1);
        let [small, medium, huge] = paces(&[400, 120_000, 1_000_000])[..] else { panic!() };
        assert!(small.is_due(second, false) && !small.is_slow);
        assert!(medium.is_due(Duration::ZERO, true) && !medium.is_due(second, false));
        assert!(huge.is_slow && huge.is_due(3 * second, true) && !huge.is_due(20 * second, false));
    }
}
