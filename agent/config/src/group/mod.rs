//! Validates `[[group]]` and `[[group.vip]]`: the nodes that may run a group, and that no address
//! is used twice.

pub(crate) mod announce;
pub(crate) mod constraints;
pub(crate) mod exclusive;
pub(crate) mod failover_delay;
pub(crate) mod fence;
pub(crate) mod grace;
pub(crate) mod haproxy;
pub(crate) mod health_check;
pub(crate) mod notify;
pub(crate) mod required_interfaces;
pub(crate) mod resources;
pub(crate) mod routes;
pub(crate) mod scores;
pub(crate) mod standby_checks;
pub(crate) mod tracks;
pub(crate) mod virtual_mac;

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    ops::Range,
};

use self::{announce::Announce, required_interfaces::RequiredInterfaces, routes::AddressScope};
use crate::{
    cluster::{
        check_name,
        voters::{check_interface_name, unusable},
    },
    model::{
        DEFAULT_ANNOUNCE_INTERVAL, DEFAULT_DRAIN_TIMEOUT, DEFAULT_FAILURE_TIMEOUT, DEFAULT_MIGRATION_THRESHOLD, Group,
        OnConflict, Vip, Voter,
    },
    parse::{
        diagnostic::{Diagnostics, did_you_mean},
        raw::{RawByNode, RawGroup, RawVip, SCORE_MAX},
        reader::Located,
        values::{self, check_duration},
    },
};
use baton_types::{
    ids::{GroupId, MILLISECOND, Nanos, Role, VoterId},
    placement::FAILBACK_AFTER,
};

/// The number of group slots in the gate.
pub const GROUPS_MAX: usize = 256;
/// The number of VIPs, over all groups, that the gate's map can hold.
pub const VIPS_MAX: usize = 4096;
/// After less than a second, the neighbors may not have learned about the new owner yet.
const DRAIN_TIMEOUT_RANGE: (Nanos, Nanos) = (1_000 * MILLISECOND, 24 * 3_600_000 * MILLISECOND);
/// The bounds of `announce_interval`, where 0 means never.
const ANNOUNCE_INTERVAL_RANGE: (Nanos, Nanos) = (0, 24 * 3_600_000 * MILLISECOND);
const FAILBACK_DELAY_RANGE: (Nanos, Nanos) = (MILLISECOND, 24 * 3_600_000 * MILLISECOND);
const FAILURE_TIMEOUT_RANGE: (Nanos, Nanos) = (1_000 * MILLISECOND, 30 * 24 * 3_600_000 * MILLISECOND);
/// The default score for staying on the current node. It equals the `prefer` scores that users
/// typically choose.
const DEFAULT_STICKINESS: i32 = 100;

/// A description of what already uses each address, for error messages.
type UsedAddresses = HashMap<IpAddr, String>;

pub(crate) fn check_groups(
    cluster: &str,
    raw: &[RawGroup],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> BTreeMap<GroupId, Group> {
    if raw.is_empty() {
        m.warning_without_span(
            "the file has no [[group]], so Baton has nothing to manage",
            "add a [[group]] with a [[group.vip]]",
        );
    }
    if let Some(surplus) = raw.get(GROUPS_MAX) {
        m.error(&surplus.span, format!("too many groups: {}", raw.len()), format!("the maximum is {GROUPS_MAX}"));
    }
    let vips: usize = raw.iter().map(|g| g.vips.len()).sum();
    if vips > VIPS_MAX {
        m.error_without_span(format!("too many VIPs: {vips}"), format!("the maximum is {VIPS_MAX} per cluster"));
    }
    let mut taken: UsedAddresses = voters
        .values()
        .flat_map(|v| v.links.iter().map(|l| (l.address, format!("the backplane of \"{}\"", v.name))))
        .collect();
    let mut haproxy_files = haproxy::UsedConfigFiles::default();
    let mut taken_routes = routes::UsedRoutes::default();
    let mut macs = virtual_mac::UsedMacs::default();
    let mut groups = BTreeMap::new();
    for r in raw {
        let mut group = check_group(r, voters, &mut taken, &mut haproxy_files, m);
        group.connection_grace_ns = grace::check(r, &group, m);
        group.virtual_mac = virtual_mac::check(r, cluster, &mut macs, m);
        (group.routes, group.rules) = routes::check(r, &group, voters, &mut taken_routes, m);
        let Some(name) = &r.name else { continue };
        check_name(name, "group name", m);
        if groups.insert(group.id.clone(), group).is_some() {
            m.error(
                &name.span,
                format!("duplicate group name \"{}\"", name.value),
                "use a unique name, or remove this header to add the sections below it to the previous group",
            );
        }
    }
    constraints::check(raw, &groups, voters, m);
    if !m.any_error() {
        let named = |r: &RawGroup| groups.get(&GroupId::new(&r.name.as_ref()?.value));
        for (r, group) in raw.iter().filter_map(|r| Some((r, named(r)?))) {
            scores::check(r, group, m);
            standby_checks::check(r, group, m);
        }
    }
    exclusive::check(raw, &groups, m);
    groups
}

fn check_group(
    r: &RawGroup,
    voters: &BTreeMap<VoterId, Voter>,
    taken: &mut UsedAddresses,
    haproxy_files: &mut haproxy::UsedConfigFiles,
    m: &mut Diagnostics<'_>,
) -> Group {
    let name = r.name.as_ref().map_or("?", |n| &n.value);
    let nodes = check_nodes(r, voters, m);
    let mut prefer = BTreeMap::new();
    for (node, score) in &r.prefer {
        let Some(voter) = node_named(node, voters, m) else {
            continue;
        };
        if nodes.contains(&voter.id) {
            prefer.insert(voter.id, i32::try_from(score.value).unwrap_or(0));
        } else {
            m.error(
                &node.span,
                format!("\"{}\" is in `prefer`, but not in this group's `nodes`", node.value),
                "add it to `nodes`, or remove its score",
            );
        }
    }
    if r.vips.is_empty() && r.resources.is_empty() && r.notifies.is_empty() && r.providers.is_empty() {
        let help = "add a [[group.vip]] with an `address`, or a [[group.resource]]";
        m.error(&r.span, format!("group \"{name}\" has no VIP and no resource"), help);
    }
    let vips = check_vips(r, name, &nodes, voters, taken, m);
    let haproxies = r.haproxies.iter().map(|h| haproxy::check(h, name, &nodes, voters, haproxy_files, m)).collect();
    let resources = resources::check(&r.resources, m);
    let providers = announce::check_providers(&r.providers, &nodes, voters, m);
    let fence = fence::check(r.fence.as_ref(), &r.resources, name, m);
    let stickiness = r.stickiness.as_ref().and_then(|s| i32::try_from(s.value).ok()).unwrap_or(DEFAULT_STICKINESS);
    debug_assert!(i64::from(stickiness) <= SCORE_MAX);
    Group {
        id: GroupId::new(name),
        nodes,
        prefer,
        stickiness,
        failback: r.failback.as_ref().is_some_and(|f| f.value),
        failback_delay_ns: r
            .failback_delay
            .as_ref()
            .and_then(|d| check_duration(d, "failback_delay", FAILBACK_DELAY_RANGE, m))
            .unwrap_or(FAILBACK_AFTER),
        tracks: tracks::check(&r.tracks, voters, m),
        notifies: notify::check(&r.notifies, m),
        drain_timeout_ns: r
            .drain_timeout
            .as_ref()
            .and_then(|d| check_duration(d, "drain_timeout", DRAIN_TIMEOUT_RANGE, m))
            .unwrap_or(DEFAULT_DRAIN_TIMEOUT),
        reset_connections: r.reset_connections.as_ref().is_none_or(|given| given.value),
        // The caller checks this against the resources.
        connection_grace_ns: None,
        failover_delay_ns: None,
        announce_interval_ns: r
            .announce_interval
            .as_ref()
            .and_then(|d| check_duration(d, "announce_interval", ANNOUNCE_INTERVAL_RANGE, m))
            .unwrap_or(DEFAULT_ANNOUNCE_INTERVAL),
        vips,
        announce: values::choice(&r.announce, "announce", &Announce::NAMES, m),
        providers,
        // The caller checks routes and rules against the rest of the group.
        routes: Vec::new(),
        rules: Vec::new(),
        haproxies,
        resources,
        fence,
        migration_threshold: r
            .migration_threshold
            .as_ref()
            .and_then(|t| u32::try_from(t.value).ok())
            .unwrap_or(DEFAULT_MIGRATION_THRESHOLD),
        failure_timeout_ns: r
            .failure_timeout
            .as_ref()
            .and_then(|d| check_duration(d, "failure_timeout", FAILURE_TIMEOUT_RANGE, m))
            .unwrap_or(DEFAULT_FAILURE_TIMEOUT),
        on_conflict: values::choice(&r.on_conflict, "on_conflict", &OnConflict::NAMES, m),
        // The caller sets this, because it must differ from those of the other groups.
        virtual_mac: None,
        required_interfaces: values::choice(&r.required_interfaces, "fronts", &RequiredInterfaces::NAMES, m),
        constraints: r.constraints.to_constraints(),
    }
}

/// Returns the nodes that may run the group: those in `nodes`, or all of them.
fn check_nodes(r: &RawGroup, voters: &BTreeMap<VoterId, Voter>, m: &mut Diagnostics<'_>) -> Vec<VoterId> {
    let Some(given) = &r.nodes else {
        return voters.values().filter(|v| v.role == Role::Node).map(|v| v.id).collect();
    };
    if given.value.is_empty() {
        m.error(
            &given.span,
            "`nodes` is empty, so no node can run this group",
            "list the allowed nodes, or omit `nodes` to allow all",
        );
    }
    let mut nodes = Vec::new();
    for node in &given.value {
        let Some(voter) = node_named(node, voters, m) else {
            continue;
        };
        if nodes.contains(&voter.id) {
            m.error(&node.span, format!("\"{}\" is listed twice", node.value), "remove the duplicate");
        } else {
            nodes.push(voter.id);
        }
    }
    nodes.sort_unstable();
    nodes
}

/// Returns the node with this name. Reports an error if the name is unknown or belongs to an
/// arbiter.
pub(crate) fn node_named<'v>(
    name: &Located<String>,
    voters: &'v BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> Option<&'v Voter> {
    let nodes = || voters.values().filter(|v| v.role == Role::Node).map(|v| &*v.name);
    let help = || format!("the nodes are: {}", nodes().collect::<Vec<_>>().join(", "));
    match voters.values().find(|v| *v.name == *name.value) {
        Some(v) if v.role == Role::Node => Some(v),
        Some(_) => {
            m.error(&name.span, format!("\"{}\" is an arbiter and cannot run groups", name.value), help());
            None
        }
        None => {
            m.error(
                &name.span,
                format!("unknown node \"{}\"{}", name.value, did_you_mean(&name.value, nodes())),
                help(),
            );
            None
        }
    }
}

fn check_vips(
    r: &RawGroup,
    group: &str,
    nodes: &[VoterId],
    voters: &BTreeMap<VoterId, Voter>,
    taken: &mut UsedAddresses,
    m: &mut Diagnostics<'_>,
) -> Vec<Vip> {
    let mut vips: Vec<Vip> = Vec::new();
    for raw in &r.vips {
        let Some(vip) = check_vip(raw, group, nodes, voters, taken, m) else { continue };
        let twice = |known: &&Vip| {
            known.address == vip.address
                && vip.interface.iter().any(|(node, device)| known.interface.get(node) == Some(device))
        };
        if is_link_local(vip.address) && vips.iter().any(|known| twice(&known)) {
            let message = format!("{} is assigned to the same interface twice", vip.address);
            m.error(&raw.span, message, "a link-local VIP can be on several interfaces, but only once on each");
        }
        vips.push(vip);
    }
    vips
}

fn check_vip(
    r: &RawVip,
    group: &str,
    nodes: &[VoterId],
    voters: &BTreeMap<VoterId, Voter>,
    taken: &mut UsedAddresses,
    m: &mut Diagnostics<'_>,
) -> Option<Vip> {
    let device = check_interfaces(r.device.as_ref(), &r.span, "VIP", nodes, voters, m);
    let (address, prefix) = check_address(r.address.as_ref()?, group, taken, m)?;
    let label = routes::check_label(r.label.as_ref(), address, m);
    let scope = values::choice(&r.scope, "scope", &AddressScope::NAMES, m);
    Some(Vip { address, prefix, interface: device, label, scope })
}

pub(crate) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

fn check_address(
    given: &Located<String>,
    group: &str,
    taken: &mut UsedAddresses,
    m: &mut Diagnostics<'_>,
) -> Option<(IpAddr, u8)> {
    let text = &given.value;
    let (address, prefix) = text.split_once('/').map_or((text.as_str(), None), |(a, p)| (a, Some(p)));
    let Ok(address) = address.parse::<IpAddr>() else {
        m.error(
            &given.span,
            format!("invalid VIP address \"{text}\""),
            "use an address with a prefix length, such as \"192.0.2.10/24\" or \"2001:db8::10/64\"",
        );
        return None;
    };
    // A router's link-local address can be a VIP, because hosts have learned it as their next hop.
    let link_local = is_link_local(address);
    if let Some(why) = unusable(address)
        && !link_local
    {
        let help = "choose an unused unicast address in the client network";
        m.error(&given.span, format!("{address} cannot be a VIP: {why}"), help);
    }
    let own = format!("group \"{group}\"");
    // A link-local address is scoped to its interface, and routers use the same one on each
    // interface.
    if let Some(owner) = taken.insert(address, own.clone()).filter(|owner| !link_local || *owner != own) {
        m.error(&given.span, format!("VIP {address} is already used by {owner}"), "choose an unused address");
    }
    let longest = if address.is_ipv4() { 32 } else { 128 };
    let Some(prefix) = prefix else {
        m.error(
            &given.span,
            format!("VIP {address} has no prefix length"),
            format!(
                "add the prefix length of its network, such as \"{address}/24\", or use \"{address}/{longest}\" \
                     for a single address"
            ),
        );
        return None;
    };
    let digits = !prefix.is_empty() && prefix.bytes().all(|b| b.is_ascii_digit());
    let Some(prefix) = prefix.parse::<u8>().ok().filter(|p| digits && (1..=longest).contains(p)) else {
        m.error(
            &given.span,
            format!("invalid prefix length \"/{prefix}\" for {address}"),
            format!("use a number from 1 to {longest}"),
        );
        return None;
    };
    if let IpAddr::V4(v4) = address
        && prefix < 31
    {
        let host_bits = u32::from(v4) & (u32::MAX >> prefix);
        if host_bits == 0 || host_bits == u32::MAX >> prefix {
            let which = if host_bits == 0 { "network" } else { "broadcast" };
            m.error(
                &given.span,
                format!("{address} is the {which} address of its /{prefix} subnet"),
                "choose a host address, or correct the prefix length",
            );
        }
    }
    Some((address, prefix))
}

/// Returns the interface of a VIP or a route (`what`) on each node that may own it.
pub(crate) fn check_interfaces(
    given: Option<&RawByNode>,
    place: &Range<usize>,
    what: &str,
    nodes: &[VoterId],
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> BTreeMap<VoterId, String> {
    let nodes = nodes.iter().filter_map(|id| voters.get(id));
    match given {
        None => nodes.filter_map(|node| only_interface(node, place, what, m)).collect(),
        Some(RawByNode::Everywhere(device)) => {
            check_interface_name(device, m);
            nodes.map(|node| check_interface_on_node(node, device, m)).collect()
        }
        Some(RawByNode::PerNode(span, table)) => {
            for (name, device) in table {
                check_interface_name(device, m);
                node_named(name, voters, m);
            }
            let mut devices = BTreeMap::new();
            for node in nodes {
                match table.iter().find(|(name, _)| *name.value == *node.name) {
                    Some((_, device)) => devices.extend([check_interface_on_node(node, device, m)]),
                    None => {
                        let help = format!(
                            "add `{} = \"…\"` with one of the node's interfaces: {}",
                            node.name,
                            node.interfaces.join(", ")
                        );
                        m.error(span, format!("the {what} has no `device` for node \"{}\"", node.name), help);
                    }
                }
            }
            devices
        }
    }
}

fn only_interface(node: &Voter, span: &Range<usize>, what: &str, m: &mut Diagnostics<'_>) -> Option<(VoterId, String)> {
    if let [only] = node.interfaces.as_slice() {
        return Some((node.id, only.clone()));
    }
    // A node without interfaces has already been reported.
    if !node.interfaces.is_empty() {
        let help = format!("set `device`; the interfaces of \"{}\" are: {}", node.name, node.interfaces.join(", "));
        m.error(
            span,
            format!("the {what} needs a `device`, because node \"{}\" has several interfaces", node.name),
            help,
        );
    }
    None
}

fn check_interface_on_node(node: &Voter, device: &Located<String>, m: &mut Diagnostics<'_>) -> (VoterId, String) {
    if !node.interfaces.is_empty() && !node.interfaces.contains(&device.value) {
        let hint = did_you_mean(&device.value, node.interfaces.iter().map(String::as_str));
        let message = format!("\"{}\" is not in the `interfaces` of node \"{}\"{hint}", device.value, node.name);
        let help = format!(
            "use one of the node's interfaces ({}), or add this one to `interfaces`",
            node.interfaces.join(", ")
        );
        m.error(&device.span, message, help);
    }
    (node.id, device.value.clone())
}
