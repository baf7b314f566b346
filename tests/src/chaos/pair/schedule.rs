//! A seeded schedule of single and double faults for two machines, and the cases in which the manual says that
//! keepalived serves longer.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::SliceRandom};

use crate::faults::ROUTER_FAILOVER;

/// How long systemd takes to restart a daemon.
pub const RESTART_DELAY: Duration = Duration::from_secs(1);

/// A node, by its role before the episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Owner,
    Standby,
}

impl Role {
    /// Returns the index of the node that has the role.
    pub const fn node(self, owner: usize) -> usize {
        match self {
            Self::Owner => owner,
            Self::Standby => 1 - owner,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    PowerCut(Role),
    /// The node's links keep their carrier, but pass nothing.
    CutOff(Role),
    /// The node runs no process and passes no packet, as a paused virtual machine.
    Pause(Role),
    Crash(Role),
    /// The node is cut off, and its switch was the active router. The client is behind that router.
    Switch(Role),
    Gateway,
    Backplane,
    /// Only ARP passes between the nodes.
    Filter,
}

pub const KINDS: [Kind; 13] = {
    use {Kind::*, Role::*};
    [
        PowerCut(Owner),
        PowerCut(Standby),
        CutOff(Owner),
        CutOff(Standby),
        Pause(Owner),
        Pause(Standby),
        Crash(Owner),
        Crash(Standby),
        Switch(Owner),
        Switch(Standby),
        Gateway,
        Backplane,
        Filter,
    ]
};

impl Kind {
    pub const fn victim(self) -> Option<Role> {
        match self {
            Self::PowerCut(role) | Self::CutOff(role) | Self::Pause(role) | Self::Crash(role) | Self::Switch(role) => {
                Some(role)
            }
            Self::Gateway | Self::Backplane | Self::Filter => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// From the beginning of the episode.
    pub time: Range<Duration>,
}

impl Fault {
    /// Returns the time in which no router answers.
    pub fn router_outage(&self) -> Range<Duration> {
        let end = match self.kind {
            Kind::Gateway => self.time.end,
            Kind::Switch(_) => self.time.end.min(self.time.start + ROUTER_FAILOVER),
            _ => self.time.start,
        };
        self.time.start..end
    }
}

/// The kind of client network, which the seed chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    Switched,
    DistributedGateway,
    NoFlooding,
}

impl Network {
    pub const fn of(seed: u64) -> Self {
        [Self::DistributedGateway, Self::NoFlooding, Self::Switched][(seed % 3) as usize]
    }
}

/// One fault, or two that overlap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Episode(pub Vec<Fault>);

/// A case under "Where keepalived serves longer" in docs/concepts/network-tie-breaker.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamedCase {
    pub name: &'static str,
    /// The most that it may add to the outage.
    pub cost: Duration,
}

impl Episode {
    /// Returns the times at which something changes, in order.
    pub fn instants(&self) -> BTreeSet<Duration> {
        self.0.iter().flat_map(|fault| [fault.time.start, fault.router_outage().end, fault.time.end]).collect()
    }

    /// Returns for how long both faults last together.
    pub fn overlap(&self) -> Duration {
        let [first, second] = &self.0[..] else { return Duration::ZERO };
        first.time.end.min(second.time.end).saturating_sub(second.time.start)
    }

    pub fn named_case(&self) -> Option<NamedCase> {
        let [first, second] = &self.0[..] else { return None };
        if [first, second].iter().any(|fault| !fault.router_outage().is_empty()) {
            Some(NamedCase { name: "no probe target responds", cost: self.overlap() })
        } else if [first, second].iter().any(|fault| matches!(fault.kind, Kind::Crash(_))) {
            Some(NamedCase { name: "agent has crashed", cost: RESTART_DELAY })
        } else {
            None
        }
    }

    /// Whether a node that is cut off may serve, and so still does for a moment when it is connected again.
    pub fn has_named_risk(&self, network: Network) -> bool {
        let cuts_off = self.0.iter().any(|fault| matches!(fault.kind, Kind::CutOff(_) | Kind::Switch(_)));
        cuts_off && (self.0.len() == 2 || network == Network::DistributedGateway)
    }
}

/// Returns the endless schedule of a seed. Every kind begins an episode before any repeats.
pub fn schedule(seed: u64) -> impl Iterator<Item = Episode> {
    let (mut random, mut remaining) = (SmallRng::seed_from_u64(seed), Vec::new());
    std::iter::from_fn(move || {
        if remaining.is_empty() {
            remaining = KINDS.to_vec();
            remaining.shuffle(&mut random);
        }
        let first = draw(&mut random, remaining.pop()?, Duration::ZERO);
        let kind = KINDS[random.random_range(0..KINDS.len())];
        let has_same_victim = kind == first.kind || (kind.victim().is_some() && kind.victim() == first.kind.victim());
        if has_same_victim {
            return Some(Episode(vec![first]));
        }
        let start = if random.random_ratio(1, 4) { Duration::ZERO } else { first.time.end.mul_f64(random.random()) };
        Some(Episode(vec![first, draw(&mut random, kind, start)]))
    })
}

fn draw(random: &mut SmallRng, kind: Kind, start: Duration) -> Fault {
    let longest_ms = if random.random_ratio(1, 3) { 1_000 } else { 9_000 };
    let length = Duration::from_millis(random.random_range(100..longest_ms));
    Fault { kind, time: start..start + if matches!(kind, Kind::Crash(_)) { RESTART_DELAY } else { length } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_names_every_excuse_and_no_single_fault_has_one() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/concepts/network-tie-breaker.md");
        let manual = std::fs::read_to_string(page).unwrap();
        let (_, section) = manual.split_once("## Where keepalived serves longer").unwrap();
        for episode in schedule(1).take(500) {
            if let Some(case) = episode.named_case() {
                assert!(section.contains(case.name) && episode.0.len() == 2, "{case:?}");
            }
        }
    }
}
