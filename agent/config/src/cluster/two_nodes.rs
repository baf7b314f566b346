//! Validates `[cluster] two_nodes`: two nodes without an arbiter, which either power each other off
//! or use the network as their tie-breaker.

use std::collections::BTreeMap;

use crate::{
    cluster::fence_device::FenceDevice,
    kind::Storage,
    model::{Fence, Group, Voter},
    parse::{
        diagnostic::Diagnostics,
        raw::{RawGroup, RawVoter},
        reader::Located,
    },
};
use baton_types::ids::{GroupId, VoterId};

/// Describes the alternative to two-node mode, for help texts.
const ARBITER: &str = "an arbiter, which is a [[voter]] with `role = \"arbiter\"` on any third Linux machine that both \
    nodes can reach, such as a small cloud VM";

/// The risk that remains with `tie_breaker = "network"`.
pub const SPLIT_BRAIN_RISK: &str = "The network is the tie-breaker. If both nodes reach a probe target but no packet passes \
    between them, both serve until contact returns (split brain). An arbiter removes this risk.";

/// Describes what a second owner could damage in a group.
pub(crate) fn state_of(group: &Group) -> Option<String> {
    let describe = |resource: &crate::Resource| {
        let properties = resource.kind.properties();
        let what = if properties.replicates || properties.needs_demotion {
            "promotable resource"
        } else if properties.storage != Storage::None {
            "storage resource"
        } else {
            return None;
        };
        Some(format!("the {what} \"{}\"", resource.name))
    };
    group
        .resources
        .iter()
        .find_map(describe)
        .or_else(|| group.fence.iter().any(|fence| fence.is_awaited()).then(|| "a fence".to_owned()))
}

/// Rejects the groups that must never run twice, if the network is the tie-breaker.
pub(crate) fn check_stateless(raw: &[RawGroup], groups: &BTreeMap<GroupId, Group>, m: &mut Diagnostics<'_>) {
    for name in raw.iter().filter_map(|group| group.name.as_ref()) {
        if let Some(state) = groups.get(&GroupId::new(&name.value)).and_then(state_of) {
            let message = format!(
                "group \"{}\" has {state}, but with `tie_breaker = \"network\"` it may run on both nodes",
                name.value
            );
            m.error(&name.span, message, format!("replace `tie_breaker` with fence devices, or add {ARBITER}"));
        }
    }
}

/// Checks that a two-node cluster has exactly two members and no arbiter.
pub(crate) fn check_count(two: &Located<bool>, voters: &[RawVoter], m: &mut Diagnostics<'_>) {
    if voters.len() != 2 {
        let message = format!("`two_nodes` requires exactly 2 members, but there are {}", voters.len());
        m.error(&two.span, message, "remove `two_nodes`; it is for two nodes without an arbiter");
    }
    for arbiter in voters.iter().filter_map(|v| v.role.as_ref()).filter(|role| role.value == "arbiter") {
        let message = "`two_nodes` is set, but one of the members is an arbiter";
        m.error(&arbiter.span, message, "set `role = \"node\"`; both members must be able to run groups");
    }
}

/// Rejects "watchdog" fencing. It resets a node that has lost its lease, but in a two-node cluster
/// each node keeps its own lease and would feed its watchdog forever.
pub(crate) fn check_fences(raw: &[RawGroup], groups: &BTreeMap<GroupId, Group>, m: &mut Diagnostics<'_>) {
    for group in raw {
        let Some(name) = &group.name else { continue };
        if groups.get(&GroupId::new(&name.value)).is_some_and(|group| group.fence.contains(&Fence::Watchdog)) {
            let message =
                format!("group \"{}\" uses \"watchdog\" fencing, which is not supported with `two_nodes`", name.value);
            m.error(
                &name.span,
                message,
                "set `fence = [\"device\"]`; in a two-node cluster, each node must be able to power off the other",
            );
        }
    }
}

/// Checks that both nodes have a fence device. Nothing else can distinguish a dead node from an
/// unreachable one.
pub(crate) fn check_devices(
    two: &Located<bool>,
    voters: &BTreeMap<VoterId, Voter>,
    devices: &[FenceDevice],
    m: &mut Diagnostics<'_>,
) {
    for voter in voters.values().filter(|voter| !devices.iter().any(|device| device.nodes.contains_key(&voter.id))) {
        let name = &voter.name;
        let message = format!("`two_nodes` is set, but no fence device can power off {name}");
        let help = format!(
            "add a [[fence_device]] with `nodes = [\"{name}\"]` (see docs/how-to/fencing.md), or replace `two_nodes` \
             with {ARBITER}. Groups that may run twice can use `tie_breaker = \"network\"` instead"
        );
        m.error(&two.span, message, help);
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::diagnostics;

    const KEY: &str = "[cluster]\nname = \"c\"\nkey_file = \"/etc/baton/cluster.key\"\n";
    const VOTERS: &str = "[this]\nname = \"lb1\"\n\
        [[voter]]\nid = 1\nname = \"lb1\"\nrole = \"node\"\nbackplane = [\"10.0.0.1\"]\nfront = [\"eth0\"]\n\
        [[voter]]\nid = 2\nname = \"lb2\"\nrole = \"node\"\nbackplane = [\"10.0.0.2\"]\nfront = [\"eth0\"]\n\
        [[group]]\nname = \"web\"\n[[group.vip]]\naddress = \"192.0.2.10/24\"\ndevice = \"eth0\"\n";

    fn device(node: &str, ip: &str) -> String {
        format!(
            "[[fence_device]]\nname = \"{node}\"\nagent = \"fence_ipmilan\"\nnodes = [\"{node}\"]\nparameters = {{ ip = \"{ip}\" }}\n"
        )
    }

    #[test]
    fn two_machines_need_a_device_each() {
        let (lb1, lb2) = (device("lb1", "10.9.0.1"), device("lb2", "10.9.0.2"));
        assert_eq!(diagnostics(&format!("{KEY}two_nodes = true\n{VOTERS}{lb1}{lb2}")), [""; 0]);
        let errors = diagnostics(&format!("{KEY}two_nodes = true\n{VOTERS}{lb1}"));
        assert!(matches!(&errors[..], [one] if one.contains("no fence device can power off lb2")), "{errors:?}");
        let errors = diagnostics(&format!("{KEY}{VOTERS}{lb1}{lb2}"));
        assert!(matches!(&errors[..], [one] if one.contains("too few members: 2")), "{errors:?}");
        let third = "[[voter]]\nid = 3\nname = \"arb\"\nrole = \"arbiter\"\nbackplane = [\"10.0.0.3\"]\n";
        let errors = diagnostics(&format!("{KEY}two_nodes = true\n{VOTERS}{third}{lb1}{lb2}"));
        assert!(errors.iter().any(|one| one.contains("exactly 2 members, but there are 3")), "{errors:?}");
    }

    #[test]
    fn two_machines_are_not_fenced_by_their_watchdogs() {
        let (lb1, lb2) = (device("lb1", "10.9.0.1"), device("lb2", "10.9.0.2"));
        let check = "fence = [\"watchdog\"]\n[[group.resource]]\nname = \"up\"\nkind = \"check\"\nping = \"10.9.0.9\"\n[[group.vip]]";
        let errors =
            diagnostics(&format!("{KEY}two_nodes = true\n{}{lb1}{lb2}", VOTERS.replace("[[group.vip]]", check)));
        assert!(matches!(&errors[..], [one] if one.contains("uses \"watchdog\" fencing")), "{errors:?}");
    }
}
