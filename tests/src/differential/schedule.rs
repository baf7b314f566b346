//! The operations of a balancer's working life, and their seeded order.

use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng, seq::IndexedRandom as _};

use super::{
    files::Part,
    site::{Proxy, Site, Trait},
};
use crate::chaos::pair::schedule::{self as faults, Episode, Kind, Network, Role};

/// What `baton config apply` is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a health check that passes, or removes it again.
    Check,
    Files(Part),
    /// Adds a health check that fails, so the cluster must revert the change.
    FailingCheck,
    /// An invalid `haproxy.cfg`, which the cluster must refuse.
    InvalidFile,
}

/// A command of HAProxy's runtime API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// On the owner, from which Baton copies it.
    SetMap,
    /// On every node.
    AddServer,
    /// On every node.
    SetCertificate,
}

/// A state that lasts for several operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    StandbyMode(Role),
    /// The first group is banned from its owner.
    Ban,
    Maintenance,
    StandbyOff,
    DeadLink(Role),
    SlowDisk(Role),
    FullDisk(Role),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Move {
        group: usize,
    },
    Apply(Change),
    /// Applies a change, and takes it back.
    Rollback(Change),
    RotateKey,
    Upgrade,
    Drill,
    /// The standby loses its disk, and is installed again.
    Replace,
    /// Returns to keepalived, and cuts over again.
    Migrate,
    /// Runs the commands that the warnings about files recommend.
    FollowAdvice,
    /// Writes the newest version of some files to a node, or else a new one.
    Edit(Role, Part),
    EditAndReload(Role, Part),
    Reload(Role),
    Restart(Role),
    UpgradeProxy(Role),
    Runtime(Runtime),
    /// Saves the ruleset, and loads it.
    Firewall(Role),
    RestartNetwork(Role),
    Reboot(Role),
    /// The only server of one site fails, or recovers.
    ToggleBackend,
    Overload,
    Begin(Condition),
    End,
    Faults(Episode),
}

impl Operation {
    /// Whether an operator would do this without waiting for the previous operation to settle.
    pub const fn may_follow_at_once(&self) -> bool {
        matches!(
            self,
            Self::Move { .. }
                | Self::Apply(_)
                | Self::Rollback(_)
                | Self::RotateKey
                | Self::Upgrade
                | Self::EditAndReload(..)
                | Self::Reload(_)
                | Self::Firewall(_)
                | Self::Begin(Condition::StandbyMode(_) | Condition::Ban | Condition::Maintenance)
        )
    }

    /// Whether an agent may be replaced by a new process.
    pub fn restarts_agents(&self, site: &Site) -> bool {
        match self {
            Self::RotateKey | Self::Upgrade | Self::Drill | Self::Replace | Self::Migrate | Self::Reboot(_) => true,
            Self::Begin(condition) => *condition == Condition::StandbyOff,
            // One of two nodes that have both run alone restarts to rejoin.
            Self::RestartNetwork(_) => site.network == Network::DistributedGateway,
            Self::Faults(episode) => {
                episode.0.len() > 1
                    || episode.has_named_risk(site.network)
                    || matches!(episode.0[0].kind, Kind::PowerCut(_) | Kind::Crash(_))
            }
            _ => false,
        }
    }
}

/// What earlier operations have left behind, as far as the schedule knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct World {
    pub condition: Option<Condition>,
    pub has_dead_backend: bool,
}

impl World {
    /// Whether the first group has a node that may take it over.
    pub const fn has_standby(self) -> bool {
        use Condition::{Ban, Maintenance, StandbyMode, StandbyOff};
        !matches!(self.condition, Some(StandbyMode(_) | Ban | Maintenance | StandbyOff))
    }

    /// Whether a command that writes to the cluster state may fail.
    pub const fn has_full_disk(self) -> bool {
        matches!(self.condition, Some(Condition::FullDisk(_)))
    }

    /// Whether an operation makes sense now. A shortened schedule skips those that no longer do.
    pub fn allows(self, site: &Site, operation: &Operation) -> bool {
        use Operation::*;
        let is_off = |role: &Role| *role == Role::Standby && self.condition == Some(Condition::StandbyOff);
        let is_whole = matches!(self.condition, None | Some(Condition::DeadLink(_)));
        let in_maintenance = self.condition == Some(Condition::Maintenance);
        let has_haproxy = site.proxy == Proxy::Haproxy;
        match operation {
            Move { group } => *group < site.groups().len(),
            Apply(Change::InvalidFile) => has_haproxy,
            Apply(Change::Check) | Upgrade => true,
            Apply(_) | Rollback(_) => !self.has_full_disk(),
            RotateKey => !self.has_full_disk() && !is_off(&Role::Standby),
            Drill | Replace | Overload | FollowAdvice => is_whole,
            Migrate => is_whole && site.has(Trait::Imported),
            Edit(role, _) | EditAndReload(role, _) | Reload(role) | Restart(role) | Firewall(role) => !is_off(role),
            UpgradeProxy(role) => !is_off(role),
            Runtime(_) | ToggleBackend => has_haproxy,
            RestartNetwork(role) | Reboot(role) => !is_off(role) && !in_maintenance,
            Begin(Condition::DeadLink(_)) => self.condition.is_none() && site.has(Trait::Backplane),
            Begin(_) => self.condition.is_none(),
            End => self.condition.is_some(),
            // Without a standby, a fault of the owner is already the second one.
            Faults(episode) if !self.has_standby() => {
                !in_maintenance
                    && matches!(&episode.0[..], [fault] if fault.kind.victim() == Some(Role::Owner) && fault.router_outage().is_empty())
            }
            Faults(episode) => is_whole || episode.0.len() == 1,
        }
    }

    #[must_use]
    pub fn after(self, operation: &Operation) -> Self {
        match operation {
            Operation::Begin(condition) => Self { condition: Some(*condition), ..self },
            Operation::End => Self { condition: None, ..self },
            Operation::ToggleBackend => Self { has_dead_backend: !self.has_dead_backend, ..self },
            _ => self,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The position in the seed's schedule, from 1.
    pub number: usize,
    pub operation: Operation,
    /// Whether the next operation begins at once, if it is one that may.
    pub is_hasty: bool,
}

/// Which operations a schedule has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Mix {
    #[default]
    All,
    /// Only operations that restart no agent, so that a leak can grow.
    NoRestarts,
    /// Only single and double faults.
    Faults,
}

/// Returns the endless schedule of a seed.
pub fn schedule(seed: u64, site: Site, mix: Mix) -> impl Iterator<Item = Step> {
    let (mut random, mut episodes, mut world) =
        (SmallRng::seed_from_u64(seed), faults::schedule(seed), World::default());
    (1..).map(move |number| {
        loop {
            let mut episode = episodes.next().unwrap_or(Episode(Vec::new()));
            if random.random_bool(0.6) {
                episode.0.truncate(1);
            }
            let operation = if mix == Mix::Faults { Operation::Faults(episode) } else { draw(&mut random, episode) };
            if world.allows(&site, &operation) && !(mix == Mix::NoRestarts && operation.restarts_agents(&site)) {
                world = world.after(&operation);
                return Step { number, operation, is_hasty: random.random_bool(0.5) };
            }
        }
    })
}

fn draw(random: &mut SmallRng, episode: Episode) -> Operation {
    use {Condition::*, Operation::*};
    let role = if random.random() { Role::Owner } else { Role::Standby };
    let part = if random.random_ratio(2, 3) { Part::Configuration } else { Part::Certificate };
    let change = if random.random() { Change::Check } else { Change::Files(part) };
    let weighted = [
        (14, Move { group: random.random_range(0..3) / 2 }),
        (4, Apply(change)),
        (1, Apply(Change::FailingCheck)),
        (1, Apply(Change::InvalidFile)),
        (2, Rollback(change)),
        (2, RotateKey),
        (2, Upgrade),
        (1, Drill),
        (1, Replace),
        (2, Migrate),
        (4, FollowAdvice),
        (3, Edit(role, part)),
        (8, EditAndReload(role, part)),
        (4, Reload(role)),
        (3, Restart(role)),
        (1, UpgradeProxy(role)),
        (4, Runtime(self::Runtime::SetMap)),
        (2, Runtime(self::Runtime::AddServer)),
        (2, Runtime(self::Runtime::SetCertificate)),
        (3, Firewall(role)),
        (2, RestartNetwork(role)),
        (3, Reboot(role)),
        (3, ToggleBackend),
        (2, Overload),
        (2, Begin(StandbyMode(role))),
        (1, Begin(Ban)),
        (1, Begin(Maintenance)),
        (2, Begin(StandbyOff)),
        (1, Begin(DeadLink(role))),
        (1, Begin(SlowDisk(role))),
        (1, Begin(FullDisk(role))),
        (20, End),
        (10, Faults(episode)),
    ];
    weighted.choose_weighted(random, |(weight, _)| *weight).map_or(End, |(_, operation)| operation.clone())
}

/// How long the clients of an overload stay.
pub const OVERLOAD_TIME: Duration = Duration::from_secs(14);

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_few_seeds_reach_every_kind_of_operation() {
        let steps = (0..10).flat_map(|seed| schedule(seed, Site::of(seed), Mix::All).take(100));
        let kinds: HashSet<_> = steps.map(|step| std::mem::discriminant(&step.operation)).collect();
        assert_eq!(kinds.len(), 23);
    }

    #[test]
    fn a_schedule_never_uses_a_standby_that_is_off() {
        let mut world = World::default();
        for Step { operation, .. } in schedule(1, Site::of(1), Mix::All).take(2_000) {
            if world.condition == Some(Condition::StandbyOff) {
                assert!(!format!("{operation:?}").contains("Standby"), "{operation:?}");
            }
            world = world.after(&operation);
        }
    }
}
