//! Collects what is known about a client interface without sending anything on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use super::{
    Finding,
    host::{HeartbeatPath, Heartbeats, Host},
};
use crate::{
    ids::{Role, VoterId},
    schedule::ROUND_INTERVALS,
    time::Instant,
};

/// A path has failed after this many heartbeat intervals without an acknowledgment, but not before
/// [`TIMEOUT_MIN`].
const MISSED_HEARTBEATS: u32 = ROUND_INTERVALS as u32 + 1;
const TIMEOUT_MIN: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Situation {
    pub is_up: bool,
    /// Whether a member acknowledges heartbeats on this interface.
    pub reaches_member: bool,
    /// The members that acknowledge heartbeats only on other links.
    pub missing: Vec<MissingMember>,
    /// Whether the VIPs answered the last probe in which this node took part, as owner or as prober.
    pub vips_answer: Option<bool>,
    /// The other nodes that report a silent network.
    pub silent_nodes: BTreeSet<VoterId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MissingMember {
    /// The member's address on this interface's network.
    pub address: IpAddr,
    pub role: Role,
}

/// Tracks on which paths heartbeats are acknowledged, by member and link number.
#[derive(Debug, Default)]
pub(super) struct PathWatch(BTreeMap<(VoterId, usize), Counter>);

#[derive(Debug)]
struct Counter {
    value: u64,
    changed_at: Option<Instant>,
}

impl PathWatch {
    pub fn observe(&mut self, heartbeats: &Heartbeats<'_>) {
        for path in &heartbeats.paths {
            let value = path.acknowledgments;
            let counter = self.0.entry((path.member, path.link)).or_insert(Counter { value, changed_at: None });
            if counter.value != value {
                *counter = Counter { value, changed_at: Some(heartbeats.read_at) };
            }
        }
    }

    fn works(&self, heartbeats: &Heartbeats<'_>, path: &HeartbeatPath<'_>) -> bool {
        let timeout = TIMEOUT_MIN.max(MISSED_HEARTBEATS * heartbeats.interval);
        match self.0.get(&(path.member, path.link)) {
            Some(Counter { changed_at: Some(at), .. }) => heartbeats.read_at <= *at + timeout,
            _ => false,
        }
    }

    pub fn situation(
        &self,
        host: &dyn Host,
        heartbeats: &Heartbeats<'_>,
        interface: &str,
        vips_answer: Option<bool>,
    ) -> Situation {
        let mut situation = Situation { is_up: host.is_up(interface), vips_answer, ..Situation::default() };
        for path in &heartbeats.paths {
            let mut to_same_member = heartbeats.paths.iter().filter(|other| other.member == path.member);
            if !to_same_member.any(|other| self.works(heartbeats, other)) {
                // The member may be down, which proves nothing about this interface.
                continue;
            }
            let report = host.core().report_of(path.member);
            if report.is_some_and(|report| report.reachability.has(Finding::Silent)) {
                situation.silent_nodes.insert(path.member);
            }
            if path.interface != Some(interface) {
                continue;
            }
            // A member that has lost its own carrier is expected to be missing.
            let has_lost_carrier = report.is_some_and(|report| !report.interfaces_up);
            if self.works(heartbeats, path) {
                situation.reaches_member = true;
            } else if !has_lost_carrier && let Some(address) = path.neighbor {
                situation.missing.push(MissingMember { address, role: path.role });
            }
        }
        situation
    }
}
