//! What only one group may have: a disk, a guest, a container. Two groups may run on two nodes at once, and both would use it.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    diagnostic::Mistakes,
    kinds::Kind,
    model::{Fence, Group},
    raw::RawGroup,
};
use baton_cluster::ids::GroupId;

/// Checks the groups against one another.
pub(super) fn check(raw: &[RawGroup], groups: &BTreeMap<GroupId, Group>, m: &mut Mistakes<'_>) {
    let mut taken: BTreeMap<String, Vec<(&Group, &Kind)>> = BTreeMap::new();
    // One section may stand for many groups.
    let mut told = BTreeSet::new();
    for r in raw {
        let Some(group) = r.name.as_ref().and_then(|name| groups.get(&GroupId::new(&name.value))) else { continue };
        for resource in &r.resources {
            let Some(kind) = &resource.kind else { continue };
            let Some(what) = kind.keys().exclusive(group.fence.contains(&Fence::Local)) else { continue };
            let others = taken.entry(what.clone()).or_default();
            let meet = |other: &Group| group.nodes.iter().any(|node| other.nodes.contains(node));
            let same = |other: &Group, has: &Kind| other.id != group.id && kind.keys().is_same(has, meet(other));
            let other = others.iter().find(|(other, has)| same(other, has));
            if let Some((other, _)) = other.filter(|_| told.insert(resource.span.start)) {
                m.error(
                    &resource.span,
                    format!("group \"{}\" uses {what}, which group \"{}\" also uses", group.id, other.id),
                    "the groups could use it on two nodes at the same time; put everything that uses it in one \
                     group, or specify a different one here (`{name}` expands to the group's name)",
                );
            }
            others.push((group, kind));
        }
    }
}
