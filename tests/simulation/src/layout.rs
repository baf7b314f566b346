//! The kind of cluster that a seed simulates: its topology, timing, failover delay and storage.

use baton_cluster::timing::Timing;

use crate::{Options, random::Random, storage::Kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topology {
    /// Two nodes with the network as their tie-breaker, as the README installs them.
    NetworkPair,
    /// Two nodes that fence each other.
    FencedPair,
    /// Three or more members, of which some may be arbiters.
    Members(u8),
}

impl Topology {
    pub const fn voters(self) -> u8 {
        match self {
            Self::NetworkPair | Self::FencedPair => 2,
            Self::Members(voters) => voters,
        }
    }

    /// Returns the kinds of storage that a valid configuration can have.
    const fn storage(self) -> &'static [Kind] {
        match self {
            Self::NetworkPair => &[],
            // A pair has no quorum lease to control its watchdogs.
            Self::FencedPair => &[Kind::Plain, Kind::Named, Kind::Replicated],
            Self::Members(_) => &[Kind::Plain, Kind::Named, Kind::Replicated, Kind::Watched],
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Profile {
    Adaptive,
    Default,
    Quick,
    Fast,
}

impl Profile {
    pub const ALL: [Self; 4] = [Self::Adaptive, Self::Default, Self::Quick, Self::Fast];

    pub const fn timing(self) -> Timing {
        match self {
            Self::Adaptive => Timing::ADAPTIVE,
            Self::Default => Timing::DEFAULT,
            Self::Quick => Timing::QUICK,
            Self::Fast => Timing::FAST,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Layout {
    pub topology: Topology,
    pub profile: Profile,
    pub has_failover_delay: bool,
    pub storage: Option<Kind>,
}

impl Layout {
    /// Returns the layout of a seed. `draw` is a random number below 10.
    pub fn of(seed: u64, draw: u64, options: &Options) -> Self {
        let cycle = Self::cycle(options);
        if options.is_sampled || cycle.is_empty() {
            return Self::sample(seed, draw, options);
        }
        // Each round begins one place later, so that a layout meets every trait that depends on the seed.
        let length = cycle.len() as u64;
        cycle[((seed % length + seed / length) % length) as usize]
    }

    /// Returns every valid layout that the options allow, the common ones several times. Consecutive seeds
    /// take them in turn.
    pub fn cycle(options: &Options) -> Vec<Self> {
        let mut cycle = Vec::new();
        for topology in [Topology::NetworkPair, Topology::FencedPair, Topology::Members(3), Topology::Members(5)] {
            for storage in [None].into_iter().chain(topology.storage().iter().copied().map(Some)) {
                for profile in Profile::ALL {
                    for has_failover_delay in [false, true] {
                        let layout = Self { topology, profile, has_failover_delay, storage };
                        if layout.is_allowed(options) {
                            cycle.extend(std::iter::repeat_n(layout, layout.weight()));
                        }
                    }
                }
            }
        }
        cycle
    }

    fn is_allowed(self, options: &Options) -> bool {
        let is_pair = self.topology.voters() == 2;
        let has_default_lease = matches!(self.profile, Profile::Adaptive | Profile::Default);
        options.voters.is_none_or(|voters| voters == self.topology.voters())
            && options.uses_network.is_none_or(|wanted| is_pair && wanted == (self.topology == Topology::NetworkPair))
            && (!options.adaptive || self.profile == Profile::Adaptive)
            && (!options.lasting || (has_default_lease && self.storage.is_none()))
            && (!options.replacements || (!is_pair && self.storage.is_none()))
    }

    const fn weight(self) -> usize {
        match (self.topology, self.profile, self.storage) {
            (Topology::NetworkPair, Profile::Adaptive, _) => 20,
            (Topology::NetworkPair, Profile::Default, _) | (Topology::Members(3), Profile::Adaptive, None) => 8,
            (Topology::NetworkPair | Topology::Members(3), _, None) => 3,
            _ => 1,
        }
    }

    /// Chooses at random, mostly short leases and no storage. A missing rule shows soonest in these.
    fn sample(seed: u64, draw: u64, options: &Options) -> Self {
        let topology = match (options.voters, options.uses_network) {
            (_, Some(true)) => Topology::NetworkPair,
            (Some(2), _) | (_, Some(false)) => Topology::FencedPair,
            (voters, None) => Topology::Members(voters.unwrap_or(3)),
        };
        let profile = match draw {
            _ if options.adaptive => Profile::Adaptive,
            _ if options.lasting => Profile::Default,
            0..=3 => Profile::Default,
            4..=8 => Profile::Quick,
            _ => Profile::Fast,
        };
        let kind = match [Kind::Plain, Kind::Named, Kind::Replicated, Kind::Replicated][Random::new(seed, 6).index(4)] {
            Kind::Plain | Kind::Named if seed % 8 == 1 => Kind::Watched,
            kind => kind,
        };
        let has_storage = seed % 4 == 1 && topology.voters() > 2 && !options.lasting && !options.replacements;
        Self { topology, profile, has_failover_delay: options.adaptive, storage: has_storage.then_some(kind) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn two_rounds_from_any_seed_have_every_valid_layout() {
        let options = Options::default();
        let seeds = 2 * Layout::cycle(&options).len() as u64;
        for from in [1, 777, 827_088_005] {
            let reached: BTreeSet<_> = (from..from + seeds).map(|seed| Layout::of(seed, 0, &options)).collect();
            assert_eq!(reached.len(), (1 + 4 + 5 + 5) * 4 * 2);
        }
    }
}
