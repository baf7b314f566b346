//! Tells a reload from the other times at which a member's agent is not ready. A member that reloads keeps its lease,
//! and takes a group over as soon as its new agent runs, so the status does not warn about it.

use std::collections::BTreeMap;

use baton_cluster::{
    ids::{MILLISECOND, Nanos, Role, VoterId},
    message::Veto,
};
use baton_serving::{
    components::{Component, Context},
    node::Snapshot,
};

/// A reload that takes longer is reported like any other delay.
pub const RELOAD_TIME: Nanos = 4_000 * MILLISECOND;

/// What one snapshot shows of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sight {
    Ready,
    /// Its heartbeats arrive and it holds its lease, but its agent is not ready.
    Between,
    Absent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Ready,
    Reloading {
        since: Nanos,
    },
    /// The member is absent, or has not been ready since it was.
    Away,
}

impl Phase {
    const fn after(self, sight: Sight, now: Nanos) -> Self {
        match (self, sight) {
            (_, Sight::Ready) => Self::Ready,
            (_, Sight::Absent) => Self::Away,
            (Self::Ready, Sight::Between) => Self::Reloading { since: now },
            (unchanged, Sight::Between) => unchanged,
        }
    }

    const fn is_reloading(self, now: Nanos) -> bool {
        matches!(self, Self::Reloading { since } if now < since + RELOAD_TIME)
    }
}

#[derive(Debug, Default)]
pub struct Reloads(BTreeMap<VoterId, Phase>);

impl Reloads {
    pub fn is_reloading(&self, member: VoterId, now: Nanos) -> bool {
        self.0.get(&member).is_some_and(|phase| phase.is_reloading(now))
    }
}

impl Component for Reloads {
    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        let was_reloaded = !snapshot.core.settings().adopted.is_empty();
        for (member, voter) in &snapshot.config().shared.voters {
            // A new agent has yet to get the reports of the others.
            let first = if was_reloaded || *member != snapshot.me() { Phase::Ready } else { Phase::Away };
            let phase = self.0.entry(*member).or_insert(first);
            *phase = phase.after(sight(snapshot, *member, voter.role), context.now);
        }
    }
}

fn sight(snapshot: &Snapshot, member: VoterId, role: Role) -> Sight {
    let core = &snapshot.core;
    let is_me = member == snapshot.me();
    let holds_lease = if is_me { snapshot.holds_lease() } else { snapshot.peer(member).holds_lease };
    if (!is_me && !snapshot.receives_heartbeats(member)) || (role == Role::Node && !holds_lease) {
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
    fn only_a_ready_member_that_keeps_its_lease_reloads_and_only_briefly() {
        assert!(is_reloading(&[Ready, Between, Between]));
        assert!(!is_reloading(&[Ready, Between, Ready]));
        assert!(!is_reloading(&[Between]), "it is starting");
        assert!(!is_reloading(&[Ready, Between, Absent, Between]), "it has restarted");
        assert!(!is_reloading(&[Ready, Between, Between, Between, Between, Between]), "it is stuck");
    }
}
