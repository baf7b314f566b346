//! The constraints between groups as a graph over group indexes, and the order in which groups are
//! placed. The configuration parser rejects contradictions. This module only has to tolerate them.

use std::cmp::Reverse;

use super::input::{Amount, Group, PlanInput};
use crate::ids::GroupId;

/// Groups that `with` constraints keep on one node. The first group leads, and each other one comes
/// after the groups that it is colocated with.
#[derive(Clone, Debug)]
pub(super) struct Bundle {
    /// The indexes of the groups.
    pub members: Vec<usize>,
    /// The total that the groups need.
    pub needs: Amount,
}

impl Bundle {
    /// Returns the group that chooses the node.
    pub fn lead(&self) -> usize {
        self.members[0]
    }
}

/// All groups, indexed in the order of their names.
pub(super) struct Relations<'w> {
    pub ids: Vec<&'w GroupId>,
    pub groups: Vec<&'w Group>,
    pub after: Vec<Vec<usize>>,
    pub with: Vec<Vec<usize>>,
    /// This relation is symmetric.
    pub apart: Vec<Vec<usize>>,
    /// Both preferences refer only to groups that are placed earlier, so that no two groups chase
    /// or wait for each other.
    pub prefer_with: Vec<Vec<(usize, i64)>>,
    pub prefer_after: Vec<Vec<usize>>,
    /// In placement order.
    pub bundles: Vec<Bundle>,
    /// The bundle index of each group.
    pub bundle_of: Vec<usize>,
}

impl<'w> Relations<'w> {
    /// Builds the graph. Names of unknown groups are ignored.
    pub fn of(input: &'w PlanInput) -> Self {
        let ids: Vec<&GroupId> = input.groups.keys().collect();
        let groups: Vec<&Group> = input.groups.values().collect();
        let find =
            |names: &[GroupId]| -> Vec<usize> { names.iter().filter_map(|n| ids.binary_search(&n).ok()).collect() };
        let after: Vec<_> = groups.iter().map(|g| find(&g.constraints.after)).collect();
        let with: Vec<_> = groups.iter().map(|g| find(&g.constraints.with)).collect();
        let mut apart = vec![Vec::new(); ids.len()];
        for (i, g) in groups.iter().enumerate() {
            for other in find(&g.constraints.apart).into_iter().filter(|o| *o != i) {
                if !apart[i].contains(&other) {
                    apart[i].push(other);
                    apart[other].push(i);
                }
            }
        }
        let mut bundles = bundles(&groups, &with, &after);
        sort_by_priority(input, &groups, &apart, &mut bundles);
        let scored = |(name, score): (&GroupId, &i64)| Some((ids.binary_search(&name).ok()?, *score));
        let mut prefer_with: Vec<Vec<_>> =
            groups.iter().map(|g| g.constraints.prefer_with.iter().filter_map(scored).collect()).collect();
        let mut prefer_after: Vec<_> = groups.iter().map(|g| find(&g.constraints.prefer_after)).collect();
        let named = |i: usize| after[i].iter().chain(&prefer_after[i]).chain(prefer_with[i].iter().map(|(o, _)| o));
        let named: Vec<Vec<usize>> = (0..ids.len()).map(|i| named(i).copied().collect()).collect();
        // If preferences contradict mandatory constraints, the second pass wins.
        let bundles = sort_by_dependencies(sort_by_dependencies(bundles, &named), &after);
        let mut bundle_of = vec![0; ids.len()];
        for (number, bundle) in bundles.iter().enumerate() {
            bundle.members.iter().for_each(|m| bundle_of[*m] = number);
        }
        let turn = |g: usize| (bundle_of[g], bundles[bundle_of[g]].members.iter().position(|m| *m == g));
        for (i, (with, after)) in prefer_with.iter_mut().zip(&mut prefer_after).enumerate() {
            with.retain(|(other, _)| bundle_of[*other] < bundle_of[i]);
            after.retain(|other| turn(*other) < turn(i));
        }
        Self { ids, groups, after, with, apart, prefer_with, prefer_after, bundles, bundle_of }
    }

    /// Returns the group indexes in placement order, with dependencies and bundle leaders first.
    pub fn sequence(&self) -> impl Iterator<Item = usize> {
        self.bundles.iter().flat_map(|b| b.members.iter().copied())
    }

    /// Whether `first` is placed before `second` in their bundle.
    pub fn leads(&self, first: usize, second: usize) -> bool {
        let members = &self.bundles[self.bundle_of[second]].members;
        let position = |group: usize| members.iter().position(|m| *m == group);
        position(first) < position(second)
    }
}

/// Returns a group and all that must run on its node. The first one chooses that node.
pub fn colocated(input: &PlanInput, group: &GroupId) -> Vec<GroupId> {
    let relations = Relations::of(input);
    let Ok(index) = relations.ids.binary_search(&group) else { return Vec::new() };
    let bundle = &relations.bundles[relations.bundle_of[index]];
    bundle.members.iter().map(|member| relations.ids[*member].clone()).collect()
}

/// Returns the connected components of the `with` relation.
fn bundles(groups: &[&Group], with: &[Vec<usize>], after: &[Vec<usize>]) -> Vec<Bundle> {
    let mut follows = vec![Vec::new(); with.len()];
    for (i, partners) in with.iter().enumerate() {
        partners.iter().for_each(|p| follows[*p].push(i));
    }
    let mut seen = vec![false; with.len()];
    let mut bundles = Vec::new();
    for start in 0..with.len() {
        if seen[start] {
            continue;
        }
        let mut members = Vec::new();
        let mut open = vec![start];
        seen[start] = true;
        while let Some(m) = open.pop() {
            members.push(m);
            for next in with[m].iter().chain(&follows[m]) {
                if !std::mem::replace(&mut seen[*next], true) {
                    open.push(*next);
                }
            }
        }
        members.sort_unstable();
        let needs = members.iter().fold(Amount::ZERO, |sum, m| sum.plus(groups[*m].constraints.needs));
        bundles.push(Bundle { members: sort_members(members, with, after), needs });
    }
    bundles
}

/// Sorts the groups of a bundle topologically by `with` and `after`. A cycle is broken at its first
/// group by name.
fn sort_members(mut rest: Vec<usize>, with: &[Vec<usize>], after: &[Vec<usize>]) -> Vec<usize> {
    let mut sorted = Vec::with_capacity(rest.len());
    while !rest.is_empty() {
        let free = rest.iter().position(|m| with[*m].iter().chain(&after[*m]).all(|p| p == m || !rest.contains(p)));
        sorted.push(rest.remove(free.unwrap_or(0)));
    }
    sorted
}

/// Sorts larger bundles first. Among anti-colocated bundles, those with fewer eligible nodes come
/// first. Ties are broken by name.
fn sort_by_priority(input: &PlanInput, groups: &[&Group], apart: &[Vec<usize>], bundles: &mut [Bundle]) {
    let largest = |of: fn(&super::input::NodeCapacity) -> Option<u64>| {
        u128::from(input.nodes.values().filter_map(|n| of(&n.capacity)).max().unwrap_or(0))
    };
    let (cpu, memory) = (largest(|r| r.cpu), largest(|r| r.memory));
    // The size is the share of the largest node in parts per million, in the scarcer dimension.
    let share = |needs: u64, of: u128| (u128::from(needs) * 1_000_000).checked_div(of).unwrap_or(0);
    bundles.sort_by_cached_key(|b| {
        let size = share(b.needs.cpu, cpu).max(share(b.needs.memory, memory));
        let anti_colocated = b.members.iter().any(|m| !apart[*m].is_empty());
        let open = groups[b.lead()].ineligible.values().filter(|why| crate::permits_failover(why)).count();
        (Reverse(size), if anti_colocated { open } else { usize::MAX }, b.members.iter().min().copied())
    });
}

/// Moves bundles behind their dependencies, and otherwise keeps the order. A bundle that cannot
/// start then reserves no capacity.
fn sort_by_dependencies(bundles: Vec<Bundle>, after: &[Vec<usize>]) -> Vec<Bundle> {
    let mut bundle_of = vec![0; after.len()];
    for (number, bundle) in bundles.iter().enumerate() {
        bundle.members.iter().for_each(|m| bundle_of[*m] = number);
    }
    let mut seen = vec![false; bundles.len()];
    let mut sequence = Vec::with_capacity(bundles.len());
    for first in 0..bundles.len() {
        // This uses no recursion, because a chain may be as long as the number of groups.
        let mut stack = vec![(first, false)];
        while let Some((number, done)) = stack.pop() {
            if done {
                sequence.push(number);
            } else if !std::mem::replace(&mut seen[number], true) {
                stack.push((number, true));
                let before = bundles[number].members.iter().flat_map(|m| &after[*m]).map(|a| bundle_of[*a]);
                let mut before: Vec<usize> = before.filter(|b| !seen[*b]).collect();
                before.sort_unstable_by_key(|b| Reverse(*b));
                stack.extend(before.into_iter().map(|b| (b, false)));
            }
        }
    }
    let mut bundles: Vec<Option<Bundle>> = bundles.into_iter().map(Some).collect();
    sequence.into_iter().filter_map(|number| bundles[number].take()).collect()
}
