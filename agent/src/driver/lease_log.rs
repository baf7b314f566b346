//! Says when this node loses its lease and when it has one again, and why: in between nothing is served here.

use std::{fmt, io, sync::atomic::Ordering::Relaxed};

use tracing::{info, warn};

use super::Driver;
use baton_cluster::{
    ids::{Nanos, Role},
    timing::majority,
};
use baton_config::duration;

/// What was last said about the lease.
#[derive(Debug, Default)]
pub struct LeaseLog {
    held: bool,
    lost_at: Option<Nanos>,
    /// Whether it was said that the kernel refuses heartbeats.
    refused: bool,
    /// Whether the last loss was caused by a lack of quorum.
    pub(super) cut_off: bool,
    /// How often it was lost while most voters were heard.
    pub disturbed: u64,
}

/// Why a lease ended.
#[derive(Debug, PartialEq, Eq)]
enum Loss {
    /// This machine stood still, and has just gone on.
    Stall,
    /// No majority is heard; these are silent.
    CutOff(Vec<String>),
    /// Most voters are heard, and do not acknowledge this node.
    Unacknowledged,
}

impl Loss {
    /// The next step for the operator.
    const fn hint(&self) -> &'static str {
        match self {
            Self::Stall => "check the hypervisor, swap and load; `baton doctor` suggests a longer lease",
            Self::CutOff(_) => "if they are running, check the backplane links, switch and firewalls",
            Self::Unacknowledged => "check outgoing firewall rules; if this recurs, run `baton doctor`",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stall => f.write_str("this machine stalled for longer than the lease"),
            Self::CutOff(silent) => write!(f, "cannot reach {}", silent.join(", ")),
            Self::Unacknowledged => f.write_str("the other members do not acknowledge this node's heartbeats"),
        }
    }
}

/// Judges by when each other voter was last heard. A lease ends long after the last heartbeat of those who are gone.
fn judge(now: Nanos, lease: Nanos, stalled_until: Option<Nanos>, heard: &[(String, Nanos)]) -> Loss {
    if stalled_until.is_some_and(|until| now.saturating_sub(until) < lease / 4) {
        return Loss::Stall;
    }
    let silent = heard.iter().filter(|(_, last)| now.saturating_sub(*last) > lease / 2);
    let silent: Vec<String> = silent.map(|(name, _)| name.clone()).collect();
    let all = heard.len() + 1;
    if all - silent.len() < majority(all) { Loss::CutOff(silent) } else { Loss::Unacknowledged }
}

impl Driver {
    /// Logs a change of the lease, once.
    pub(super) fn follow_lease(&mut self, now: Nanos) {
        let refusal = self.refused_heartbeats();
        if let Some(why) = refusal.as_ref().filter(|_| !self.observed.lease_log.refused) {
            warn!(detail = why, "cannot send heartbeats");
        }
        self.observed.lease_log.refused = refusal.is_some();
        let held = self.gate.kernel.tables().lease_end() > now;
        if held == self.observed.lease_log.held || self.facts.config.me().is_none_or(|me| me.role != Role::Node) {
            return;
        }
        self.observed.lease_log.held = held;
        if held {
            match self.observed.lease_log.lost_at.take() {
                Some(lost) => info!(after = %duration::show_micros(now - lost), "lease regained"),
                None => info!("lease acquired; this member is in contact with a majority"),
            }
            return;
        }
        self.observed.lease_log.lost_at = Some(now);
        let lease = self.facts.config.shared.timing.lease_ns;
        let stall = self.backplane.pulse.stall_ended(lease);
        let loss = judge(now, lease, stall, &self.last_heard());
        self.observed.lease_log.cut_off = matches!(loss, Loss::CutOff(_));
        if !self.observed.lease_log.cut_off {
            self.observed.lease_log.disturbed += 1;
        }
        warn!(cause = loss.to_string(), hint = loss.hint(), "lease lost; this node has stopped serving");
    }

    /// Why the kernel does not send this machine's heartbeats, if it does not.
    pub(crate) fn refused_heartbeats(&self) -> Option<String> {
        let errno = i32::try_from(self.backplane.pulse.send_errno.load(Relaxed)).ok().filter(|errno| *errno != 0)?;
        let error = io::Error::from_raw_os_error(errno);
        let port = self.facts.config.shared.port;
        let next = if error.kind() == io::ErrorKind::PermissionDenied {
            format!(
                "the local firewall drops outgoing UDP port {port}; allow UDP and TCP port {port} (`nft list ruleset`)"
            )
        } else {
            "check the backplane with `ip -brief address` and `ip route`".to_owned()
        };
        Some(format!("this member cannot send heartbeats ({error}): {next}"))
    }

    /// When the last heartbeat of each other voter came.
    fn last_heard(&self) -> Vec<(String, Nanos)> {
        let tables = self.gate.kernel.tables();
        let name = |peer| self.facts.config.shared.name_of(peer).to_string();
        self.facts.peers.iter().map(|peer| (name(*peer), tables.peer_view(*peer).last_seen)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Nanos = 100;

    fn after(stall: Option<Nanos>, ages: [Nanos; 2]) -> Loss {
        let heard = ["b", "arbiter"].into_iter().zip(ages).map(|(name, age)| (name.to_owned(), 1_000 - age));
        judge(1_000, LEASE, stall, &heard.collect::<Vec<_>>())
    }

    #[test]
    fn each_loss_of_a_lease_has_its_cause() {
        assert_eq!(after(None, [101, 102]), Loss::CutOff(vec!["b".to_owned(), "arbiter".to_owned()]));
        assert_eq!(after(None, [900, 5]), Loss::Unacknowledged, "one that died long ago is not to blame");
        assert_eq!(after(Some(990), [150, 150]), Loss::Stall);
        assert_eq!(after(Some(900), [101, 102]), Loss::CutOff(vec!["b".to_owned(), "arbiter".to_owned()]));
    }
}
