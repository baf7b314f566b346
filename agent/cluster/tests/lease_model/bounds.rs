//! The bounds of each configuration of the model. Within them, the model is checked exhaustively.

/// The granularity of acknowledgments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grain {
    /// Heartbeats and acknowledgments are messages. The floor check, the exchange of R and the
    /// reply are separate steps.
    Fine,
    /// A heartbeat is sent and acknowledged in one step, or not at all.
    Whole,
}

/// The limits of one configuration.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Printed with the results.
    pub name: &'static str,
    pub grain: Grain,
    /// The lease, in ticks of the holder's clock.
    pub lease: u8,
    /// The hold, in ticks of the voter's clock.
    pub hold: u8,
    /// A node's clock may miss one tick in this many, or none if this is 0.
    pub drift: u8,
    /// The number of log entries.
    pub entries: u8,
    /// The number of conclusions that a node is lost.
    pub lost: u8,
    /// The number of conclusions that a node is alive.
    pub alive: u8,
    /// The number of restarts of any machine, either of only the agent or of the host with its
    /// maps.
    pub restarts: u8,
    /// The number of proposed releases, each of which may arrive any number of times.
    pub releases: u8,
    /// The number of moves that begin.
    pub moves: u8,
    /// Whether a conclusion grants a grace period.
    pub grace: bool,
}

/// Rounds, floors, messages, drift, and the race between program and agent: rules 1 to 4.
pub const ROUNDS: Bounds = Bounds {
    name: "rounds",
    grain: Grain::Fine,
    lease: 2,
    hold: 3,
    drift: 3,
    entries: 2,
    lost: 1,
    alive: 1,
    restarts: 0,
    releases: 0,
    moves: 0,
    grace: false,
};

/// The base of the other configurations, which measure time in whole leases.
const COARSE: Bounds = Bounds {
    name: "",
    grain: Grain::Whole,
    lease: 1,
    hold: 1,
    drift: 0,
    entries: 0,
    lost: 0,
    alive: 0,
    restarts: 0,
    releases: 0,
    moves: 0,
    grace: false,
};

/// Restarts around a round, with drift: rules 2, 4 and 5.
pub const RESTARTS: Bounds =
    Bounds { name: "restarts", lease: 2, hold: 3, drift: 3, entries: 3, lost: 1, restarts: 2, ..COARSE };

/// Releases, with a round and a restart around them: rules 4, 5, 6 and 8.
pub const RELEASES: Bounds = Bounds { name: "releases", entries: 4, lost: 1, restarts: 1, releases: 1, ..COARSE };

/// A planned move, with a round around it: rules 4 and 7.
pub const MOVES: Bounds = Bounds { name: "moves", entries: 5, lost: 1, moves: 1, ..COARSE };

/// A planned move, with a restart around it: rules 4, 5 and 7.
pub const MOVES_AND_RESTARTS: Bounds =
    Bounds { name: "moves and restarts", entries: 4, restarts: 1, moves: 1, ..COARSE };

/// A failover in each direction, with grace periods and a restart: rules 4, 5 and 13.
pub const GRACE: Bounds = Bounds { name: "grace", entries: 3, lost: 2, restarts: 1, grace: true, ..COARSE };

/// A group that stays with its owner through two conclusions about other groups, and then fails over, with
/// a restart: rules 4, 5 and 17.
pub const DELAY: Bounds = Bounds { name: "failover delay", entries: 4, lost: 1, alive: 2, restarts: 1, ..COARSE };
