//! Tells a reload from the other times at which a member's agent is not ready. A member that reloads keeps sending
//! heartbeats, and takes a group over as soon as its new agent runs, so the status does not warn about it.

use std::collections::BTreeMap;

use baton_cluster::{
    ids::{MILLISECOND, Nanos, VoterId},
    message::Veto,
};
use baton_serving::{
    components::{Component, Context},
    node::Snapshot,
};

/// A reload that takes longer is reported like any other delay.
const RELOAD_TIME: Nanos = 4_000 * MILLISECOND;
/// A new agent is ready before it has examined its resources, and its first reports are incomplete.
const EXAMINATION_TIME: Nanos = 500 * MILLISECOND;
/// How long after a reload the members may still be finding their groups, leases and connections.
const SETTLING_TIME: Nanos = 2_000 * MILLISECOND;

/// What one snapshot shows of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sight {
    Ready,
    /// Its heartbeats arrive, but its agent is not ready.
    Between,
    Absent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Ready,
    Reloading {
        since: Nanos,
    },
    Examining {
        since: Nanos,
    },
    /// The member is absent, or has not been ready since it was.
    Away,
}

impl Phase {
    const fn after(self, sight: Sight, now: Nanos) -> Self {
        match (self, sight) {
            (Self::Reloading { .. }, Sight::Ready) if self.is_reloading(now) => Self::Examining { since: now },
            (Self::Examining { .. }, Sight::Ready) if self.is_reloading(now) => self,
            (_, Sight::Ready) => Self::Ready,
            (_, Sight::Absent) => Self::Away,
            (Self::Ready | Self::Examining { .. }, Sight::Between) => Self::Reloading { since: now },
            (unchanged, Sight::Between) => unchanged,
        }
    }

    const fn is_reloading(self, now: Nanos) -> bool {
        match self {
            Self::Reloading { since } => now < since + RELOAD_TIME,
            Self::Examining { since } => now < since + EXAMINATION_TIME,
            Self::Ready | Self::Away => false,
        }
    }
}

#[derive(Debug, Default)]
pub struct Reloads {
    phases: BTreeMap<VoterId, Phase>,
    last_seen: BTreeMap<VoterId, Nanos>,
}

impl Reloads {
    pub fn is_reloading(&self, member: VoterId, now: Nanos) -> bool {
        self.phases.get(&member).is_some_and(|phase| phase.is_reloading(now))
    }

    pub fn has_just_reloaded(&self, member: VoterId, now: Nanos) -> bool {
        self.last_seen.get(&member).is_some_and(|seen| now < seen + SETTLING_TIME) || self.is_reloading(member, now)
    }
}

impl Component for Reloads {
    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        for member in snapshot.config().shared.voters.keys() {
            // A new agent has yet to get the reports of the others.
            let is_starting = *member == snapshot.me() && !snapshot.datapath.was_reloaded;
            let first = if is_starting { Phase::Away } else { Phase::Ready };
            let is_new_agent = *member == snapshot.me() && !is_starting && !self.phases.contains_key(member);
            let phase = self.phases.entry(*member).or_insert(first);
            *phase = phase.after(sight(snapshot, *member), context.now);
            if phase.is_reloading(context.now) || is_new_agent {
                self.last_seen.insert(*member, context.now);
            }
        }
    }
}

fn sight(snapshot: &Snapshot, member: VoterId) -> Sight {
    let core = &snapshot.core;
    let is_me = member == snapshot.me();
    if !is_me && !snapshot.receives_heartbeats(member) {
        return Sight::Absent;
    }
    let has_joined = is_me || core.state().incarnation(member) == Some(snapshot.peer(member).incarnation);
    let is_connected = core.disconnected_mask() & member.bit() == 0;
    let is_ready = core
        .report_of(member)
        .is_some_and(|report| report.ready && report.vetoes.iter().all(|(_, veto)| *veto != Veto::Pending));
    if has_joined && is_connected && is_ready { Sight::Ready } else { Sight::Between }
}

#[cfg(test)]
mod tests {
    use super::{Sight::*, *};

    /// Returns whether a member counts as reloading after it was seen like this, once a second.
    fn is_reloading(sights: &[Sight]) -> bool {
        let mut now = 0;
        let phase = sights.iter().fold(Phase::Away, |phase, sight| {
            now += 1_000 * MILLISECOND;
            phase.after(*sight, now)
        });
        phase.is_reloading(now)
    }

    #[test]
    fn only_a_ready_member_that_keeps_sending_heartbeats_reloads_and_only_briefly() {
        assert!(is_reloading(&[Ready, Between, Between]));
        assert!(is_reloading(&[Ready, Between, Ready]), "it has yet to examine its resources");
        assert!(!is_reloading(&[Ready, Between, Ready, Ready]));
        assert!(!is_reloading(&[Between, Ready]), "it has started");
        assert!(!is_reloading(&[Between]), "it is starting");
        assert!(!is_reloading(&[Ready, Between, Absent, Between]), "it has restarted");
        assert!(!is_reloading(&[Ready, Between, Between, Between, Between, Between]), "it is stuck");
    }

    #[test]
    fn a_reload_is_recent_only_for_its_member_and_only_briefly() {
        let (reloaded, other) = (VoterId(1), VoterId(2));
        let reloads = Reloads { last_seen: [(reloaded, 0)].into(), ..Reloads::default() };
        assert!(reloads.has_just_reloaded(reloaded, SETTLING_TIME - 1));
        assert!(!reloads.has_just_reloaded(reloaded, SETTLING_TIME));
        assert!(!reloads.has_just_reloaded(other, 1));
    }
}
