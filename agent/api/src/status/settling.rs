//! Finds out whether a status shows only the last moments of a reload.

use super::{Liveness, StatusReport, VoterStatus};
use baton_protocol::service::Service;
use baton_types::ids::{Role, VoterId};

impl StatusReport {
    /// Whether a group, a lease or a connection is missing that a member's reload interrupts for a moment.
    pub fn is_settling(&self, has_just_reloaded: impl Fn(VoterId) -> bool) -> bool {
        let mut online = self.voters.iter().filter(|member| member.liveness == Liveness::Alive);
        let lacks_contact = online.any(|member| {
            let lacks_lease = member.role == Role::Node && member.holds_lease == Some(false);
            lacks_lease || (member.connect_error.is_some() && !member.reloading)
        });
        let is_adopting = |member: &VoterStatus| {
            let mut owned = self.groups.iter().filter(|group| group.owner.as_ref() == Some(&member.name));
            owned.any(|group| matches!(group.state, Some(Service::Starting | Service::Unknown)))
        };
        self.voters.iter().any(|member| has_just_reloaded(member.id) && (lacks_contact || is_adopting(member)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the status is settling just after a reload of the owner.
    fn is_settling(change: fn(&mut StatusReport)) -> bool {
        let mut status = crate::fixture::healthy();
        change(&mut status);
        assert!(!status.is_settling(|_| false), "without a reload, a problem is reported at once");
        status.is_settling(|member| member == VoterId(1))
    }

    #[test]
    fn only_what_a_reload_interrupts_counts() {
        assert!(!is_settling(|_| {}));
        assert!(is_settling(|status| status.groups[0].state = Some(Service::Starting)));
        assert!(is_settling(|status| status.voters[1].holds_lease = Some(false)));
        assert!(is_settling(|status| status.voters[1].connect_error = Some("refused".to_owned())));
        assert!(!is_settling(|status| {
            status.groups[0].state = Some(Service::Starting);
            status.groups[0].owner = Some(status.voters[1].name.clone());
        }));
        assert!(!is_settling(|status| {
            status.voters[1].holds_lease = Some(false);
            status.voters[1].liveness = Liveness::NeverSeen;
        }));
    }
}
