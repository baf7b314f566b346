//! Whether an operator's order can be carried out, by what this machine sees: else why not.

use crate::{
    entry::{Scope, StandingOrder, Switch},
    ids::{GroupId, Role, VoterId},
    message::Order,
    placement::{self, Unfit, world::Failback},
    protocol::Protocol,
    settings::OrderRefused,
    situation::Situation,
    standing_orders,
    state::StayReason,
    voters,
};

/// Checks an order against what this machine sees.
pub(crate) fn check(situation: &Situation<'_>, order: &Order) -> Result<(), OrderRefused> {
    let is_node = |n: VoterId| situation.state.voters.get(&n).is_some_and(|v| v.role == Role::Node);
    match order {
        Order::Standby { node, .. } if !is_node(*node) => Err(OrderRefused::NotANode(*node)),
        Order::Standby { node, on: true } => {
            let owned = situation.state.groups.iter().filter(|(_, g)| g.owner == Some(*node));
            let held = owned.filter_map(|(id, _)| Some((id, situation.state.held(id)?)));
            let mut held = held.filter(|(_, why)| !matches!(why, StayReason::Stopped | StayReason::Halted));
            held.next()
                .map_or(Ok(()), |(group, why)| Err(OrderRefused::StoppedOrInMaintenance { group: group.clone(), why }))
        }
        Order::Standby { .. } => Ok(()),
        Order::Voter { voter, on } => voters::check(situation, *voter, *on),
        Order::Off { group, node } => match situation.state.unfenced(group) {
            Some(writer) if writer.node == *node && vouches(situation, group, *node) => Err(OrderRefused::Alive(*node)),
            Some(writer) if writer.node == *node => Ok(()),
            _ => Err(OrderRefused::NotAwaited(group.clone(), *node)),
        },
        Order::Accept { group, node } => accept(situation, group, *node),
        Order::Standing(what) if !standing_orders::understood(situation, what) => Err(OrderRefused::NotKnown),
        Order::Standing(what) => standing_order(situation, what),
        Order::Switch { what: Switch::Maintenance(Scope::Node(node)), .. } if !is_node(*node) => {
            Err(OrderRefused::NotANode(*node))
        }
        Order::Switch { what, .. } => match what.group().filter(|group| !situation.state.groups.contains_key(*group)) {
            Some(unknown) => Err(OrderRefused::UnknownGroup(unknown.clone())),
            None => Ok(()),
        },
        Order::Move { group, to, force } => {
            let unknown = || OrderRefused::UnknownGroup(group.clone());
            let state = situation.state.groups.get(group).ok_or_else(unknown)?;
            let settings = situation.settings.group(group).ok_or_else(unknown)?;
            if !is_node(*to) {
                return Err(OrderRefused::NotANode(*to));
            }
            if let Some(why) = situation.state.held(group) {
                return Err(OrderRefused::StoppedOrInMaintenance { group: group.clone(), why });
            }
            match state.owner {
                None => return Err(OrderRefused::NoOwner(group.clone())),
                Some(owner) if owner == *to && state.movement.is_none() => {
                    return Err(OrderRefused::AlreadyThere(group.clone(), *to));
                }
                Some(_) => {}
            }
            if state.movement.is_some() {
                return Err(OrderRefused::Moving(group.clone()));
            }
            if let Some(node) = state.drain.filter(|node| node != to && !force) {
                return Err(OrderRefused::Draining(group.clone(), node));
            }
            let mut against = placement::against(situation, settings, *to);
            // Such a node is a last resort, and a group that has an owner needs none.
            if against.is_empty() && situation.report(*to).is_some_and(|report| !report.same_configuration) {
                against.push(Unfit::OtherConfiguration);
            }
            if against.is_empty() {
                return bound(situation, group, *to);
            }
            let text = |why: &Unfit| match placement::unready(situation, group, *to) {
                Some(detail) if matches!(why, Unfit::Unready | Unfit::CheckFailed) => format!("{why}: {detail}"),
                _ => why.to_string(),
            };
            let reason = against.iter().map(text).collect::<Vec<_>>().join(", ");
            let refuses = against.contains(&Unfit::Refuses);
            Err(OrderRefused::NotFit {
                group: group.clone(),
                node: *to,
                reason,
                refuses,
                passes: against == [Unfit::NoLease],
            })
        }
    }
}

/// The writes that a replica lacks can be given up while nobody has them.
fn accept(situation: &Situation<'_>, group: &GroupId, node: VoterId) -> Result<(), OrderRefused> {
    if !situation.state.outdated(group, node) {
        return Err(OrderRefused::NotOutdated(group.clone(), node));
    }
    if let Some(owner) = situation.state.groups.get(group).and_then(|g| g.owner) {
        return Err(OrderRefused::HasWrites { group: group.clone(), owner, node });
    }
    // Whoever is not heard is what was lost, mostly. One that comes back with an earlier program cannot read the log, and stays behind.
    let knows = |voter| situation.report(voter).is_none_or(|r| r.protocol >= Protocol::RELEASED);
    if situation.state.voters.keys().all(|voter| knows(*voter)) { Ok(()) } else { Err(OrderRefused::NotKnown) }
}

/// Checks what only a standing order can have wrong.
fn standing_order(situation: &Situation<'_>, what: &StandingOrder) -> Result<(), OrderRefused> {
    use StandingOrder::{Allow, Ban, Clear, Halt, Keep, Lend};
    let (Ban { group, .. } | Allow { group, .. } | Lend { group, .. } | Keep { group } | Clear { group }) = what else {
        return Ok(());
    };
    let state = situation.state.groups.get(group).ok_or_else(|| OrderRefused::UnknownGroup(group.clone()))?;
    match what {
        Ban { node, .. } if situation.state.voters.get(node).is_none_or(|v| v.role != Role::Node) => {
            Err(OrderRefused::NotANode(*node))
        }
        Ban { .. } => match situation.settings.group(group).and_then(|g| g.constraints.with.first()) {
            Some(lead) => Err(OrderRefused::Follows(group.clone(), lead.clone())),
            None => Ok(()),
        },
        Lend { .. } if state.owner.is_none() => Err(OrderRefused::NoOwner(group.clone())),
        Allow { .. } | Lend { .. } | Keep { .. } | Clear { .. } | Halt(_) => Ok(()),
    }
}

/// Whether a node that lost the group will say by itself when it has stopped it: it is alive, and its configuration says how.
pub(super) fn vouches(situation: &Situation<'_>, group: &GroupId, node: VoterId) -> bool {
    situation.heard(node) && situation.settings.group(group).is_none_or(|g| g.allows(node))
}

/// Whether a move would break what binds the group, or those that follow it.
fn bound(situation: &Situation<'_>, group: &GroupId, to: VoterId) -> Result<(), OrderRefused> {
    let world = placement::gather(situation, None, |_, _| None, |_| Failback::Off);
    let against = placement::against_order(&world, group, to);
    if against.is_empty() {
        return Ok(());
    }
    let reason = placement::text::list(&against, &|node| format!("node {node}"));
    Err(OrderRefused::Bound { group: group.clone(), node: to, reason })
}
