//! Detects another agent with this member's ID and incarnation.
//!
//! An agent that runs from an old copy of the data directory, or on a second machine with the same
//! ID, must not continue: its promises could contradict what the other agent has acknowledged
//! (docs/internals/safety.md, rule 5).

use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, VoterId},
};

#[derive(Debug)]
pub(crate) struct IncarnationGuard {
    me: VoterId,
    own: Incarnation,
    /// Until this agent has proposed its barrier, a barrier with its incarnation is another
    /// agent's.
    barrier_proposed: bool,
    duplicate_found: bool,
}

impl IncarnationGuard {
    pub fn new(me: VoterId, own: Incarnation) -> Self {
        Self { me, own, barrier_proposed: false, duplicate_found: false }
    }

    pub fn proposed(&mut self, entry: &Entry) {
        self.barrier_proposed |= matches!(entry, Entry::Barrier { voter, .. } if *voter == self.me);
    }

    /// Checks an incarnation that the log has for a member. After an error the core must not see
    /// the log, because it would mistake the other agent's barrier for its own.
    pub fn check(&mut self, member: VoterId, incarnation: Incarnation) -> Result<(), String> {
        if (member, incarnation) != (self.me, self.own) || self.barrier_proposed {
            return Ok(());
        }
        self.duplicate_found = true;
        Err(format!(
            "the cluster has already seen member {} start with the same start counter ({incarnation}). Either \
             `data_dir` is an old copy, or another machine uses the same member ID. Empty `data_dir` and run \
             `baton member replace` on another member (docs/operations/replace-a-failed-node.md)",
            member.name()
        ))
    }

    pub fn duplicate_found(&self) -> bool {
        self.duplicate_found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_incarnation_is_a_duplicate_only_before_the_barrier_is_proposed() {
        let (me, other) = (VoterId(1), VoterId(2));
        let mut guard = IncarnationGuard::new(me, 5);
        assert_eq!([guard.check(me, 4), guard.check(other, 5)], [Ok(()), Ok(())]);
        guard.proposed(&Entry::Barrier { voter: other, incarnation: 5 });
        assert!(guard.check(me, 5).is_err() && guard.duplicate_found());

        let mut guard = IncarnationGuard::new(me, 5);
        guard.proposed(&Entry::Barrier { voter: me, incarnation: 5 });
        assert!(guard.check(me, 5).is_ok() && !guard.duplicate_found());
    }
}
