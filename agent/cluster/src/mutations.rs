//! Flags that each disable one safety rule. The simulation uses them to show that it detects a
//! missing rule.

/// The rules that the core skips. The default skips none, and is the only value that the agent
/// uses.
///
/// The fields are private to this crate, so only [`Mutations::for_simulation`] can set one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mutations {
    /// Rule 2: promise without waiting for the hold.
    pub(super) skip_hold: bool,
    /// Rule 2: measure the hold on this machine's clock, regardless of what that has gained.
    pub(super) trust_clock: bool,
    /// Rule 3: promise without raising the floor.
    pub(super) skip_floor_raise: bool,
    /// Rule 3: compute the hold from the R that was read before the floor was raised.
    pub(super) skip_reread: bool,
    /// Rule 5: floors are zero instead of infinite until the barrier is applied.
    pub(super) floor_zero_after_restart: bool,
    /// Rule 5: act as if the barrier were already applied, and accept promises from any
    /// incarnation.
    pub(super) skip_barrier: bool,
    /// Rule 5: holds count only from R, although an earlier incarnation may have acknowledged
    /// later.
    pub(super) skip_hold_after_barrier: bool,
    /// Rule 5: an owner opens its gates before its barrier is applied.
    pub(super) skip_owner_barrier: bool,
    /// Rule 4: a promise counts for any round about the node, and a conclusion may follow any
    /// other.
    pub(super) skip_promise_index_check: bool,
    /// Rule 1: the floor after a conclusion is zero, so a node is acknowledged that has not seen the conclusion.
    pub(super) skip_conclusion_floor: bool,
    /// Rule 7: `Diverted` changes the owner although its move has ended.
    pub(super) skip_move_check: bool,
    /// Rule 7: `Diverted` is proposed while the owner still accepts new flows.
    pub(super) skip_divert: bool,
    /// Rule 6: `Release` is proposed while the gate stays open.
    pub(super) skip_release_close: bool,
    /// Rule 6: a group that must not run twice is released while its resources are still running.
    pub(super) release_running: bool,
    /// Rule 6: a released epoch is opened again while the release is in flight.
    pub(super) reopen_released: bool,
    /// Rule 9: a change is settled although an owner's lease is still based on the previous voters
    /// or duration.
    pub(super) skip_settled: bool,
    /// Rule 9: a change of the lease duration leaves promises and floors unchanged.
    pub(super) skip_change_conclusion: bool,
    /// Rule 9: a shorter lease applies to holds immediately.
    pub(super) shorten_at_once: bool,
    /// Rule 11: an owner starts although another node may still write to the storage.
    pub(super) start_unfenced: bool,
    /// Rule 11: a node reports that it has stopped a lost group before it has.
    pub(super) vouch_running: bool,
    /// Rule 11: a request to outdate a replica is answered from the locally applied state.
    pub(super) answer_from_state: bool,
    /// Rule 11: a replica counts as up to date, regardless of what has happened since it was
    /// checked.
    pub(super) skip_outdate_index: bool,
    /// Rule 12: a node that was fenced and has rebooted fences the node that is alone.
    pub(super) fence_unpermitted: bool,
    /// Rule 12: the permission to fence comes with the other node's first heartbeat, before the
    /// barrier.
    pub(super) permit_unstarted: bool,
    /// Rule 12: a node of a pair keeps renewing its own lease although a third voter has joined.
    pub(super) keep_own_lease: bool,
}

impl Mutations {
    /// The names that [`Mutations::for_simulation`] accepts.
    pub const NAMES: [&'static str; 25] = [
        "skip_hold",
        "trust_clock",
        "skip_floor_raise",
        "skip_reread",
        "floor_zero_after_restart",
        "skip_barrier",
        "skip_hold_after_barrier",
        "skip_owner_barrier",
        "skip_promise_index_check",
        "skip_conclusion_floor",
        "skip_move_check",
        "skip_divert",
        "skip_release_close",
        "reopen_released",
        "release_running",
        "skip_settled",
        "skip_change_conclusion",
        "shorten_at_once",
        "start_unfenced",
        "vouch_running",
        "answer_from_state",
        "skip_outdate_index",
        "fence_unpermitted",
        "permit_unstarted",
        "keep_own_lease",
    ];

    /// Disables the rule with this name. Returns `None` for an unknown name. The agent never calls
    /// this.
    pub fn for_simulation(name: &str) -> Option<Self> {
        let mut m = Self::default();
        let flag = match name {
            "skip_hold" => &mut m.skip_hold,
            "trust_clock" => &mut m.trust_clock,
            "skip_floor_raise" => &mut m.skip_floor_raise,
            "skip_reread" => &mut m.skip_reread,
            "floor_zero_after_restart" => &mut m.floor_zero_after_restart,
            "skip_barrier" => &mut m.skip_barrier,
            "skip_hold_after_barrier" => &mut m.skip_hold_after_barrier,
            "skip_owner_barrier" => &mut m.skip_owner_barrier,
            "skip_promise_index_check" => &mut m.skip_promise_index_check,
            "skip_conclusion_floor" => &mut m.skip_conclusion_floor,
            "skip_move_check" => &mut m.skip_move_check,
            "skip_divert" => &mut m.skip_divert,
            "skip_release_close" => &mut m.skip_release_close,
            "reopen_released" => &mut m.reopen_released,
            "release_running" => &mut m.release_running,
            "skip_settled" => &mut m.skip_settled,
            "skip_change_conclusion" => &mut m.skip_change_conclusion,
            "shorten_at_once" => &mut m.shorten_at_once,
            "start_unfenced" => &mut m.start_unfenced,
            "vouch_running" => &mut m.vouch_running,
            "answer_from_state" => &mut m.answer_from_state,
            "skip_outdate_index" => &mut m.skip_outdate_index,
            "fence_unpermitted" => &mut m.fence_unpermitted,
            "permit_unstarted" => &mut m.permit_unstarted,
            "keep_own_lease" => &mut m.keep_own_lease,
            _ => return None,
        };
        *flag = true;
        Some(m)
    }
}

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
