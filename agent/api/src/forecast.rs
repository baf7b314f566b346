//! Predicts the moves that the cluster will make by itself, because another node scores higher.

use crate::{
    plan_input::{ConfigSource, world},
    status::StatusReport,
};
use baton_config::ClusterConfig;
use baton_placement as placement;
use baton_placement::{PlanInput, input::PinReason};
use baton_types::ids::{GroupId, VoterId};

/// What would become of a group after an operator has moved it.
#[derive(Debug, PartialEq, Eq)]
pub enum Outlook {
    Stays,
    /// The group would fail back to this node.
    FailsBack(VoterId),
    /// The group would leave the target immediately, because these checks fail there.
    Escapes(Vec<String>),
}

pub fn moving_together(shared: &ClusterConfig, group: &GroupId) -> Vec<GroupId> {
    placement::colocated(&world(shared, None, ConfigSource::Running), group)
}

/// Enters a weighted check that is about to fail in a status.
pub fn assume_failing(status: &mut StatusReport, group: &GroupId, node: &str, check: &str, weight: i64) {
    let Some(group) = status.groups.iter_mut().find(|other| *other.name == *group.0) else { return };
    let failing = group.failing_checks.entry(node.to_owned()).or_default();
    if !failing.iter().any(|known| known == check) {
        failing.push(check.to_owned());
        *group.check_weights.entry(node.to_owned()).or_default() -= weight;
    }
}

pub fn after_move(shared: &ClusterConfig, status: &StatusReport, group: &GroupId, to: VoterId) -> Outlook {
    let mut input = world(shared, Some(status), ConfigSource::Running);
    let moved = placement::colocated(&input, group);
    let Some(lead) = moved.first() else { return Outlook::Stays };
    let mut failing = Vec::new();
    for id in &moved {
        input.groups.entry(id.clone()).and_modify(|group| group.owner = Some(to));
        if let Some(checks) = status.group(&id.0).and_then(|group| group.failing_checks.get(&*shared.name_of(to))) {
            failing.extend_from_slice(checks);
        }
    }
    let Some(better) = placement::plan(&input).better.remove(lead) else { return Outlook::Stays };
    // A temporary move suspends the preferences, so only checks that suffice without them rule it out.
    input.groups.entry(lead.clone()).and_modify(|lead| lead.by_checks = true);
    if !failing.is_empty() && placement::plan(&input).better.contains_key(lead) {
        return Outlook::Escapes(failing);
    }
    Outlook::FailsBack(better.node)
}

/// Marks the groups that only wait for their failback delay.
pub fn add_failbacks(shared: &ClusterConfig, status: &mut StatusReport) {
    if !shared.groups.values().any(|group| group.failback) {
        return;
    }
    let input = world(shared, Some(status), ConfigSource::Running);
    let plan = placement::plan(&input);
    for group in &mut status.groups {
        let id = GroupId::new(&group.name);
        if let Some(better) = plan.better.get(&id)
            && !better.is_escape
            && !is_held_by_operator(&input, &id)
        {
            group.fails_back_to = Some(shared.name_of(better.node).to_string());
        }
    }
}

fn is_held_by_operator(input: &PlanInput, group: &GroupId) -> bool {
    let pin = input.groups.get(group).and_then(|group| group.pin);
    matches!(pin, Some(PinReason::Maintenance | PinReason::Stopped))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    /// In the fixture's status, v1 owns the group.
    fn preferring(node: u8, failback: bool) -> ClusterConfig {
        let prefer = [(VoterId(node), 500)].into();
        fixture::cluster_config(vec![baton_config::Group { prefer, failback, ..fixture::group("web") }])
    }

    fn move_to_v2(shared: &ClusterConfig, status: &StatusReport) -> Outlook {
        after_move(shared, status, &GroupId::new("web"), VoterId(2))
    }

    #[test]
    fn only_a_group_with_failback_returns_to_its_preferred_node() {
        let status = fixture::healthy();
        assert_eq!(move_to_v2(&preferring(1, true), &status), Outlook::FailsBack(VoterId(1)));
        assert_eq!(move_to_v2(&preferring(1, false), &status), Outlook::Stays);
        assert_eq!(move_to_v2(&preferring(2, true), &status), Outlook::Stays);
    }

    #[test]
    fn a_failing_check_counts_only_if_it_would_move_the_group() {
        let outlook = |failing: &[&str], weight: i64, failback: bool| {
            let mut status = fixture::healthy();
            for node in failing {
                // The second report of one check adds nothing.
                for _ in 0..2 {
                    assume_failing(&mut status, &GroupId::new("web"), node, "nginx", weight);
                }
            }
            move_to_v2(&preferring(1, failback), &status)
        };
        assert_eq!(outlook(&["v2"], 200, false), Outlook::Escapes(vec!["nginx".to_owned()]));
        assert_eq!(outlook(&["v2"], 60, false), Outlook::Stays);
        assert_eq!(outlook(&["v2"], 60, true), Outlook::FailsBack(VoterId(1)));
        assert_eq!(outlook(&["v1", "v2"], 200, false), Outlook::Stays);
    }

    #[test]
    fn a_pending_failback_is_shown_except_in_maintenance() {
        for (maintenance, expected) in [(false, Some("v2")), (true, None)] {
            let mut status = StatusReport { maintenance, ..fixture::healthy() };
            add_failbacks(&preferring(2, true), &mut status);
            assert_eq!(status.groups[0].fails_back_to.as_deref(), expected);
        }
    }

    #[test]
    fn a_chain_of_colocated_groups_follows_its_first_one() {
        let mut shared = preferring(1, true);
        let mut status = fixture::healthy();
        for (name, with) in [("cache", "web"), ("app", "cache")] {
            let mut group = fixture::group(name);
            group.constraints.with = vec![GroupId::new(with)];
            shared.groups.insert(group.id.clone(), group);
            status.groups.push(crate::status::GroupStatus { name: name.to_owned(), ..status.groups[0].clone() });
        }
        assert_eq!(after_move(&shared, &status, &GroupId::new("app"), VoterId(2)), Outlook::FailsBack(VoterId(1)));
    }
}
