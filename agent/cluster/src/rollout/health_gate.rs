//! Decides whether a node has passed its turn: it must prove its health after the installation,
//! stay healthy for the settling time, and then prove it again.

use std::time::Duration;

use super::Fitness;
use crate::{entry::RolloutPlan, time::Instant};

const VERIFY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub(super) struct HealthGate {
    settling_time: Duration,
    deadline: Instant,
    stage: Stage,
    /// Evidence from before this time does not count.
    since: Instant,
    verify_at: Instant,
    last_obstacle: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    Unproven,
    SettlingUntil(Instant),
    FinalProof,
    Passed,
    Failed(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum GateStep {
    Wait,
    Verify(Instant),
    Passed,
    Failed(String),
}

impl HealthGate {
    pub(super) fn new(now: Instant, plan: &RolloutPlan) -> Self {
        Self {
            settling_time: Duration::from_nanos(plan.settle_ns),
            deadline: now + Self::time_limit(plan),
            stage: Stage::Unproven,
            since: now,
            verify_at: now,
            last_obstacle: "its health is unknown".to_owned(),
        }
    }

    /// Returns how long a node may take to pass.
    pub(super) fn time_limit(plan: &RolloutPlan) -> Duration {
        Duration::from_nanos(plan.health_timeout_ns) + Duration::from_nanos(plan.settle_ns)
    }

    /// Ends the settling time when it is over.
    pub(super) fn advance(&mut self, now: Instant) {
        if matches!(self.stage, Stage::SettlingUntil(end) if now >= end) {
            self.stage = Stage::FinalProof;
            self.since = now;
            self.verify_at = now;
            // The final proof gets one attempt, however late the node has settled.
            self.deadline = self.deadline.max(now + VERIFY_INTERVAL);
        }
    }

    /// After the node's own turn, only a definite failure counts.
    pub(super) fn verdict(&self, now: Instant, has_turn: bool) -> GateStep {
        match &self.stage {
            Stage::Failed(problem) => GateStep::Failed(problem.clone()),
            Stage::Passed if has_turn => GateStep::Passed,
            Stage::Unproven | Stage::FinalProof if has_turn && now >= self.deadline => {
                GateStep::Failed(self.last_obstacle.clone())
            }
            _ if now < self.verify_at => GateStep::Wait,
            _ => GateStep::Verify(self.since),
        }
    }

    pub(super) fn observe(&mut self, now: Instant, fitness: Fitness) {
        self.verify_at = now + VERIFY_INTERVAL;
        if let Fitness::Pending(obstacle) = &fitness {
            self.last_obstacle.clone_from(obstacle);
        }
        self.stage = match (&self.stage, fitness) {
            (_, Fitness::Failed(problem)) => Stage::Failed(problem),
            (Stage::Unproven, Fitness::Healthy) => Stage::SettlingUntil(now + self.settling_time),
            (Stage::SettlingUntil(_), Fitness::Pending(_)) => Stage::Unproven,
            (Stage::FinalProof, Fitness::Healthy) => Stage::Passed,
            _ => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MILLISECOND;

    /// Returns the verdict and its time in milliseconds, for a settling time of 1 s.
    fn run(is_healthy_at: impl Fn(u64) -> bool) -> (GateStep, u64) {
        let plan = RolloutPlan {
            settle_ns: 1_000 * MILLISECOND,
            health_timeout_ns: 5_000 * MILLISECOND,
            ..RolloutPlan::default()
        };
        let mut gate = HealthGate::new(Instant::BOOT, &plan);
        for time in (0..).step_by(100) {
            let fitness = if is_healthy_at(time) { Fitness::Healthy } else { Fitness::Pending("slow".to_owned()) };
            gate.advance(Instant::from_nanos(time * MILLISECOND));
            match gate.verdict(Instant::from_nanos(time * MILLISECOND), true) {
                GateStep::Verify(_) => gate.observe(Instant::from_nanos(time * MILLISECOND), fitness),
                verdict => return (verdict, time),
            }
        }
        unreachable!()
    }

    #[test]
    fn one_missed_probe_only_restarts_the_settling_time() {
        assert_eq!(run(|_| true), (GateStep::Passed, 1_100));
        assert_eq!(run(|time| time != 500), (GateStep::Passed, 1_700));
    }

    #[test]
    fn a_node_that_is_never_steady_fails_at_the_deadline() {
        assert_eq!(run(|time| time % 500 != 0), (GateStep::Failed("slow".to_owned()), 6_100));
    }
}
