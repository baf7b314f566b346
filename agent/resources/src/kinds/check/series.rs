//! The periodic probes of a check, and whether their failures mean that the service is overloaded.

use std::time::Duration;

use baton_host::clock;
use baton_types::ids::Nanos;
use tokio::time::timeout;

use super::{CheckState, Clients, Prober, state::RiseFall};

/// A full service mixes timeouts with quick errors, so one sign of overload covers this many failures.
const SIGN_LASTS_FAILURES: u32 = 5;
/// The verdict changes from overloaded to failing when the clients are not served this often in a row.
const UNSERVED_MAX: u32 = 2;

#[derive(Debug)]
pub struct Series {
    counter: RiseFall,
    fall: u32,
    evidence: OverloadEvidence,
    /// When the last probe began, or else when the series did.
    pub(super) began: Nanos,
}

impl Series {
    pub fn new(rise: u32, fall: u32, state: CheckState) -> Self {
        Self {
            counter: RiseFall::new(rise, fall, state),
            fall,
            evidence: OverloadEvidence::default(),
            began: clock::now(),
        }
    }

    /// Runs the next probe, and returns its result.
    pub async fn probe(&mut self, prober: &Prober, clients: impl FnOnce() -> Clients) -> Result<(), String> {
        let run = prober.next_after(self.began).await;
        self.began = run.began;
        let Err(failure) = run.result else {
            self.counter.record(Ok(()));
            if *self.counter.state() == CheckState::Passing {
                self.evidence = OverloadEvidence::default();
            }
            return Ok(());
        };
        self.counter.record(Err(prober.describe_failure(self.fall, &failure.reason)));
        self.evidence.observe_failure(failure.suggests_overload);
        if matches!(self.counter.state(), CheckState::Failing(_)) {
            let are_served = self.evidence.has_sign() && clients().are_served().await;
            self.evidence.observe_clients(are_served);
        }
        Err(failure.reason)
    }

    /// Waits until the next probe is due, or until an identical check has run it.
    pub async fn pause(&self, prober: &Prober, interval: Duration) {
        timeout(interval, prober.shared_after(self.began)).await.ok();
    }

    pub fn state(&self) -> CheckState {
        match self.counter.state().clone() {
            CheckState::Failing(reason) if self.evidence.is_overloaded() => CheckState::Overloaded(reason),
            state => state,
        }
    }
}

/// Each field counts down from its last confirmation.
#[derive(Debug, Default)]
struct OverloadEvidence {
    sign: u32,
    served: u32,
}

impl OverloadEvidence {
    fn observe_failure(&mut self, suggests_overload: bool) {
        self.sign = if suggests_overload { SIGN_LASTS_FAILURES } else { self.sign.saturating_sub(1) };
    }

    fn observe_clients(&mut self, are_served: bool) {
        self.served = if are_served { UNSERVED_MAX } else { self.served.saturating_sub(1) };
    }

    fn has_sign(&self) -> bool {
        self.sign > 0
    }

    fn is_overloaded(&self) -> bool {
        self.has_sign() && self.served > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each failure is a timeout (t) or an error (e), in upper case while the clients are served.
    fn verdicts(failures: &str) -> String {
        let mut evidence = OverloadEvidence::default();
        let mut verdicts = String::new();
        for failure in failures.chars() {
            evidence.observe_failure(failure.eq_ignore_ascii_case(&'t'));
            evidence.observe_clients(failure.is_uppercase());
            verdicts.push(if evidence.is_overloaded() { 'O' } else { 'F' });
        }
        verdicts
    }

    #[test]
    fn overload_needs_both_an_unanswered_probe_and_served_clients() {
        assert_eq!(verdicts("EEE"), "FFF");
        assert_eq!(verdicts("ttt"), "FFF");
        assert_eq!(verdicts("TETtTtt"), "OOOOOOF");
        assert_eq!(verdicts("TEEEEE"), "OOOOOF");
    }
}
