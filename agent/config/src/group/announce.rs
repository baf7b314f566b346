//! Validates `announce` and `[[group.provider]]`: how the network learns which node has a group.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use serde::Serialize;

use super::{
    health_check::{Check, Probe, Scope},
    is_link_local, node_named,
};
use crate::{
    cluster::{bgp::BgpSettings, check_name},
    kind::{DefaultTimeouts, ResourceKind},
    model::{FailurePolicy, Group, Resource, Voter},
    parse::{
        diagnostic::Diagnostics,
        raw::{RawByNode, RawConfig, RawGroup},
        reader::{Located, Table},
        values::{self, check_duration},
    },
};
use baton_types::ids::{GroupId, MILLISECOND, Nanos, VoterId};

const SECOND: Nanos = 1_000 * MILLISECOND;
const VERIFY_INTERVAL_RANGE: (Nanos, Nanos) = (SECOND, 3_600 * SECOND);
const TIMEOUT_RANGE: (Nanos, Nanos) = (SECOND, 300 * SECOND);
/// The name of the health check that a group with `announce = "bgp"` gets.
const SESSION_CHECK: &str = "bgp";

/// How a group's VIPs are announced, apart from its providers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Announce {
    /// With gratuitous ARP and unsolicited neighbor advertisements.
    #[default]
    Arp,
    /// With kernel routes, which a routing daemon exports.
    Bgp,
    None,
}

impl Announce {
    pub(crate) const NAMES: [(&str, Self); 3] = [("arp", Self::Arp), ("bgp", Self::Bgp), ("none", Self::None)];

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::Arp
    }
}

/// A command that points an address at a node through a cloud provider's API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Provider {
    pub name: String,
    pub command: Vec<String>,
    /// The provider's identifier for each node, such as that of a network interface.
    pub targets: BTreeMap<VoterId, String>,
    pub environment: BTreeMap<String, String>,
    pub verify_interval_ns: Nanos,
    /// The time limit of one call.
    pub timeout_ns: Nanos,
}

/// `[[group.provider]]`
#[derive(Debug)]
pub(crate) struct RawProvider {
    span: Range<usize>,
    name: Option<Located<String>>,
    target: Option<RawByNode>,
    /// The other keys.
    provider: Provider,
}

impl RawProvider {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        const EXAMPLE: &str = "/usr/lib/baton/providers/aws-route";
        let name =
            t.required(m, "name", "give the provider a name that is unique in the group, such as `name = \"route\"`");
        let command = values::command(&mut t, "command", EXAMPLE, m);
        let target = t.any("target").and_then(|value| RawByNode::read(&value, "target", ["eni-1", "eni-2"], m));
        for (key, help) in [
            ("command", format!("set the program and its arguments, such as `command = [\"{EXAMPLE}\"]`")),
            ("target", "identify each node, such as `target = { lb1 = \"eni-1\", lb2 = \"eni-2\" }`".to_owned()),
        ] {
            if t.any(key).is_none() {
                t.missing(m, key, &help);
            }
        }
        let environment = values::environment(&mut t, m);
        let mut time = |key, range, default| {
            t.string(m, key).and_then(|given| check_duration(&given, key, range, m)).unwrap_or(default)
        };
        let provider = Provider {
            name: name.as_ref().map(|name| name.value.clone()).unwrap_or_default(),
            command: command.unwrap_or_default(),
            targets: BTreeMap::new(),
            environment,
            verify_interval_ns: time("verify_interval", VERIFY_INTERVAL_RANGE, 10 * SECOND),
            timeout_ns: time("timeout", TIMEOUT_RANGE, 30 * SECOND),
        };
        let span = t.span().clone();
        t.finish(m);
        Self { span, name, target, provider }
    }

    fn targets(
        &self,
        nodes: &[VoterId],
        voters: &BTreeMap<VoterId, Voter>,
        m: &mut Diagnostics<'_>,
    ) -> BTreeMap<VoterId, String> {
        let help = "give each of the group's nodes its own identifier, such as `target = { lb1 = \"eni-1\", lb2 = \"eni-2\" }`";
        let (span, given) = match &self.target {
            None => return BTreeMap::new(),
            Some(RawByNode::PerNode(span, given)) => (span, given),
            Some(RawByNode::Everywhere(given)) => {
                m.error(&given.span, "`target` is the same for all nodes", help);
                return BTreeMap::new();
            }
        };
        let mut targets = BTreeMap::new();
        for (node, target) in given {
            let is_valid = |byte: u8| byte.is_ascii_graphic() && byte != b'|';
            if !(1..=256).contains(&target.value.len()) || !target.value.bytes().all(is_valid) || target.value == "none"
            {
                m.error(&target.span, format!("invalid target \"{}\"", target.value.escape_debug()), help);
            } else if targets.values().any(|other| *other == target.value) {
                m.error(&target.span, format!("two nodes have the target \"{}\"", target.value), help);
            }
            targets.extend(node_named(node, voters, m).map(|voter| (voter.id, target.value.clone())));
        }
        for voter in nodes.iter().filter(|node| !targets.contains_key(node)).filter_map(|node| voters.get(node)) {
            m.error(span, format!("`target` has no entry for \"{}\"", voter.name), help);
        }
        targets
    }
}

impl Resource {
    /// Whether this is the check of a routed group's BGP sessions.
    pub fn checks_sessions(&self) -> bool {
        self.kind.properties().check.as_ref().is_some_and(|check| matches!(check.probe, Probe::Bgp { .. }))
    }
}

/// Validates the providers of one group.
pub(crate) fn check_providers(
    raw: &[RawProvider],
    nodes: &[VoterId],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> Vec<Provider> {
    let mut seen = BTreeSet::new();
    for name in raw.iter().filter_map(|raw| raw.name.as_ref()) {
        check_name(name, "provider name", m);
        if !seen.insert(&name.value) {
            m.error(&name.span, format!("duplicate provider name \"{}\"", name.value), "use a unique name");
        }
    }
    raw.iter().map(|raw| Provider { targets: raw.targets(nodes, voters, m), ..raw.provider.clone() }).collect()
}

/// Validates the groups that do not rely on ARP, and gives those with BGP their session check.
pub(crate) fn complete(
    raw: &RawConfig,
    me: Option<VoterId>,
    groups: &mut BTreeMap<GroupId, Group>,
    m: &mut Diagnostics<'_>,
) {
    for r in &raw.groups {
        let group = r.name.as_ref().and_then(|name| groups.get_mut(&GroupId::new(&name.value)));
        let Some(group) = group.filter(|group| !group.is_on_one_segment()) else { continue };
        let span = r.providers.first().map(|provider| &provider.span).or(r.announce.as_ref().map(|it| &it.span));
        let span = span.unwrap_or(&r.span);
        if group.virtual_mac.is_some() && group.announce != Announce::Arp {
            m.error(span, "`virtual_mac` needs `announce = \"arp\"`", "remove one of the two");
        }
        if group.announce == Announce::Bgp {
            let settings = raw.this.bgp.as_ref();
            if settings.is_none() && me.is_some_and(|me| group.nodes.contains(&me)) {
                let message = format!("group \"{}\" uses BGP, but this node has no [this.bgp] section", group.id);
                m.error(span, message, "add [this.bgp] with `daemon = \"bird\"` or `daemon = \"frr\"`");
            }
            check_bgp(r, group, span, m);
            group.resources.push(session_check(group, settings));
        }
    }
}

fn check_bgp(raw: &RawGroup, group: &Group, span: &Range<usize>, m: &mut Diagnostics<'_>) {
    if group.vips.is_empty() {
        m.error(
            span,
            format!("group \"{}\" has no VIP to announce", group.id),
            "add a [[group.vip]], or remove `announce`",
        );
    }
    if let Some(address) = group.addresses().find(|address| is_link_local(*address)) {
        m.error(span, format!("the link-local VIP {address} cannot be routed"), "move it to a group without BGP");
    }
    for name in raw.resources.iter().filter_map(|r| r.name.as_ref()).filter(|name| name.value == SESSION_CHECK) {
        let message = format!("the name \"{SESSION_CHECK}\" is reserved for the check of the group's BGP sessions");
        m.error(&name.span, message, "give the resource another name");
    }
}

/// Returns the check that reports the state of the BGP sessions. Whether the group moves depends on
/// the node's reachability instead.
fn session_check(group: &Group, settings: Option<&BgpSettings>) -> Resource {
    let has = |ipv4| group.addresses().any(|address| address.is_ipv4() == ipv4);
    let check = Check {
        probe: Probe::Bgp { ipv4: has(true), ipv6: has(false), settings: settings.cloned() },
        fall: 2,
        rise: 1,
        interval_ns: 250 * MILLISECOND,
        has_monitor_interval: false,
        timeout_ns: 3 * SECOND,
        scope: Scope::Node,
        user: None,
    };
    let DefaultTimeouts { start, stop, monitor, interval } = DefaultTimeouts::default();
    Resource {
        name: SESSION_CHECK.to_owned(),
        kind: ResourceKind::new("check", check),
        requires: Vec::new(),
        on_failure: FailurePolicy::Move,
        start_timeout_ns: start.min(3 * SECOND),
        stop_timeout_ns: stop,
        monitor_timeout_ns: monitor,
        monitor_interval_ns: interval,
        everywhere: false,
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::diagnostics;

    const VIP: &str = "[[group.vip]]\naddress = \"198.51.100.7/32\"\n";
    const BIRD: &str = "[this.bgp]\ndaemon = \"bird\"\n";

    fn assert_reports(sections: &str, expected: Option<&str>) {
        let found = diagnostics(&format!("[[group]]\nname = \"far\"\n{sections}"));
        let is_expected = expected.map_or(found.is_empty(), |text| found.iter().any(|it| it.contains(text)));
        assert!(is_expected, "{sections}: {found:?}");
    }

    #[test]
    fn a_routed_group_needs_a_daemon_and_a_routable_vip() {
        let check = "[[group.resource]]\nname = \"bgp\"\nkind = \"check\"\nping = \"192.0.2.1\"\n";
        for (sections, expected) in [
            (format!("{VIP}{BIRD}"), None),
            (VIP.to_owned(), Some("no [this.bgp] section")),
            (format!("virtual_mac = \"auto\"\n{VIP}{BIRD}"), Some("`virtual_mac` needs")),
            (format!("[[group.vip]]\naddress = \"fe80::7/64\"\n{BIRD}"), Some("cannot be routed")),
            (format!("{VIP}{check}{BIRD}"), Some("is reserved")),
            (format!("{VIP}{BIRD}table = 255\n"), Some("local table")),
            (format!("{VIP}{}table = 7\n", BIRD.replace("bird", "frr")), Some("only from the main table")),
        ] {
            assert_reports(&format!("announce = \"bgp\"\n{sections}"), expected);
        }
    }

    #[test]
    fn a_provider_needs_its_own_target_for_each_node() {
        for (target, expected) in [
            ("{ lb1 = \"a\", lb2 = \"b\" }", None),
            ("\"a\"", Some("the same for all nodes")),
            ("{ lb1 = \"a\", lb2 = \"a\" }", Some("two nodes have the target")),
            ("{ lb1 = \"a\" }", Some("no entry for \"lb2\"")),
            ("{ lb1 = \"none\", lb2 = \"b\" }", Some("invalid target")),
        ] {
            let provider = format!("[[group.provider]]\nname = \"p\"\ncommand = [\"/bin/true\"]\ntarget = {target}\n");
            assert_reports(&format!("{VIP}{provider}"), expected);
        }
    }

    #[test]
    fn a_two_node_cluster_does_not_need_arp() {
        let pair = include_str!("../../../../config/haproxy-two-machines.toml");
        let found = diagnostics(&format!("{pair}[[group]]\nname = \"far\"\nannounce = \"none\"\n{VIP}"));
        assert!(found.iter().all(|it| !it.contains("\"far\"")), "{found:?}");
    }
}
