//! Derives the state of a health check from consecutive probe results.

/// The state of a health check on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckState {
    /// No probe has succeeded yet, and fewer than `fall` have failed.
    Pending,
    Passing,
    /// The check fails for this reason, but the service is serving its clients.
    Overloaded(String),
    /// The check fails for this reason.
    Failing(String),
}

/// Counts probe results, as `rise` and `fall` do in keepalived and HAProxy.
#[derive(Debug)]
pub struct RiseFall {
    rise: u32,
    fall: u32,
    state: CheckState,
    /// The number of consecutive results that contradict the state.
    streak: u32,
}

impl RiseFall {
    /// Starts counting in the given state.
    pub fn new(rise: u32, fall: u32, state: CheckState) -> Self {
        Self { rise, fall, state, streak: 0 }
    }

    pub fn state(&self) -> &CheckState {
        &self.state
    }

    /// Records a result, and returns whether the state has changed.
    pub fn record(&mut self, result: Result<(), String>) -> bool {
        let (next, needed) = match (&self.state, result) {
            (CheckState::Passing, Ok(())) | (CheckState::Failing(_) | CheckState::Overloaded(_), Err(_)) => {
                self.streak = 0;
                return false;
            }
            (CheckState::Pending, Ok(())) => (CheckState::Passing, 1),
            (CheckState::Failing(_) | CheckState::Overloaded(_), Ok(())) => (CheckState::Passing, self.rise),
            (_, Err(reason)) => (CheckState::Failing(reason), self.fall),
        };
        self.streak += 1;
        let changed = self.streak >= needed;
        if changed {
            self.state = next;
            self.streak = 0;
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the positions at which the state changes, for results written as `+` and `-`.
    fn changes(state: CheckState, results: &str) -> Vec<usize> {
        let mut counter = RiseFall::new(2, 3, state);
        let results = results.chars().map(|result| if result == '+' { Ok(()) } else { Err(String::new()) });
        results.enumerate().filter_map(|(at, result)| counter.record(result).then_some(at)).collect()
    }

    #[test]
    fn only_consecutive_results_change_the_state() {
        assert_eq!(changes(CheckState::Passing, "--+----+-+++"), [5, 10]);
    }

    #[test]
    fn the_first_success_counts_at_once_and_failures_need_fall() {
        assert_eq!(changes(CheckState::Pending, "--+--"), [2]);
        assert_eq!(changes(CheckState::Pending, "---++"), [2, 4]);
    }
}
