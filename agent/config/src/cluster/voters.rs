//! Validates `[[voter]]` (IDs, names, roles, backplane links and client interfaces), and determines
//! which member this machine is.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::Arc,
};

use crate::{
    cluster::{check_name, two_nodes},
    model::{Hook, Link, Voter},
    parse::{
        diagnostic::{Diagnostics, did_you_mean},
        raw::{RawThis, RawVoter},
        reader::Located,
    },
};
use baton_types::{
    health::catalog,
    ids::{Role, VoterId},
};

/// The lease needs a majority that survives one failure.
const VOTERS_MIN: usize = 3;
/// The maximum number of backplane links.
pub const LINKS_MAX: usize = 4;
/// IFNAMSIZ (linux/if.h) without the terminating NUL.
const INTERFACE_NAME_MAX: usize = 15;

/// Validates all members. Every member with a usable ID and name is returned, even if it has other
/// errors.
pub(crate) fn check_voters(
    raw: &[RawVoter],
    two: Option<&Located<bool>>,
    m: &mut Diagnostics<'_>,
) -> BTreeMap<VoterId, Voter> {
    match two.filter(|two| two.value) {
        Some(two) => two_nodes::check_count(two, raw, m),
        None => check_count(raw, m),
    }
    check_links(raw, m);
    let mut voters = BTreeMap::new();
    let mut names: HashMap<String, usize> = HashMap::new();
    let mut addresses: HashMap<IpAddr, String> = HashMap::new();
    for (position, r) in raw.iter().enumerate() {
        if let Some(name) = &r.name {
            check_name(name, "member name", m);
            if names.insert(name.value.clone(), position).is_some() {
                m.error(&name.span, format!("duplicate member name \"{}\"", name.value), "use a unique name");
            }
        }
        let role = r.role.as_ref().and_then(|role| check_role(role, m));
        let interfaces = check_client_interfaces(r, role, m);
        let links = check_addresses(r, &mut addresses, m);
        let (Some(id), Some(name)) = (&r.id, &r.name) else {
            continue;
        };
        let number = VoterId(u8::try_from(id.value).unwrap_or(0));
        // Guess an invalid role from the interfaces, so that it causes no follow-up errors.
        let guess = if interfaces.is_empty() { Role::Arbiter } else { Role::Node };
        let capacity = r.capacity.as_ref().map(|c| c.check(role, m));
        let voter = Voter {
            id: number,
            name: Arc::from(name.value.as_str()),
            role: role.unwrap_or(guess),
            links,
            interfaces,
            probe_interface: check_probe_interface(r.probe_interface.as_ref(), role, m),
            capacity,
        };
        if let Some(first) = voters.get(&number).map(|v: &Voter| v.name.clone()) {
            let free = (1..=VoterId::MAX)
                .find(|n| !raw.iter().any(|o| o.id.as_ref().is_some_and(|o| o.value == i64::from(*n))));
            let help = free.map_or_else(|| "all 8 IDs are in use".into(), |n| format!("ID {n} is available"));
            m.error(&id.span, format!("member ID {number} is already used by \"{first}\""), help);
        } else {
            voters.insert(number, voter);
        }
    }
    voters
}

fn check_count(raw: &[RawVoter], m: &mut Diagnostics<'_>) {
    let count = raw.len();
    let Some(last) = raw.last() else {
        m.error_without_span("the file has no [[voter]]", "define at least three members: two nodes and an arbiter");
        return;
    };
    if count < VOTERS_MIN {
        let help = "with two members, the failure of one stops the other. Add an arbiter on a third machine (it needs \
            no VIP and very few resources), or set `two_nodes = true` in [cluster] and add a [[fence_device]] for \
            each node, or `tie_breaker = \"network\"`";
        m.error(&last.span, format!("too few members: {count} (tolerating one failure requires {VOTERS_MIN})"), help);
    } else if count > usize::from(VoterId::MAX) {
        m.error(&last.span, format!("too many members: {count}"), format!("the maximum is {}", VoterId::MAX));
    } else if count.is_multiple_of(2) {
        let message =
            format!("an even number of members ({count}) tolerates no more failures than {} members", count - 1);
        m.risk(&catalog::EVEN_MEMBERS, &last.span, message, "add or remove an arbiter");
    }
    let nodes = raw.iter().filter(|v| v.role.as_ref().is_some_and(|r| r.value == "node")).count();
    match nodes {
        0 => m.error(
            &last.span,
            "no member is a node, so no group can run",
            "set `role = \"node\"` on at least two members",
        ),
        1 => m.risk(
            &catalog::SINGLE_NODE,
            &last.span,
            "only one member is a node, so groups cannot fail over",
            "set `role = \"node\"` on a second member",
        ),
        _ => (),
    }
}

fn check_role(role: &Located<String>, m: &mut Diagnostics<'_>) -> Option<Role> {
    match role.value.as_str() {
        "node" => Some(Role::Node),
        "arbiter" => Some(Role::Arbiter),
        other => {
            let hint = did_you_mean(other, ["node", "arbiter"]);
            m.error(&role.span, format!("unknown role \"{other}\"{hint}"), "use \"node\" or \"arbiter\"");
            None
        }
    }
}

fn check_client_interfaces(r: &RawVoter, role: Option<Role>, m: &mut Diagnostics<'_>) -> Vec<String> {
    let mut interfaces: Vec<String> = Vec::new();
    for interface in r.interfaces.iter().flat_map(|f| &f.value) {
        check_interface_name(interface, m);
        if interfaces.contains(&interface.value) {
            m.error(
                &interface.span,
                format!("interface \"{}\" is listed twice", interface.value),
                "remove the duplicate",
            );
        } else {
            interfaces.push(interface.value.clone());
        }
    }
    let name = r.name.as_ref().map_or("?", |n| &n.value);
    match (role, &r.interfaces) {
        (Some(Role::Node), None) if !r.interfaces_given => {
            m.error(
                &r.span,
                format!("node \"{name}\" is missing `interfaces`"),
                "list the interfaces on which clients reach the VIPs, such as `interfaces = [\"eth0\"]`",
            );
        }
        (Some(Role::Node), Some(list)) if list.value.is_empty() => {
            m.error(
                &list.span,
                format!("node \"{name}\" has an empty `interfaces` list"),
                "list at least one interface, such as `interfaces = [\"eth0\"]`",
            );
        }
        (Some(Role::Arbiter), Some(list)) if !list.value.is_empty() => {
            m.error(
                &list.span,
                format!("arbiter \"{name}\" cannot have `interfaces`, because it owns no VIPs"),
                "remove the key, or set `role = \"node\"`",
            );
        }
        _ => (),
    }
    interfaces
}

/// Validates `probe_interface`, which applies only to arbiters. A node probes through its client
/// interfaces.
fn check_probe_interface(
    interface: Option<&Located<String>>,
    role: Option<Role>,
    m: &mut Diagnostics<'_>,
) -> Option<String> {
    let interface = interface?;
    check_interface_name(interface, m);
    if role == Some(Role::Node) {
        m.error(
            &interface.span,
            "`probe_interface` applies only to arbiters; a node probes through its `interfaces`",
            "remove it",
        );
    }
    Some(interface.value.clone())
}

/// Applies the kernel's rules for interface names (`dev_valid_name` in net/core/dev.c).
pub(crate) fn check_interface_name(interface: &Located<String>, m: &mut Diagnostics<'_>) {
    let name = &interface.value;
    let bad = |c: char| c == '/' || c == ':' || c.is_whitespace() || c.is_control();
    if name.is_empty() || name.len() > INTERFACE_NAME_MAX || name == "." || name == ".." || name.contains(bad) {
        let message = format!("invalid interface name \"{}\"", name.escape_debug());
        m.error(
            &interface.span,
            message,
            format!("use a name that `ip link` shows (1 to {INTERFACE_NAME_MAX} characters)"),
        );
    }
}

fn check_addresses(r: &RawVoter, taken: &mut HashMap<IpAddr, String>, m: &mut Diagnostics<'_>) -> Vec<Link> {
    let name = r.name.as_ref().map_or_else(|| "?".to_owned(), |n| n.value.clone());
    let hooks = check_hooks(r, m);
    let mut links = Vec::new();
    for (position, given) in r.backplane.iter().flat_map(|b| &b.value).enumerate() {
        let Ok(address) = given.value.parse::<IpAddr>() else {
            let help = match given.value.split_once('/') {
                Some((address, _)) => format!("omit the prefix length: \"{address}\""),
                None => "use an IPv4 or IPv6 address, such as \"10.0.0.1\"".to_owned(),
            };
            m.error(&given.span, format!("invalid backplane address \"{}\"", given.value), help);
            continue;
        };
        if let Some(why) = unusable(address) {
            m.error(
                &given.span,
                format!("{address} cannot be a backplane address: {why}"),
                "use the member's own address on that link",
            );
        }
        if let Some(other) = taken.insert(address, name.clone()) {
            m.error(
                &given.span,
                format!("backplane address {address} is already used by \"{other}\""),
                "use a unique address for each link of each member",
            );
        }
        links.push(Link { address, hook: hooks.get(position).copied().unwrap_or_default() });
    }
    links
}

fn check_hooks(r: &RawVoter, m: &mut Diagnostics<'_>) -> Vec<Hook> {
    let Some(given) = &r.hook else {
        return Vec::new();
    };
    let mut hooks = Vec::new();
    for hook in &given.value {
        hooks.push(match hook.value.as_str() {
            "auto" => Hook::Auto,
            "tc" => Hook::Tc,
            "xdp" => Hook::Xdp,
            other => {
                let hint = did_you_mean(other, ["auto", "tc", "xdp"]);
                m.error(
                    &hook.span,
                    format!("unknown hook \"{other}\"{hint}"),
                    "use \"auto\", \"tc\" or \"xdp\" for each link",
                );
                Hook::Auto
            }
        });
    }
    if let Some(links) = r.backplane.as_ref().map(|b| b.value.len())
        && links != hooks.len()
    {
        m.error(
            &given.span,
            format!("`hook` and `backplane` have different lengths ({} and {links})", hooks.len()),
            "list one hook per link, or omit `hook`",
        );
    }
    hooks
}

/// Returns the reason why an address cannot be assigned to a host, if there is one.
pub(crate) fn unusable(address: IpAddr) -> Option<&'static str> {
    if address.is_unspecified() {
        return Some("it is the unspecified address");
    }
    if address.is_multicast() {
        return Some("it is a multicast address");
    }
    match address {
        IpAddr::V4(a) if a.is_broadcast() => Some("it is the broadcast address"),
        IpAddr::V4(a) if a.octets()[0] == 0 => Some("it is in the reserved range 0.0.0.0/8"),
        IpAddr::V4(a) if a.octets()[0] >= 240 => Some("it is in the reserved range 240.0.0.0/4"),
        IpAddr::V4(a) if a.is_loopback() => Some("it is a loopback address"),
        IpAddr::V6(a) if a.is_loopback() => Some("it is the loopback address"),
        IpAddr::V6(a) if a.to_ipv4_mapped().is_some() => Some("it is an IPv4-mapped IPv6 address (use the IPv4 form)"),
        IpAddr::V6(a) if a.is_unicast_link_local() => Some("it is link-local, which is ambiguous without an interface"),
        _ => None,
    }
}

/// Checks that each link connects at least two members, and uses one address family. A member that
/// is not on the last networks lists fewer addresses.
fn check_links(raw: &[RawVoter], m: &mut Diagnostics<'_>) {
    let lists: Vec<_> = raw.iter().filter_map(|r| r.backplane.as_ref().map(|b| (r, b))).collect();
    for (r, list) in &lists {
        let name = r.name.as_ref().map_or("?", |n| &n.value);
        match list.value.len() {
            0 => m.error(
                &list.span,
                format!("\"{name}\" has no backplane link"),
                "list at least one address, preferably two on separate networks",
            ),
            n if n > LINKS_MAX => m.error(
                &list.span,
                format!("\"{name}\" has {n} backplane links"),
                format!("the maximum is {LINKS_MAX}"),
            ),
            _ => (),
        }
    }
    let Some((first, model)) = lists.iter().rev().max_by_key(|(_, list)| list.value.len()) else {
        return;
    };
    let first_name = first.name.as_ref().map_or("?", |n| &n.value);
    let links = model.value.len();
    if lists.len() > 1 && lists.iter().filter(|(_, list)| list.value.len() == links).count() == 1 {
        let message = format!("\"{first_name}\" has {links} backplane links, but no other member has as many");
        m.warning(&model.span, message, "list one address per link, in the same order for all members");
    }
    for (r, list) in &lists {
        let name = r.name.as_ref().map_or("?", |n| &n.value);
        for (link, (here, there)) in list.value.iter().zip(&model.value).enumerate() {
            let (Ok(a), Ok(b)) = (here.value.parse::<IpAddr>(), there.value.parse::<IpAddr>()) else {
                continue;
            };
            if a.is_ipv4() != b.is_ipv4() {
                let message =
                    format!("link {} is {} on \"{name}\", but {} on \"{first_name}\"", link + 1, family(a), family(b));
                m.error(
                    &here.span,
                    message,
                    "a link uses one address family; list the addresses in the same order for all members",
                );
            }
        }
    }
}

fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Determines which member this machine is, from `--name`, `[this] name` or the host name, in that
/// order.
pub(crate) fn identify_local_member(
    raw: &RawThis,
    given: Option<&str>,
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) -> Option<VoterId> {
    let (name, how) = match (given, &raw.name) {
        (Some(name), _) => (name.to_owned(), "from `--name`"),
        (None, Some(name)) => (name.value.clone(), "from `[this] name`"),
        (None, None) => (baton_host::name(), "its host name"),
    };
    let found = voters.values().find(|v| *v.name == *name).map(|v| v.id);
    // If there are no members, a more important error has already been reported.
    if found.is_none() && !voters.is_empty() {
        let names: Vec<&str> = voters.values().map(|v| &*v.name).collect();
        let message = format!(
            "this machine's name \"{}\" ({how}) does not match any member{}",
            name.escape_debug(),
            did_you_mean(&name, names.iter().copied())
        );
        let help = format!("set `name` in [this], or pass `--name`, with one of: {}", names.join(", "));
        match (&raw.name, given) {
            (Some(setting), None) => m.error(&setting.span, message, help),
            _ => m.error_without_span(message, help),
        }
    }
    found
}
