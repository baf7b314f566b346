//! Mutations, which each disable one safety rule. The simulation uses them to show that it detects
//! a missing rule.
//!
//! A mutation can be set only with the cargo feature `mutations`, or in this crate's unit tests. In
//! any other build, [`Mutations`] has no state and every check of it is false at compile time.

macro_rules! mutations {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutation {
            $($(#[$doc])* $variant,)*
        }

        #[cfg(any(test, feature = "mutations"))]
        impl Mutations {
            /// The names that [`Mutations::for_simulation`] accepts.
            pub const NAMES: [&'static str; [$($name),*].len()] = [$($name),*];

            /// Disables the rule with this name. Returns `None` for an unknown name.
            pub fn for_simulation(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self { active: Some(Mutation::$variant) }),)*
                    _ => None,
                }
            }
        }
    };
}

mutations! {
    /// Rule 2: promise without waiting for the hold.
    SkipHold = "skip_hold",
    /// Rule 2: measure the hold on this machine's clock, regardless of what that has gained.
    TrustClock = "trust_clock",
    /// Rule 3: promise without raising the floor.
    SkipFloorRaise = "skip_floor_raise",
    /// Rule 3: compute the hold from the R that was read before the floor was raised.
    SkipReread = "skip_reread",
    /// Rule 5: floors are zero instead of infinite until the barrier is applied.
    FloorZeroAfterRestart = "floor_zero_after_restart",
    /// Rule 5: act as if the barrier were already applied, and accept promises from any
    /// incarnation.
    SkipBarrier = "skip_barrier",
    /// Rule 5: holds count only from R, although an earlier incarnation may have acknowledged
    /// later.
    SkipHoldAfterBarrier = "skip_hold_after_barrier",
    /// Rule 5: an owner opens its gates before its barrier is applied.
    SkipOwnerBarrier = "skip_owner_barrier",
    /// Rule 4: a promise counts for any round about the node, and a conclusion may follow any
    /// other.
    SkipPromiseIndexCheck = "skip_promise_index_check",
    /// Rule 1: the floor after a conclusion is zero, so a node is acknowledged that has not seen
    /// the conclusion.
    SkipConclusionFloor = "skip_conclusion_floor",
    /// Rule 7: `Diverted` changes the owner although its move has ended.
    SkipMoveCheck = "skip_move_check",
    /// Rule 7: `Diverted` is proposed while the owner still accepts new flows.
    SkipDivert = "skip_divert",
    /// Rule 6: `Release` is proposed while the gate stays open.
    SkipReleaseClose = "skip_release_close",
    /// Rule 6: a released epoch is opened again while the release is in flight.
    ReopenReleased = "reopen_released",
    /// Rule 10: a reload that adds a group opens its gate in an epoch that may have been released.
    ReopenAfterReload = "reopen_after_reload",
    /// Rule 6: a group that must not run twice is released while its resources are still running.
    ReleaseRunning = "release_running",
    /// Rule 9: a change is settled although an owner's lease is still based on the previous voters
    /// or duration.
    SkipSettled = "skip_settled",
    /// Rule 9: a change of the lease duration leaves promises and floors unchanged.
    SkipChangeConclusion = "skip_change_conclusion",
    /// Rule 9: a shorter lease applies to holds immediately.
    ShortenAtOnce = "shorten_at_once",
    /// Rule 15: a node of a network pair uses a longer lease that its partner may not have applied.
    LengthenUnagreed = "lengthen_unagreed",
    /// A node that has taken over assigns groups although its partner has precedence (rule 15).
    AssignOverruled = "assign_overruled",
    /// Rule 15: a node that is alone in its log adopts a lease although it has no open gate.
    AdoptIdleLease = "adopt_idle_lease",
    /// Rule 15: a takeover does not wait for the longer probe time that the partner has declared.
    IgnoreProbeTime = "ignore_probe_time",
    /// Rule 17: a conclusion that leaves some groups with their owner does not raise its floor.
    KeepFloor = "keep_floor",
    /// Rule 9: an owner counts the acknowledgments of a machine that was replaced.
    CountReplaced = "count_replaced",
    /// Rule 9: a new machine starts while an owner may still count the one that it replaces.
    StartWhileRetiring = "start_while_retiring",
    /// Rule 11: an owner starts although another node may still write to the storage.
    StartUnfenced = "start_unfenced",
    /// Rule 11: a node reports that it has stopped a lost group before it has.
    VouchRunning = "vouch_running",
    /// Rule 11: a request to outdate a replica is answered from the locally applied state.
    AnswerFromState = "answer_from_state",
    /// Rule 11: a replica counts as up to date, regardless of what has happened since it was
    /// checked.
    SkipOutdateIndex = "skip_outdate_index",
    /// Rule 12: a node that was fenced and has rebooted fences the node that is alone.
    FenceUnpermitted = "fence_unpermitted",
    /// Rule 12: the permission to fence comes with the other node's first heartbeat, before the
    /// barrier.
    PermitUnstarted = "permit_unstarted",
    /// Rule 12: a node of a pair keeps renewing its own lease although a third voter has joined.
    KeepOwnLease = "keep_own_lease",
    /// Rule 13: a node that returns within its grace period continues as the owner.
    ResumeAsOwner = "resume_as_owner",
    /// Reachability: an owner that clients cannot reach keeps its group.
    StayCutOff = "stay_cut_off",
    /// Reachability: an owner whose interface seems silent leaves although no node is better off.
    LeaveUncompared = "leave_uncompared",
}

/// The safety rule that the core skips, if any. The default skips none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mutations {
    #[cfg(any(test, feature = "mutations"))]
    active: Option<Mutation>,
}

impl Mutations {
    #[cfg(any(test, feature = "mutations"))]
    pub fn has(self, mutation: Mutation) -> bool {
        self.active == Some(mutation)
    }

    #[cfg(not(any(test, feature = "mutations")))]
    pub const fn has(self, _: Mutation) -> bool {
        false
    }
}

#[cfg(not(any(test, feature = "mutations")))]
const _: () = assert!(size_of::<Mutations>() == 0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_sets_a_distinct_flag() {
        let all: Vec<_> = Mutations::NAMES.iter().map(|n| Mutations::for_simulation(n).unwrap()).collect();
        for (i, a) in all.iter().enumerate() {
            assert_ne!(*a, Mutations::default());
            assert!(all[..i].iter().all(|b| a != b));
        }
        assert_eq!(Mutations::for_simulation("no_such_rule"), None);
    }
}
