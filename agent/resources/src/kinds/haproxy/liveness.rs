//! Decides whether an HAProxy that does not respond on its stats socket is still serving clients. Idle
//! sessions can fill that socket, so its silence alone proves nothing.

/// Each silent query lasts [`super::runtime::RESPONSE_TIMEOUT`]. Counting them, and not the time, excuses
/// a pause of the whole machine.
const STALLS_UNTIL_HUNG: u32 = 3;

/// The outcome of one query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sample {
    Answered,
    /// There was no response, but the worker's event loop was running.
    Working,
    /// There was no response, and no other sign of life.
    Stalled,
    /// No worker accepts connections, because the last one is finishing or the next one is loading.
    BetweenWorkers,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Liveness {
    #[default]
    Responsive,
    /// Only the stats socket does not work.
    Silent,
    /// This many queries in a row have stalled.
    Suspect(u32),
    Hung,
    BetweenWorkers,
}

impl Liveness {
    #[must_use]
    pub fn after(self, sample: Sample) -> Self {
        match (sample, self) {
            (Sample::Answered, _) => Self::Responsive,
            (Sample::Working, _) => Self::Silent,
            (Sample::BetweenWorkers, _) => Self::BetweenWorkers,
            (Sample::Stalled, Self::Hung) => Self::Hung,
            (Sample::Stalled, Self::Suspect(stalls)) if stalls + 1 >= STALLS_UNTIL_HUNG => Self::Hung,
            (Sample::Stalled, Self::Suspect(stalls)) => Self::Suspect(stalls + 1),
            (Sample::Stalled, _) => Self::Suspect(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Sample::*, *};

    #[test]
    fn only_consecutive_stalls_are_a_hang() {
        let after = |samples: &[Sample]| samples.iter().copied().fold(Liveness::default(), Liveness::after);
        assert_eq!(after(&[Stalled; 3]), Liveness::Hung);
        assert_eq!(after(&[Stalled; 9]), Liveness::Hung);
        assert_eq!(after(&[Working; 9]), Liveness::Silent);
        assert_eq!(after(&[Stalled, Stalled, Working, Stalled, Stalled]), Liveness::Suspect(2));
        assert_eq!(after(&[Stalled, Stalled, Stalled, Answered]), Liveness::Responsive);
    }
}
