//! Resolves how long each group waits for an owner that may only be paused.

use std::collections::BTreeMap;

use baton_types::ids::{GroupId, MILLISECOND, Nanos};

use crate::{
    cluster::two_nodes,
    model::Group,
    parse::{diagnostic::Diagnostics, raw::RawConfig, values::check_duration},
};

const RANGE: (Nanos, Nanos) = (0, 60_000 * MILLISECOND);

impl Group {
    /// Whether the group has storage or a replicated database, which makes a failover expensive.
    pub fn is_stateful(&self) -> bool {
        two_nodes::state_of(self).is_some()
    }
}

/// Sets [`Group::failover_delay_ns`].
pub(crate) fn complete(raw: &RawConfig, groups: &mut BTreeMap<GroupId, Group>, m: &mut Diagnostics<'_>) {
    if let Some(given) = &raw.cluster.stateful_failover_delay {
        let delay = check_duration(given, "stateful_failover_delay", RANGE, m);
        groups.values_mut().filter(|group| group.is_stateful()).for_each(|group| group.failover_delay_ns = delay);
    }
    let is_network_pair = raw.cluster.two_nodes.as_ref().is_some_and(|it| it.value)
        && raw.cluster.tie_breaker.as_ref().is_some_and(|it| it.value == "network");
    for section in &raw.groups {
        let (Some(name), Some(given)) = (&section.name, &section.failover_delay) else { continue };
        let Some(group) = groups.get_mut(&GroupId::new(&name.value)) else { continue };
        group.failover_delay_ns = check_duration(given, "failover_delay", RANGE, m);
        if is_network_pair && group.failover_delay_ns > Some(0) {
            let message = "with `tie_breaker = \"network\"`, all groups fail over at the same time";
            m.error(&given.span, message, "remove `failover_delay`, and set a longer `lease` or add an arbiter");
        }
    }
    share_among_colocated(groups);
}

/// Groups that must run together also wait together, because the first to leave would pull the others.
fn share_among_colocated(groups: &mut BTreeMap<GroupId, Group>) {
    let mut pairs = Vec::new();
    for group in groups.values() {
        pairs.extend(group.constraints.with.iter().map(|other| [group.id.clone(), other.clone()]));
    }
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for pair in &pairs {
            let longest = pair.iter().filter_map(|id| groups.get(id)?.failover_delay_ns).max();
            for id in pair {
                if let Some(group) = groups.get_mut(id) {
                    has_changed |= std::mem::replace(&mut group.failover_delay_ns, longest) != longest;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{diagnostics, parsed};

    fn group(number: u8, settings: &str) -> String {
        format!("\n[[group]]\nname = \"g{number}\"\nvip = [{{ address = \"192.0.2.5{number}/24\" }}]\n{settings}\n")
    }

    #[test]
    fn only_groups_that_run_together_share_a_delay() {
        let chain = [group(1, ""), group(2, "with = [\"g1\"]"), group(3, "with = [\"g2\"]\nfailover_delay = \"2s\"")];
        let groups = parsed(&chain.concat()).shared.groups;
        let delay = |name| groups[&GroupId::new(name)].failover_delay_ns;
        assert_eq!((delay("g1"), delay("web")), (Some(2_000 * MILLISECOND), None));
    }

    #[test]
    fn a_huge_delay_is_an_error() {
        assert!(diagnostics(&group(1, "failover_delay = \"61s\""))[0].contains("failover_delay"));
    }
}
