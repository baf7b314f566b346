//! Checks that no two groups use the same disk, guest or container. The groups could run on
//! different nodes and use it at the same time.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    kind::{Exclusive, ResourceKind},
    model::{Fence, Group},
    parse::{diagnostic::Diagnostics, raw::RawGroup},
};
use baton_types::ids::GroupId;

pub(crate) fn check(raw: &[RawGroup], groups: &BTreeMap<GroupId, Group>, m: &mut Diagnostics<'_>) {
    let mut taken: BTreeMap<String, Vec<(&Group, &ResourceKind)>> = BTreeMap::new();
    // One section can expand to many groups, but is reported only once.
    let mut reported = BTreeSet::new();
    for r in raw {
        let Some(group) = r.name.as_ref().and_then(|name| groups.get(&GroupId::new(&name.value))) else { continue };
        for resource in &r.resources {
            let Some(kind) = &resource.kind else { continue };
            let object = match &kind.properties().exclusive {
                Exclusive::Always(object) => object,
                Exclusive::UnlessLocal(object) if !group.fence.contains(&Fence::Local) => object,
                Exclusive::UnlessLocal(_) | Exclusive::No => continue,
            };
            let others = taken.entry(object.clone()).or_default();
            let shares_node = |other: &Group| group.nodes.iter().any(|node| other.nodes.contains(node));
            let same = |other: &Group, has: &ResourceKind| {
                other.id != group.id && kind.config().is_same_object(has, shares_node(other))
            };
            let other = others.iter().find(|(other, has)| same(other, has));
            if let Some((other, _)) = other
                && reported.insert(resource.span.start)
            {
                m.error(
                    &resource.span,
                    format!("group \"{}\" uses {object}, which group \"{}\" also uses", group.id, other.id),
                    "the groups could use it on two nodes at the same time; put everything that uses it in one \
                     group, or specify a different one here (`{name}` expands to the group's name)",
                );
            }
            others.push((group, kind));
        }
    }
}
