//! The systems and faults that the failover benchmark combines.

use std::{fmt, str::FromStr};

use anyhow::{Error, Result, anyhow};
use baton_lab::{
    baton::{Baton, Profile},
    keepalived::Keepalived,
    routed::{Daemon, Routing},
    scene::Builder,
    scene::Scene,
    system::System,
    topology::Spec,
    trial::Fault,
};

/// A system under test with a particular timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contender {
    /// Baton with its default timing, whose lease starts at 50 ms and adapts.
    BatonDefault,
    /// Baton with a heartbeat every 4 ms and a lease of 16 ms.
    BatonQuick,
    /// Baton with a heartbeat every 1 ms and a lease of 4 ms.
    BatonFast,
    /// Baton with its default timing on two nodes, whose tie-breaker is the network.
    BatonPair,
    /// The same with the profile `quick`.
    BatonPairQuick,
    /// keepalived with an advertisement every 10 ms, at real-time priority.
    KeepalivedFastest,
    /// keepalived with an advertisement every 10 ms, at normal priority.
    KeepalivedFastestNormal,
    /// keepalived with an advertisement every second.
    KeepalivedDefault,
    /// Baton with its default timing, or keepalived with an advertisement every 10 ms and BFD, on a
    /// routed network.
    Routed(Routing),
}

const CONTENDERS: [(Contender, &str); 16] = [
    (Contender::BatonDefault, "baton-default"),
    (Contender::BatonQuick, "baton-quick"),
    (Contender::BatonFast, "baton-fast"),
    (Contender::BatonPair, "baton-pair"),
    (Contender::BatonPairQuick, "baton-pair-quick"),
    (Contender::KeepalivedFastest, "keepalived-floor"),
    (Contender::KeepalivedFastestNormal, "keepalived-floor-normal"),
    (Contender::KeepalivedDefault, "keepalived-default"),
    (Contender::Routed(Routing::one_router(Daemon::Bird)), "baton-bird"),
    (Contender::Routed(with_bfd(Routing::one_router(Daemon::Bird))), "keepalived-bird"),
    (Contender::Routed(Routing::leaf_spine(Daemon::Bird)), "baton-bird-fabric"),
    (Contender::Routed(with_bfd(Routing::leaf_spine(Daemon::Bird))), "keepalived-bird-fabric"),
    (Contender::Routed(Routing::one_router(Daemon::Frr)), "baton-frr"),
    (Contender::Routed(with_bfd(Routing::one_router(Daemon::Frr))), "keepalived-frr"),
    (Contender::Routed(Routing::leaf_spine(Daemon::Frr)), "baton-frr-fabric"),
    (Contender::Routed(with_bfd(Routing::leaf_spine(Daemon::Frr))), "keepalived-frr-fabric"),
];

const fn with_bfd(routing: Routing) -> Routing {
    Routing { by_address: true, ..routing }
}

impl Contender {
    pub fn all() -> Vec<Self> {
        CONTENDERS.map(|(contender, _)| contender).to_vec()
    }

    /// Creates a new instance of the system.
    pub fn system(self) -> Result<Box<dyn System>> {
        let baton = |name| -> Result<Box<dyn System>> { Ok(Box::new(Baton::new(Profile::named(name)?))) };
        match self {
            Self::Routed(Routing { by_address: true, .. }) => Ok(Box::new(Keepalived::fastest_realtime())),
            Self::BatonDefault | Self::Routed(_) => Ok(Box::new(Baton::new(Profile::adaptive()))),
            Self::BatonQuick => baton("quick"),
            Self::BatonFast => baton("fast"),
            Self::BatonPair => Ok(Box::new(Baton::new(Profile::adaptive()).network_pair())),
            Self::BatonPairQuick => Ok(Box::new(Baton::new(Profile::named("quick")?).network_pair())),
            Self::KeepalivedFastest => Ok(Box::new(Keepalived::fastest_realtime())),
            Self::KeepalivedFastestNormal => Ok(Box::new(Keepalived::fastest())),
            Self::KeepalivedDefault => Ok(Box::new(Keepalived::default_setting())),
        }
    }

    /// Creates the lab for the system.
    pub fn lab(self) -> Result<Builder> {
        let routing = if let Self::Routed(routing) = self { Some(routing) } else { None };
        let builder = Scene::builder(Spec { routing, arbiter: self.has_arbiter(), ..Spec::standard("bench") })?;
        if self.is_network_pair() { builder.with_gateway() } else { Ok(builder) }
    }

    /// Returns the names of the system and its setting in the results.
    pub fn labels(self, system: &dyn System) -> (String, String) {
        let name = if matches!(self, Self::Routed(_)) || self.is_network_pair() {
            self.to_string()
        } else {
            system.name().to_owned()
        };
        (name, system.profile().to_owned())
    }

    fn is_network_pair(self) -> bool {
        matches!(self, Self::BatonPair | Self::BatonPairQuick)
    }

    fn has_arbiter(self) -> bool {
        matches!(
            self,
            Self::BatonDefault | Self::BatonQuick | Self::BatonFast | Self::Routed(Routing { by_address: false, .. })
        )
    }

    /// Returns whether this system runs `row` when no systems are selected on the command line.
    pub fn runs_by_default(self, row: Row) -> bool {
        match (self, row) {
            (Self::KeepalivedFastestNormal, row) => row == Row::Load,
            (Self::Routed(_), row) => row == Row::Fault(Fault::CutOff),
            (Self::BatonDefault | Self::BatonFast, row) => matches!(row, Row::Fault(Fault::CutOff) | Row::Load),
            (Self::KeepalivedDefault | Self::BatonPair | Self::BatonPairQuick, row) => matches!(row, Row::Fault(_)),
            (Self::BatonQuick | Self::KeepalivedFastest, _) => true,
        }
    }
}

impl fmt::Display for Contender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CONTENDERS.iter().find(|(c, _)| c == self).map_or("?", |(_, name)| name))
    }
}

impl FromStr for Contender {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let found = CONTENDERS.iter().find(|(_, name)| *name == text);
        let names = || CONTENDERS.map(|(_, name)| name).join(", ");
        found.map(|(c, _)| *c).ok_or_else(|| anyhow!("unknown system `{text}`; expected one of: {}", names()))
    }
}

/// The scenario of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Row {
    /// A fault on an idle machine.
    Fault(Fault),
    /// A fault while busy loops compete for the CPUs.
    Loaded(Fault),
    /// Busy loops without a fault.
    Load,
}

impl Row {
    /// Returns the rows that run by default.
    pub fn standard() -> Vec<Self> {
        let faults = [Fault::CutOff, Fault::Kill, Fault::Stop, Fault::Backplane, Fault::ClientLinkDown, Fault::Move];
        faults.map(Self::Fault).into_iter().chain([Self::Loaded(Fault::CutOff), Self::Load]).collect()
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fault(fault) => f.write_str(fault.name()),
            Self::Loaded(fault) => write!(f, "{}+load", fault.name()),
            Self::Load => f.write_str("load"),
        }
    }
}

impl FromStr for Row {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if text == "load" {
            return Ok(Self::Load);
        }
        match text.strip_suffix("+load") {
            Some(fault) => Ok(Self::Loaded(fault.parse()?)),
            None => Ok(Self::Fault(text.parse()?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_and_system_names_round_trip() {
        for row in Row::standard() {
            assert_eq!(row.to_string().parse::<Row>().unwrap(), row);
        }
        for contender in Contender::all() {
            assert_eq!(contender.to_string().parse::<Contender>().unwrap(), contender);
        }
        assert!("keepalived".parse::<Contender>().is_err() && "nonsense+load".parse::<Row>().is_err());
    }
}
