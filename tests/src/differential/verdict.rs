//! Compares the clients of Baton with those of keepalived. The manual names every exception.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_types::ids::Nanos;

use super::{
    balancers::Balancers,
    clients::Experience,
    schedule::{Change, Condition, Operation, World},
};
use crate::chaos::pair::schedule::{Episode, Kind, RESTART_DELAY, Role};

/// By how much Baton's outage may exceed keepalived's after a fault.
const TOLERANCE: Duration = Duration::from_secs(1);
/// How long planned work may keep new clients waiting.
const PLANNED_OUTAGE: Duration = Duration::from_millis(250);
/// The checks of the two pairs have different phases, so one may notice a failure or a recovery this much later.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// An owner that is away for longer may miss the grace period of 3 s, and then loses its connections.
const SURVIVABLE_ABSENCE: Duration = Duration::from_millis(2_500);

/// What the clients of one pair have seen since the last observation.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub groups: Vec<Experience>,
    /// Whether all groups were on one node at the beginning.
    pub was_together: bool,
    pub boot_time: Duration,
}

impl Observation {
    pub fn take(balancers: &mut Balancers, began: Nanos, earlier_owners: &[usize]) -> Self {
        Self {
            groups: balancers.take_experiences(began),
            was_together: earlier_owners.windows(2).all(|pair| pair[0] == pair[1]),
            boot_time: std::mem::take(&mut balancers.boot_time),
        }
    }
}

/// What the manual promises about some consecutive operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// Something has happened to the cluster that it need not hide from its clients.
    pub has_disruption: bool,
    /// The cluster has to notice something, so it may warn for a while.
    pub may_warn: bool,
    /// Connections may break although they survive with keepalived.
    pub may_break: bool,
    /// The same, for a group that is not on the node of the first one.
    may_break_others: bool,
    /// What named cases and the phase of a check may add to the outage.
    pub allowance: Duration,
    /// The client cannot tell whether a node serves with Baton.
    pub hides_owner: bool,
}

impl Promise {
    /// Adds an operation that is performed in `world`.
    pub fn include(&mut self, operation: &Operation, world: World) {
        use Operation::*;
        self.has_disruption |= match operation {
            Restart(_) | UpgradeProxy(_) | RestartNetwork(_) | Faults(_) | Overload | Drill | Replace => true,
            Reboot(_) => !world.has_standby() || world.has_full_disk(),
            _ => false,
        };
        self.may_warn |= self.has_disruption
            || match operation {
                Reboot(_) | Apply(Change::FailingCheck) | Runtime(_) | ToggleBackend => true,
                Begin(condition) => *condition == Condition::StandbyOff,
                End => !matches!(
                    world.condition,
                    Some(Condition::StandbyMode(_) | Condition::Ban | Condition::Maintenance)
                ),
                _ => false,
            };
        match operation {
            Drill => self.include_announced_failover(),
            Migrate => self.hides_owner = true,
            Overload => {
                self.hides_owner = true;
                self.allowance += CHECK_INTERVAL;
            }
            // The proxy itself ends its connections, whether or not the clients of keepalived happen to notice.
            Restart(role) | UpgradeProxy(role) => {
                self.allowance += CHECK_INTERVAL;
                self.may_break |= *role == Role::Owner;
                self.may_break_others = true;
            }
            Faults(episode) => self.include_faults(episode, world),
            _ => {}
        }
    }

    /// Adds a failover about which a command has warned before it asked for a confirmation.
    pub fn include_announced_failover(&mut self) {
        self.has_disruption = true;
        self.may_break = true;
        self.allowance += TOLERANCE;
    }

    fn include_faults(&mut self, episode: &Episode, world: World) {
        let named_case = episode.named_case();
        self.allowance += named_case.map_or(Duration::ZERO, |case| case.cost);
        for fault in &episode.0 {
            if matches!(fault.kind, Kind::Crash(_)) && !world.has_standby() {
                self.allowance += RESTART_DELAY;
            }
            let is_long = fault.time.end - fault.time.start > SURVIVABLE_ABSENCE;
            self.may_break_others |= is_long && fault.kind.victim().is_some();
            self.may_break |= is_long
                && (fault.kind.victim() == Some(Role::Owner)
                    || episode.0.len() > 1
                    || matches!(fault.kind, Kind::Switch(_)));
            self.hides_owner |= matches!(fault.kind, Kind::CutOff(_) | Kind::Switch(_));
        }
    }

    /// Checks one observation. `stalls` is the time in which the test machine did not run.
    pub fn check(self, ours: &Observation, theirs: &Observation, stalls: Duration) -> Result<()> {
        for (group, (our, their)) in ours.groups.iter().zip(&theirs.groups).enumerate() {
            if !self.has_disruption {
                ensure!(our.breaks.is_empty(), "planned work has broken connections: {our:?}");
                ensure!(
                    our.failures == 0 && our.outage <= PLANNED_OUTAGE + stalls,
                    "planned work has failed requests: {our:?}"
                );
                continue;
            }
            // The second group suffers the same only if it was on the node with the same role.
            if group > 0 && ours.was_together != theirs.was_together {
                continue;
            }
            let allowed =
                their.outage + TOLERANCE + self.allowance + stalls + ours.boot_time.saturating_sub(theirs.boot_time);
            ensure!(
                our.outage <= allowed,
                "clients were not served for longer: {our:?}, but with keepalived {their:?}"
            );
            let may_break = self.may_break || !their.breaks.is_empty() || (group > 0 && self.may_break_others);
            ensure!(
                may_break || our.breaks.is_empty(),
                "connections have broken: {our:?}, but with keepalived {their:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(outage_ms: u64, breaks: usize) -> Observation {
        let outage = Duration::from_millis(outage_ms);
        let experience = Experience { outage, failures: 0, breaks: vec![String::new(); breaks] };
        Observation { groups: vec![experience], ..Observation::default() }
    }

    fn passes(operation: &Operation, ours: &Observation, theirs: &Observation) -> bool {
        let mut promise = Promise::default();
        promise.include(operation, World::default());
        promise.check(ours, theirs, Duration::ZERO).is_ok()
    }

    #[test]
    fn planned_work_may_not_break_what_keepalived_breaks() {
        assert!(passes(&Operation::Move { group: 0 }, &seen(0, 0), &seen(700, 2)));
        assert!(!passes(&Operation::Move { group: 0 }, &seen(0, 1), &seen(700, 2)));
        assert!(!passes(&Operation::Reboot(Role::Owner), &seen(600, 0), &seen(700, 2)));
    }

    #[test]
    fn a_disruption_may_cost_what_it_costs_with_keepalived() {
        let restart = Operation::Restart(Role::Owner);
        assert!(passes(&restart, &seen(900, 2), &seen(100, 2)));
        assert!(!passes(&restart, &seen(3_500, 2), &seen(100, 2)));
        assert!(!passes(&Operation::Restart(Role::Standby), &seen(0, 1), &seen(0, 0)));
    }
}
