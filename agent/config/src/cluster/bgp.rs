//! Validates `[this.bgp]`: how the agent works with the routing daemon on its node.

use std::path::PathBuf;

use crate::parse::{
    diagnostic::Diagnostics,
    reader::Table,
    values::{absolute, check_duration, choice_or},
};
use baton_types::ids::{MILLISECOND, Nanos};

const SECOND: Nanos = 1_000 * MILLISECOND;
/// This exceeds the default hold times of BIRD (240 s) and FRR (180 s).
const DEFAULT_SETTLE_TIME: Nanos = 300 * SECOND;
/// The route of a hung agent must have been removed by then.
const SETTLE_TIME_RANGE: (Nanos, Nanos) = (5 * SECOND, 24 * 3_600 * SECOND);
const DEFAULT_CONFIRM_TIME: Nanos = 4 * SECOND;
const CONFIRM_TIME_RANGE: (Nanos, Nanos) = (SECOND, 600 * SECOND);
const BIRD_TABLE: u32 = 212;
const MAIN_TABLE: u32 = 254;
const LOCAL_TABLE: u32 = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingDaemon {
    Bird,
    Frr,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpSettings {
    pub daemon: RoutingDaemon,
    /// The daemon's control socket.
    pub socket: PathBuf,
    /// The kernel routing table from which the daemon learns the routes.
    pub table: u32,
    /// The sessions that count, or none for all.
    pub sessions: Vec<String>,
    /// The time after which a previous owner's route is certain to be gone.
    pub settle_time_ns: Nanos,
    /// The time within which the routers must follow a change of owner.
    pub confirm_time_ns: Nanos,
}

pub(crate) fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> BgpSettings {
    let daemon = t.required(m, "daemon", "set `daemon = \"bird\"` or `daemon = \"frr\"`");
    let names = [("bird", RoutingDaemon::Bird), ("frr", RoutingDaemon::Frr)];
    let daemon = choice_or(&daemon, "daemon", &names, RoutingDaemon::Bird, m);
    let (default_socket, mut table) = match daemon {
        RoutingDaemon::Bird => ("/run/bird/bird.ctl", BIRD_TABLE),
        RoutingDaemon::Frr => ("/run/frr/bgpd.vty", MAIN_TABLE),
    };
    if let Some(given) = t.integer(m, "table", 1, u32::MAX.into()) {
        table = u32::try_from(given.value).unwrap_or(table);
        if daemon == RoutingDaemon::Frr && table != MAIN_TABLE {
            m.error(&given.span, "FRR learns routes only from the main table", "remove `table`");
        } else if table == LOCAL_TABLE {
            m.error(&given.span, "table 255 is the kernel's local table", "use an unused table, such as 212");
        }
    }
    let socket = t.string(m, "socket").map(|given| absolute(&given, "socket", default_socket, m));
    let sessions = t.strings(m, "sessions", "[\"uplink\"]").map(|list| list.value).unwrap_or_default();
    let settle_time =
        t.string(m, "settle_time").and_then(|given| check_duration(&given, "settle_time", SETTLE_TIME_RANGE, m));
    let confirm_time =
        t.string(m, "confirm_time").and_then(|given| check_duration(&given, "confirm_time", CONFIRM_TIME_RANGE, m));
    t.finish(m);
    BgpSettings {
        daemon,
        socket: socket.unwrap_or_else(|| default_socket.into()),
        table,
        sessions: sessions.into_iter().map(|name| name.value).collect(),
        settle_time_ns: settle_time.unwrap_or(DEFAULT_SETTLE_TIME),
        confirm_time_ns: confirm_time.unwrap_or(DEFAULT_CONFIRM_TIME),
    }
}
