//! Validates `[[group.route]]` and `[[group.rule]]`, the routes and policy routing rules that move
//! with a group's VIPs, as well as a VIP's label and scope.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    ops::Range,
};

use serde::Serialize;

use crate::{
    cluster::voters::check_interface_name,
    group::{check_interfaces, is_link_local, node_named},
    model::{Group, Voter},
    parse::{
        diagnostic::Diagnostics,
        raw::{RawByNode, RawGroup},
        reader::{Located, Table},
        values::choice,
    },
};
use baton_types::ids::VoterId;

/// RT_TABLE_MAIN.
const TABLE_MAIN: u32 = 254;
/// RT_TABLE_LOCAL, the kernel's own (linux/rtnetlink.h).
const TABLE_LOCAL: i64 = 255;
/// This sorts before the rule for the main table (32,766), like a rule that `ip rule` adds without
/// a priority.
const DEFAULT_RULE_PRIORITY: u32 = 1_000;
/// IFNAMSIZ - 1, which also limits labels.
const LABEL_MAX: usize = 15;

/// The scope of an address, as in `ip address`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AddressScope {
    #[default]
    Global,
    Link,
    Host,
}

impl AddressScope {
    pub(crate) const NAMES: [(&'static str, Self); 3] =
        [("global", Self::Global), ("link", Self::Link), ("host", Self::Host)];

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::Global
    }
}

/// A route that moves with a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Route {
    /// The destination network.
    pub to: IpAddr,
    pub prefix: u8,
    /// The next hop.
    pub via: Option<IpAddr>,
    /// The next hop on each node, if it differs between nodes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub via_by_node: BTreeMap<VoterId, IpAddr>,
    /// The output interface on each node. The map is empty for a route that discards packets.
    #[serde(rename = "device")]
    pub interface: BTreeMap<VoterId, String>,
    /// Whether the kernel chooses the interface that reaches the next hop. `interface` then lists
    /// only nodes with a single client interface, which keeps the digest equal to that of released
    /// versions.
    #[serde(skip)]
    pub any_interface: bool,
    /// The preferred source address on the owner. It is one of the group's VIPs.
    pub source: Option<IpAddr>,
    /// The metric, where lower is better, or `None` for the kernel's default.
    pub metric: Option<u32>,
    pub table: u32,
    pub kind: RouteKind,
    /// Whether `via` is treated as on-link even if no route covers it.
    pub onlink: bool,
}

impl Route {
    /// Returns the next hop on a node.
    pub fn gateway(&self, node: VoterId) -> Option<IpAddr> {
        self.via.or_else(|| self.via_by_node.get(&node).copied())
    }
}

/// What happens to the packets that match a route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RouteKind {
    /// The packets are forwarded.
    #[default]
    Unicast,
    /// The packets are dropped silently.
    Blackhole,
    /// The sender receives ICMP "host unreachable".
    Unreachable,
    /// The sender receives ICMP "administratively prohibited".
    Prohibit,
}

/// A policy routing rule that moves with a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Rule {
    /// Matches packets from this prefix.
    pub from: Option<(IpAddr, u8)>,
    /// Matches packets to this prefix.
    pub to: Option<(IpAddr, u8)>,
    /// Matches packets that arrived on this interface.
    pub iif: Option<String>,
    /// Matches packets with this firewall mark.
    pub mark: Option<u32>,
    /// The routing table for matching packets.
    pub table: u32,
    /// Rules with lower numbers are evaluated first.
    pub priority: u32,
}

/// `[[group.route]]`
#[derive(Debug)]
pub(crate) struct RawRoute {
    span: Range<usize>,
    to: Option<Located<String>>,
    via: Option<RawByNode>,
    device: Option<RawByNode>,
    source: Option<Located<String>>,
    metric: Option<Located<i64>>,
    table: Option<Located<i64>>,
    kind: Option<Located<String>>,
    onlink: Option<Located<bool>>,
}

/// `[[group.rule]]`
#[derive(Debug)]
pub(crate) struct RawRule {
    span: Range<usize>,
    from: Option<Located<String>>,
    to: Option<Located<String>>,
    iif: Option<Located<String>>,
    mark: Option<Located<i64>>,
    table: Option<Located<i64>>,
    priority: Option<Located<i64>>,
}

impl RawRoute {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let raw = Self {
            span: t.span().clone(),
            to: t.required(m, "to", "set the destination, such as `to = \"10.0.0.0/8\"` or `to = \"default\"`"),
            via: t.any("via").and_then(|v| RawByNode::read(&v, "via", ["192.0.2.1", "192.0.2.2"], m)),
            device: RawByNode::device(&mut t, m),
            source: t.string(m, "source"),
            metric: t.integer(m, "metric", 1, i64::from(u32::MAX)),
            table: t.integer(m, "table", 1, i64::from(u32::MAX)),
            kind: t.string(m, "kind"),
            onlink: t.boolean(m, "onlink"),
        };
        t.finish(m);
        raw
    }
}

impl RawRule {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let raw = Self {
            span: t.span().clone(),
            from: t.string(m, "from"),
            to: t.string(m, "to"),
            iif: t.string(m, "iif"),
            mark: t.integer(m, "mark", 1, i64::from(u32::MAX)),
            table: t.integer(m, "table", 1, i64::from(u32::MAX)),
            priority: t.integer(m, "priority", 1, 32_765),
        };
        if t.any("table").is_none() {
            t.missing(m, "table", "set the routing table for matching packets, such as `table = 100`");
        }
        t.finish(m);
        raw
    }
}

/// The group that uses each route and rule. If two groups shared one, the first to stop would
/// remove it for the other.
#[derive(Debug, Default)]
pub(crate) struct UsedRoutes {
    routes: HashMap<(IpAddr, u8, u32, Option<u32>), String>,
    rules: HashMap<String, String>,
}

/// Checks a group's routes and rules against the rest of the group.
pub(crate) fn check(
    r: &RawGroup,
    group: &Group,
    voters: &BTreeMap<VoterId, Voter>,
    taken: &mut UsedRoutes,
    m: &mut Diagnostics<'_>,
) -> (Vec<Route>, Vec<Rule>) {
    if let (true, Some(span)) =
        (r.vips.is_empty(), r.routes.first().map(|r| &r.span).or(r.rules.first().map(|r| &r.span)))
    {
        let help = "add a [[group.vip]], or configure the routing outside Baton";
        m.error(span, "routes and rules require a VIP, but this group has none", help);
    }
    let routes = r.routes.iter().filter_map(|route| check_route(route, group, voters, taken, m)).collect();
    let rules = r.rules.iter().filter_map(|rule| check_rule(rule, group, taken, m)).collect();
    (routes, rules)
}

fn check_route(
    r: &RawRoute,
    group: &Group,
    voters: &BTreeMap<VoterId, Voter>,
    taken: &mut UsedRoutes,
    m: &mut Diagnostics<'_>,
) -> Option<Route> {
    let kind = choice(
        &r.kind,
        "kind",
        &[
            ("unicast", RouteKind::Unicast),
            ("blackhole", RouteKind::Blackhole),
            ("unreachable", RouteKind::Unreachable),
            ("prohibit", RouteKind::Prohibit),
        ],
        m,
    );
    let gateways = gateways(r.via.as_ref(), group, voters, m);
    let via = gateways.first().map(|(_, ip, given)| (*ip, *given));
    let source = r.source.as_ref().and_then(|source| address(source, "source", m).map(|ip| (ip, source)));
    let to = r.to.as_ref()?;
    let (destination, prefix) = if to.value == "default" {
        let v6 = via.or(source).is_some_and(|(ip, _)| ip.is_ipv6());
        (if v6 { IpAddr::from([0u8; 16]) } else { IpAddr::from([0u8; 4]) }, 0)
    } else {
        network(to, "to", m)?
    };
    for (ip, given) in gateways
        .iter()
        .map(|(_, ip, given)| (*ip, *given))
        .chain(source)
        .filter(|(ip, _)| ip.is_ipv4() != destination.is_ipv4())
    {
        let message = format!("{ip} and the route's destination have different address families");
        m.error(&given.span, message, "use separate routes for IPv4 and IPv6");
    }
    if let Some((ip, given)) = source
        && !group.vips.iter().any(|vip| vip.address == ip)
    {
        let help = "use one of the group's VIPs, or omit `source` to use the node's own address";
        m.error(&given.span, format!("{ip} is not a VIP of this group"), help);
    }
    let onlink = r.onlink.as_ref().is_some_and(|o| o.value);
    // A link-local gateway is ambiguous without an interface.
    let link_local = gateways.iter().any(|(_, ip, _)| is_link_local(*ip));
    let any_device = kind == RouteKind::Unicast && r.device.is_none() && via.is_some() && !onlink && !link_local;
    let device = if any_device {
        let nodes = group.nodes.iter().filter_map(|node| voters.get(node)).filter(|node| node.interfaces.len() == 1);
        nodes.map(|node| (node.id, node.interfaces.concat())).collect()
    } else if kind == RouteKind::Unicast {
        check_interfaces(r.device.as_ref(), &r.span, "route", &group.nodes, voters, m)
    } else {
        if r.device.is_some() || via.is_some() {
            let help = "remove `via` and `device`";
            m.error(
                &r.span,
                "this `kind` of route discards packets, so it cannot have a gateway or an interface",
                help,
            );
        }
        BTreeMap::new()
    };
    let table = table(r.table.as_ref(), m);
    let metric = r.metric.as_ref().and_then(|metric| u32::try_from(metric.value).ok());
    if let Some(other) = taken.routes.insert((destination, prefix, table, metric), group.id.to_string()) {
        let message = format!("group \"{other}\" already has a route to {destination}/{prefix} in table {table}");
        m.error(&to.span, message, "use a different `metric` or `table` for one of the routes");
    }
    Some(Route {
        to: destination,
        prefix,
        via: gateways.iter().find(|(node, ..)| node.is_none()).map(|(_, ip, _)| *ip),
        via_by_node: gateways.iter().filter_map(|(node, ip, _)| Some(((*node)?, *ip))).collect(),
        interface: device,
        any_interface: any_device,
        source: source.map(|(ip, _)| ip),
        metric,
        table,
        kind,
        onlink,
    })
}

/// Returns the gateways in `via`, each with its node. `None` means all nodes.
fn gateways<'r>(
    via: Option<&'r RawByNode>,
    group: &Group,
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> Vec<(Option<VoterId>, IpAddr, &'r Located<String>)> {
    match via {
        None => Vec::new(),
        Some(RawByNode::Everywhere(given)) => {
            address(given, "via", m).map(|ip| (None, ip, given)).into_iter().collect()
        }
        Some(RawByNode::PerNode(span, table)) => {
            let nodes = group.nodes.iter().filter_map(|node| voters.get(node));
            for node in nodes.filter(|node| !table.iter().any(|(name, _)| *name.value == *node.name)) {
                let help = format!("add `{} = \"…\"` to `via`", node.name);
                m.error(span, format!("the route has no gateway for node \"{}\"", node.name), help);
            }
            let gateway = |(name, given): &'r (Located<String>, Located<String>)| {
                Some((Some(node_named(name, voters, m)?.id), address(given, "via", m)?, given))
            };
            table.iter().filter_map(gateway).collect()
        }
    }
}

fn check_rule(r: &RawRule, group: &Group, taken: &mut UsedRoutes, m: &mut Diagnostics<'_>) -> Option<Rule> {
    let from = r.from.as_ref().and_then(|from| network(from, "from", m));
    let to = r.to.as_ref().and_then(|to| network(to, "to", m));
    if r.from.is_none() && r.to.is_none() {
        let help = "set the source address, such as `from = \"192.0.2.10\"`, or set `to`";
        m.error(&r.span, "the rule has neither `from` nor `to`", help);
    }
    if let (Some((from, _)), Some((to, _))) = (from, to)
        && from.is_ipv4() != to.is_ipv4()
    {
        m.error(&r.span, "`from` and `to` have different address families", "use separate rules for IPv4 and IPv6");
    }
    if let Some(device) = &r.iif {
        check_interface_name(device, m);
    }
    let number = |given: &Option<Located<i64>>| given.as_ref().and_then(|n| u32::try_from(n.value).ok());
    let rule = Rule {
        from,
        to,
        iif: r.iif.as_ref().map(|device| device.value.clone()),
        mark: number(&r.mark),
        table: table(r.table.as_ref(), m),
        priority: number(&r.priority).unwrap_or(DEFAULT_RULE_PRIORITY),
    };
    from.or(to)?;
    if let Some(other) = taken.rules.insert(format!("{rule:?}"), group.id.to_string()) {
        m.error(
            &r.span,
            format!("group \"{other}\" already has an identical rule"),
            "use a different `priority` for one of the rules",
        );
    }
    Some(rule)
}

fn table(given: Option<&Located<i64>>, m: &mut Diagnostics<'_>) -> u32 {
    let Some(given) = given else { return TABLE_MAIN };
    if given.value == TABLE_LOCAL {
        m.error(&given.span, "table 255 is reserved for the kernel", "choose a number from 1 to 252, or above 255");
    }
    u32::try_from(given.value).unwrap_or(TABLE_MAIN)
}

fn address(given: &Located<String>, key: &str, m: &mut Diagnostics<'_>) -> Option<IpAddr> {
    let parsed = given.value.parse().ok();
    if parsed.is_none() {
        let message = format!("invalid IP address \"{}\" for `{key}`", given.value);
        m.error(
            &given.span,
            message,
            format!("use an address without a prefix length, such as `{key} = \"192.0.2.1\"`"),
        );
    }
    parsed
}

/// Parses an address, or a network address with a prefix length.
fn network(given: &Located<String>, key: &str, m: &mut Diagnostics<'_>) -> Option<(IpAddr, u8)> {
    let text = given.value.as_str();
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
    let parsed = ip.parse::<IpAddr>().ok().and_then(|ip| {
        let longest = if ip.is_ipv4() { 32 } else { 128 };
        let prefix = prefix.map_or(Some(longest), |p| p.parse::<u8>().ok())?;
        (prefix <= longest).then_some((ip, prefix))
    });
    let Some((ip, prefix)) = parsed else {
        let message = format!("invalid network \"{text}\" for `{key}`");
        m.error(&given.span, message, format!("use the form `{key} = \"10.0.0.0/8\"`"));
        return None;
    };
    let first = network_address(ip, prefix);
    if first != ip {
        let message = format!("{ip} is not the network address of its /{prefix} subnet, so the kernel would reject it");
        m.error(&given.span, message, format!("use `{key} = \"{first}/{prefix}\"`"));
    }
    Some((ip, prefix))
}

fn network_address(ip: IpAddr, prefix: u8) -> IpAddr {
    match ip {
        IpAddr::V4(v4) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0);
            IpAddr::V4((u32::from(v4) & mask).into())
        }
        IpAddr::V6(v6) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(prefix)).unwrap_or(0);
            IpAddr::V6((u128::from(v6) & mask).into())
        }
    }
}

/// Validates a VIP's label.
pub(crate) fn check_label(given: Option<&Located<String>>, address: IpAddr, m: &mut Diagnostics<'_>) -> Option<String> {
    let given = given?;
    if address.is_ipv6() {
        m.error(&given.span, "only IPv4 addresses can have a label", "remove `label`");
    }
    let bad = |c: char| c.is_whitespace() || c.is_control();
    if given.value.is_empty() || given.value.len() > LABEL_MAX || given.value.contains(bad) {
        let message = format!("invalid label \"{}\"", given.value.escape_debug());
        m.error(&given.span, message, format!("use 1 to {LABEL_MAX} characters, such as `label = \"eth0:web\"`"));
    }
    Some(given.value.clone())
}
