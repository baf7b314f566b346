//! Decides what this node's conditions, interfaces and reachability mean for each of its groups.
//!
//! The result causes only releases and planned moves (rules 6 and 7 of the safety argument). It
//! never opens a gate or extends a lease.

use std::collections::BTreeMap;

use super::{
    Condition, Effect, catalog, eligibility,
    overload::{self, Overload},
    shortfall::Keys,
    table::Table,
};
use crate::{
    entry::Cause,
    ids::{GroupId, VoterId},
    message::Veto,
    reachability::Evidence,
    settings::GroupSettings,
    step::context::Context,
    view::InterfaceLoss,
};

/// What [`Effect::LastChoice`] costs. It is more than any preference and stickiness together, so the
/// group leaves for any node without this penalty, and stays if every node has it.
const LAST_CHOICE_PENALTY: i64 = 10_000_000;

/// The assessments of the groups that something affects. A healthy group has no entry.
pub(crate) type Assessments = BTreeMap<GroupId, Assessment>;

/// How fit this node is for one group. The default means that nothing is wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assessment {
    /// What is added to the node's score.
    pub(crate) score: i64,
    /// Why no planned move may come to this node.
    pub(crate) unready: Option<String>,
    /// Why only a forced move may come to this node.
    pub(crate) degraded: Option<String>,
    /// The parts of the service that do not work here, whether or not they do on the owner.
    pub(crate) shortfalls: Option<Keys>,
    pub(crate) is_overloaded: bool,
    pub(crate) is_last_choice: bool,
    /// Set if a condition makes the node ineligible.
    pub(crate) veto: Option<Veto>,
    /// Set if an interface makes the node ineligible.
    pub(crate) lacks_interface: bool,
    /// Whether the group follows a database primary, and this node has a replica.
    pub(crate) is_replica: bool,
    /// Why the node must release the group if it is the owner.
    pub(crate) release: Option<Cause>,
}

/// One group on this node, with everything that its assessment depends on.
pub(crate) struct Situation<'a> {
    pub(crate) ctx: &'a Context<'a>,
    pub(crate) group: &'a GroupSettings,
    pub(crate) conditions: &'a Table,
    /// Whether the group's clients can reach this node.
    pub(crate) reachability: &'a Evidence,
    /// Whether the group has started on this node.
    pub(crate) is_running: bool,
}

pub(crate) fn assess(situation: &Situation<'_>) -> Assessment {
    let mut assessment = Assessment::default();
    for condition in situation.conditions.affecting(&situation.group.id) {
        if !situation.is_unmanaged(condition) {
            assessment.add_condition(situation, condition);
        }
    }
    assessment.add_interfaces(situation);
    if situation.reachability.is_unreachable() {
        // `reachability::departure` decides when an owner leaves for this reason.
        assessment.refuse_planned_moves(&situation.reachability.reason);
    }
    assessment
}

impl Assessment {
    /// Whether the node has a fault that may pass, and that leaves its connections intact.
    pub(crate) fn is_impaired(&self) -> bool {
        (self.veto == Some(Veto::Failed) || self.lacks_interface) && !self.is_replica
    }

    fn add_condition(&mut self, situation: &Situation<'_>, condition: &Condition) {
        self.is_overloaded |= condition.is_overload;
        let effect = match condition.effect {
            effect if condition.is_overload => situation.effect_under_overload(effect),
            Effect::Release => situation.release_or(condition.fallback),
            other => other,
        };
        match effect {
            Effect::Note => {}
            Effect::Score => self.score += condition.score,
            Effect::Degraded => self.degrade(situation, condition),
            Effect::NoPlannedMove => self.refuse_planned_moves(condition.brief()),
            Effect::LastChoice => self.make_last_choice(condition.brief()),
            Effect::Pending => self.add_veto(Veto::Pending),
            Effect::Ineligible => self.make_ineligible(condition),
            Effect::Release => {
                self.make_ineligible(condition);
                self.release = Some(Cause::Resource);
            }
        }
    }

    fn add_interfaces(&mut self, situation: &Situation<'_>) {
        const REASON: &str = "an interface is down";
        let id = &situation.group.id;
        let is_exclusive = situation.ctx.settings.exclusive_stop_timeout(id).is_some();
        let effect = match situation.ctx.view.interface_loss(id) {
            None => return,
            Some(InterfaceLoss::Indirect) => Effect::LastChoice,
            Some(InterfaceLoss::Partial) => {
                // Losing a VIP is worse than losing another network, so the penalty is added
                // here, and again below if the group stays.
                self.make_last_choice(REASON);
                situation.release_or(Some(Effect::LastChoice))
            }
            // A release would stop a service that may take long to start again.
            Some(InterfaceLoss::Total) if is_exclusive => situation.release_or(Some(Effect::Ineligible)),
            Some(InterfaceLoss::Total) => Effect::Release,
        };
        if effect == Effect::LastChoice {
            self.make_last_choice(REASON);
        } else {
            self.lacks_interface = true;
        }
        if effect == Effect::Release {
            self.release = Some(Cause::InterfaceDown);
        }
    }

    fn degrade(&mut self, situation: &Situation<'_>, condition: &Condition) {
        let reason = match &condition.shortfalls {
            Some(shortfalls) => {
                self.shortfalls = Some(shortfalls.keys());
                super::relative_readiness::disadvantage(shortfalls, situation.ctx, situation.group)
            }
            None => Some(condition.brief().to_owned()),
        };
        if self.degraded.is_none() {
            self.degraded = reason;
        }
    }

    /// Keeps an earlier reason. Only [`Self::make_ineligible`] replaces one.
    fn refuse_planned_moves(&mut self, reason: &str) {
        if self.unready.is_none() {
            self.unready = Some(reason.to_owned());
        }
    }

    fn make_last_choice(&mut self, reason: &str) {
        self.refuse_planned_moves(reason);
        self.is_last_choice = true;
        self.score -= LAST_CHOICE_PENALTY;
    }

    fn make_ineligible(&mut self, condition: &Condition) {
        if condition.is(&catalog::NOT_PRIMARY) {
            self.is_replica = true;
            self.add_veto(Veto::NotPrimary);
        } else {
            // A failure explains more than any reason for not being ready, so it replaces that.
            self.unready = Some(condition.brief().to_owned());
            self.add_veto(Veto::Failed);
        }
    }

    /// Keeps the strongest veto: `Failed`, then `NotPrimary`, then `Pending`.
    fn add_veto(&mut self, veto: Veto) {
        self.veto = self.veto.max(Some(veto));
    }
}

impl Situation<'_> {
    /// Whether the condition is about a resource that an operator has told Baton to leave alone.
    fn is_unmanaged(&self, condition: &Condition) -> bool {
        // A weighted check is not a resource, even if it has the name of one.
        if condition.effect == Effect::Score {
            return false;
        }
        condition.item.as_ref().is_some_and(|item| self.ctx.state.unmanaged(&self.group.id).contains(item))
    }

    /// Returns what a check does that fails while the service is serving clients. It never leaves the
    /// group without an owner, and never makes the old owner look absent, which would reset its connections.
    fn effect_under_overload(&self, usual: Effect) -> Effect {
        let ctx = self.ctx;
        let id = &self.group.id;
        let owner = ctx.state.groups.get(id).and_then(|group| group.owner);
        if owner != Some(ctx.me()) {
            let is_shared = owner.is_some_and(|owner| overload::of(ctx, id, owner) == Some(Overload::Now));
            return if is_shared { Effect::Note } else { usual };
        }
        let has_followed_the_group = ctx.others().any(|node| overload::of(ctx, id, node).is_some());
        let has_healthy_standby = ctx.others().any(|node| eligibility::obstacles(ctx, self.group, node).is_empty());
        if has_followed_the_group || !has_healthy_standby || ctx.state.maintenance(id).is_some() {
            Effect::Note
        } else if usual == Effect::Score {
            Effect::Score
        } else {
            Effect::Release
        }
    }

    /// Chooses between a release and its fallback. The fallback applies while no other node is
    /// better off, because a release would then only end what still works.
    fn release_or(&self, fallback: Option<Effect>) -> Effect {
        let Some(fallback) = fallback else { return Effect::Release };
        if fallback == Effect::Ineligible && !self.is_running {
            // There is nothing to keep, and an ineligible node must not start the group.
            return Effect::Release;
        }
        let has_alternative = self.ctx.others().any(|node| self.may_be_better_off(node, fallback));
        if has_alternative { Effect::Release } else { fallback }
    }

    /// Whether `node` may be a better owner than this node is under the effect `own`.
    fn may_be_better_off(&self, node: VoterId, own: Effect) -> bool {
        let ctx = self.ctx;
        if ctx.is_hidden(node) {
            // The node is running, but its reports do not arrive here. The leader may still be able
            // to give it the group.
            return eligibility::is_permitted(ctx, self.group, node);
        }
        if own == Effect::LastChoice && ctx.is_last_choice(&self.group.id, node) {
            return false;
        }
        eligibility::is_eligible(ctx, self.group, node)
    }
}
