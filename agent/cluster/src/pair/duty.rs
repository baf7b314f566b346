//! Decides what a node of a pair does in one step (docs/internals/safety.md, rule 12).

use super::{FenceAttempt, LocalStatus, PairSettings, ThirdVote, contact::Contact};
use crate::{
    entry::{AdminFlag, Scope},
    ids::VoterId,
    mutations::Mutation,
    step::context::Context,
    time::Instant,
};

/// The state of this node, according to the applied log and the tie-breaker vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Every entry needs both nodes.
    Paired,
    /// This node casts the tie-breaker vote, but its `alone` entry is not applied yet.
    TakingOver,
    Alone,
    /// The other node is alone. This one decides nothing until the two are a pair again.
    Following,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Wait(Reason),
    /// Tell the other node to continue alone, because this one shuts down.
    Leave,
    /// Fence the other node if and when [`super::turns`] allows it.
    Fence {
        lost_at: Instant,
    },
    /// Propose `alone`, which must be the first entry that is committed without the other node.
    DeclareAlone,
    /// Serve, and form a pair again when the other node has caught up.
    RunAlone,
    /// Power the other node on at intervals. This one can do nothing without it, and it may be off.
    PowerOnPeer,
}

/// Why a node does nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    InContact,
    TakeoverInProgress,
    ShuttingDown,
    /// No power is switched. [`super::network`] decides on a takeover.
    NetworkIsTieBreaker,
    ThirdMemberUnreachable,
    Maintenance,
}

/// Which of the two nodes has a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    This,
    Other,
    Neither,
}

/// Everything that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub mode: Mode,
    contact_lost_at: Option<Instant>,
    attempt: FenceAttempt,
    leader: Node,
    /// The node that is alone according to the whole local log, including uncommitted entries.
    alone_in_log: Node,
    has_permission: bool,
    /// This is true except in the simulation that shows why the permission is needed.
    needs_permission: bool,
    /// See [`LocalStatus::left`].
    has_left: bool,
    uses_network: bool,
    in_maintenance: bool,
    /// Whether a third member is joining or leaving. The tie-breaker alone then elects no leader.
    needs_third_member: bool,
    reaches_third_member: bool,
}

impl Facts {
    pub fn of(
        ctx: &Context<'_>,
        pair: PairSettings,
        local: LocalStatus,
        contact: Contact,
        attempt: FenceAttempt,
    ) -> Self {
        let tie_breaker = &ctx.view.tie_breaker;
        // After an uncommitted `pair`, the tie-breaker of a network pair commits nothing without a new `alone`.
        let takes_over_again = pair.uses_network() && tie_breaker.mine && tie_breaker.alone != Some(ctx.me());
        Self {
            mode: match ctx.state.alone {
                Some(alone) if alone.node == ctx.me() && !takes_over_again => Mode::Alone,
                _ if tie_breaker.mine => Mode::TakingOver,
                Some(_) => Mode::Following,
                None => Mode::Paired,
            },
            contact_lost_at: contact.lost_at(),
            attempt,
            leader: match ctx.view.raft.leader {
                Some(leader) if leader == ctx.me() => Node::This,
                Some(leader) if leader == pair.other => Node::Other,
                _ => Node::Neither,
            },
            alone_in_log: match tie_breaker.alone {
                Some(node) if node == ctx.me() => Node::This,
                Some(_) => Node::Other,
                None => Node::Neither,
            },
            has_permission: tie_breaker.may_fence,
            needs_permission: !ctx.mutated(Mutation::FenceUnpermitted),
            has_left: local.left,
            uses_network: pair.uses_network(),
            in_maintenance: in_maintenance(ctx, pair.other),
            needs_third_member: tie_breaker.third == ThirdVote::Joint,
            reaches_third_member: reaches_third_member(ctx, pair.other),
        }
    }

    pub fn duty(&self) -> Duty {
        match (self.mode, self.contact_lost_at) {
            (Mode::Paired, None) => self.while_in_contact(),
            (Mode::Paired, Some(lost_at)) => self.after_loss_of_contact(lost_at),
            (Mode::TakingOver, _) => self.while_taking_over(),
            (Mode::Alone, _) => Duty::RunAlone,
            (Mode::Following, _) => self.while_dependent_on_peer(),
        }
    }

    fn while_in_contact(&self) -> Duty {
        // The other node needs no fence if this one shuts down and has dropped its permission. The
        // entry must be in the other node's log first. If only this node had it, neither could
        // become the leader.
        if self.has_left && !self.has_permission && self.leader == Node::Other {
            Duty::Leave
        } else {
            Duty::Wait(Reason::InContact)
        }
    }

    fn after_loss_of_contact(&self, lost_at: Instant) -> Duty {
        if self.attempt != FenceAttempt::None || self.alone_in_log != Node::Neither {
            Duty::Wait(Reason::TakeoverInProgress)
        } else if self.has_left {
            Duty::Wait(Reason::ShuttingDown)
        } else if self.uses_network {
            // Nothing is fenced. `unfenced` decides on a takeover, and the rest does not apply to it.
            Duty::Wait(Reason::NetworkIsTieBreaker)
        } else if self.needs_permission && !self.has_permission {
            self.while_dependent_on_peer()
        } else if self.needs_third_member && !self.reaches_third_member {
            Duty::Wait(Reason::ThirdMemberUnreachable)
        } else if self.in_maintenance {
            Duty::Wait(Reason::Maintenance)
        } else {
            Duty::Fence { lost_at }
        }
    }

    fn while_taking_over(&self) -> Duty {
        if self.leader == Node::This && self.alone_in_log != Node::This {
            Duty::DeclareAlone
        } else if self.needs_third_member {
            // If the third member's log is longer, no leader can be elected until the other node is back.
            self.while_dependent_on_peer()
        } else {
            Duty::Wait(Reason::TakeoverInProgress)
        }
    }

    fn while_dependent_on_peer(&self) -> Duty {
        if self.contact_lost_at.is_none() {
            Duty::Wait(Reason::InContact)
        } else if self.uses_network {
            Duty::Wait(Reason::NetworkIsTieBreaker)
        } else if self.in_maintenance {
            Duty::Wait(Reason::Maintenance)
        } else {
            Duty::PowerOnPeer
        }
    }
}

/// Whether the cluster or one of the two nodes is in maintenance. No power is switched
/// automatically then.
pub(super) fn in_maintenance(ctx: &Context<'_>, other: VoterId) -> bool {
    let scopes = [Scope::Cluster, Scope::Node(ctx.me()), Scope::Node(other)];
    scopes.into_iter().any(|scope| ctx.state.admin_flags.contains(&AdminFlag::Maintenance(scope)))
}

pub(super) fn reaches_third_member(ctx: &Context<'_>, other: VoterId) -> bool {
    ctx.others().any(|member| member != other && ctx.is_reachable(member))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAIRED: Facts = Facts {
        mode: Mode::Paired,
        contact_lost_at: None,
        attempt: FenceAttempt::None,
        leader: Node::Other,
        alone_in_log: Node::Neither,
        has_permission: true,
        needs_permission: true,
        has_left: false,
        uses_network: false,
        in_maintenance: false,
        needs_third_member: false,
        reaches_third_member: false,
    };
    const LOST: Facts = Facts { contact_lost_at: Some(Instant::BOOT), ..PAIRED };

    #[test]
    fn a_loss_of_contact_leads_to_a_fence_unless_something_forbids_it() {
        let fence = Duty::Fence { lost_at: Instant::BOOT };
        assert_eq!(LOST.duty(), fence);
        assert_eq!(Facts { needs_third_member: true, reaches_third_member: true, ..LOST }.duty(), fence);
        for (facts, reason) in [
            (PAIRED, Reason::InContact),
            (Facts { attempt: FenceAttempt::Fencing { incarnation: 1 }, ..LOST }, Reason::TakeoverInProgress),
            (Facts { alone_in_log: Node::Other, ..LOST }, Reason::TakeoverInProgress),
            (Facts { has_left: true, ..LOST }, Reason::ShuttingDown),
            (Facts { uses_network: true, ..LOST }, Reason::NetworkIsTieBreaker),
            (Facts { needs_third_member: true, ..LOST }, Reason::ThirdMemberUnreachable),
            (Facts { in_maintenance: true, ..LOST }, Reason::Maintenance),
        ] {
            assert_eq!(facts.duty(), Duty::Wait(reason));
        }
    }

    #[test]
    fn a_node_leaves_only_without_its_permission_and_under_the_other_as_leader() {
        let leaving = Facts { has_left: true, has_permission: false, ..PAIRED };
        assert_eq!(leaving.duty(), Duty::Leave);
        assert_eq!(Facts { has_permission: true, ..leaving }.duty(), Duty::Wait(Reason::InContact));
        assert_eq!(Facts { leader: Node::This, ..leaving }.duty(), Duty::Wait(Reason::InContact));
    }

    #[test]
    fn a_node_with_the_tie_breaker_declares_itself_alone_once_after_its_election() {
        let candidate = Facts { mode: Mode::TakingOver, leader: Node::Neither, ..LOST };
        assert_eq!(candidate.duty(), Duty::Wait(Reason::TakeoverInProgress));
        let elected = Facts { leader: Node::This, ..candidate };
        assert_eq!(elected.duty(), Duty::DeclareAlone);
        assert_eq!(Facts { alone_in_log: Node::This, ..elected }.duty(), Duty::Wait(Reason::TakeoverInProgress));
        assert_eq!(Facts { mode: Mode::Alone, ..elected }.duty(), Duty::RunAlone);
    }

    #[test]
    fn a_node_that_cannot_continue_alone_powers_the_other_on() {
        for facts in [
            Facts { has_permission: false, ..LOST },
            Facts { mode: Mode::Following, ..LOST },
            Facts { mode: Mode::TakingOver, needs_third_member: true, ..LOST },
        ] {
            assert_eq!(facts.duty(), Duty::PowerOnPeer);
            assert_eq!(Facts { contact_lost_at: None, ..facts }.duty(), Duty::Wait(Reason::InContact));
            assert_eq!(Facts { in_maintenance: true, ..facts }.duty(), Duty::Wait(Reason::Maintenance));
            assert_eq!(Facts { uses_network: true, ..facts }.duty(), Duty::Wait(Reason::NetworkIsTieBreaker));
        }
    }
}
