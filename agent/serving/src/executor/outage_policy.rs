//! Decides what follows while a service that runs on every node accepts no clients. [`super::services`]
//! carries it out. A crash is reported as an event, and does not wait for this.

use std::time::Duration;

/// A restart that takes longer than this makes the group leave for a node whose service works.
pub(super) const RESTART_GRACE: Duration = Duration::from_secs(3);
/// How long after a takeover a notify script may be the cause of an outage.
pub(super) const NOTIFY_WINDOW: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Restarting,
    Hung,
    Down,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The group does not run here, or something else deals with the outage: an operator, or the
    /// resource's failure policy.
    Bystander,
    Owner,
    /// The outage began just after a takeover, and the group has notify scripts. If one of them restarts
    /// the service, the next owner's would do so too, and the group would never come to rest.
    NotifiedOwner,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The service is expected back, and the outage has no effect on placement.
    Wait,
    /// Any node whose service works is a better owner.
    Avoid,
    Release,
}

pub(super) fn verdict(kind: Kind, role: Role, age: Duration) -> Verdict {
    let is_brief = age < RESTART_GRACE;
    match (kind, role) {
        (Kind::Restarting, Role::NotifiedOwner) => Verdict::Wait,
        (Kind::Restarting, _) | (Kind::Down, Role::NotifiedOwner) if is_brief => Verdict::Wait,
        (Kind::Down, Role::Owner | Role::NotifiedOwner) => Verdict::Release,
        _ => Verdict::Avoid,
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, Role::*, Verdict::*, *};

    #[test]
    fn each_outage_has_an_early_and_a_late_verdict() {
        for (kind, role, early, late) in [
            (Restarting, Bystander, Wait, Avoid),
            (Restarting, Owner, Wait, Avoid),
            (Restarting, NotifiedOwner, Wait, Wait),
            (Down, Bystander, Avoid, Avoid),
            (Down, Owner, Release, Release),
            (Down, NotifiedOwner, Wait, Release),
            (Hung, Owner, Avoid, Avoid),
            (Hung, NotifiedOwner, Avoid, Avoid),
        ] {
            assert_eq!(verdict(kind, role, Duration::ZERO), early, "{kind:?} {role:?}");
            assert_eq!(verdict(kind, role, RESTART_GRACE), late, "{kind:?} {role:?}");
        }
    }
}
