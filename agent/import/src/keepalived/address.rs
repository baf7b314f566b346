//! Parsers for addresses, routes and rules, which use the syntax of `ip`.

use std::{fmt, net::IpAddr};

use baton_joining::writer::Section;

use super::{
    super::{
        names,
        report::{Outcome, Report, SourceLine},
    },
    blocks::Statement,
    keywords,
};

/// IFNAMSIZ - 1, which also limits address labels.
const LABEL_MAX: usize = 15;

/// An address, or the placeholder that a template or an anonymized file has instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ip {
    Known(IpAddr),
    Placeholder(String),
}

impl Ip {
    pub const fn known(&self) -> Option<IpAddr> {
        match self {
            Self::Known(ip) => Some(*ip),
            Self::Placeholder(_) => None,
        }
    }
}

impl fmt::Display for Ip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(ip) => ip.fmt(f),
            Self::Placeholder(text) => f.write_str(text),
        }
    }
}

/// A virtual address and its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub origin: SourceLine,
    pub ip: Ip,
    pub prefix: u8,
    pub interface: Option<String>,
    pub label: Option<String>,
    pub scope: Option<&'static str>,
    /// Whether the address has `use_vmac`.
    pub vmac: bool,
}

/// A route or a rule. The interface is kept separately because its name can differ between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RouteOrRule {
    pub origin: SourceLine,
    pub section: Section,
    pub interface: Option<String>,
}

impl Address {
    const fn new(origin: SourceLine, ip: Ip, prefix: u8) -> Self {
        Self { origin, ip, prefix, interface: None, label: None, scope: None, vmac: false }
    }
}

/// Parses `192.0.2.1` or `192.0.2.1/24`.
pub(super) fn parse_cidr(text: &str) -> Option<(IpAddr, Option<u8>)> {
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
    let ip: IpAddr = ip.parse().ok()?;
    let prefix = prefix.map(|prefix| prefix.parse().ok().filter(|p| *p <= max_prefix(ip)));
    match prefix {
        Some(None) => None,
        prefix => Some((ip, prefix.flatten())),
    }
}

fn max_prefix(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Parses a `virtual_ipaddress` block and reports the invalid entries.
pub(super) fn parse_addresses(block: &Statement, report: &mut Report) -> Vec<Address> {
    let mut found: Vec<Address> = Vec::new();
    for statement in block.children() {
        let mut words = statement.words.iter().map(|word| word.text.as_str());
        let mut last: Option<Address> = None;
        while let Some(word) = words.next() {
            let mut value = || words.next().unwrap_or_default().to_owned();
            match (word, &mut last) {
                ("dev", Some(a)) => {
                    a.interface = interface(&value(), statement, report)
                        .filter(|name| is_client_reachable(name, statement, report))
                }
                ("use_vmac", Some(a)) => a.vmac = true,
                ("label", Some(a)) => {
                    let v4 = a.ip.known().is_none_or(|ip| ip.is_ipv4());
                    a.label = label(value(), statement, report).filter(|_| v4);
                }
                ("scope", Some(a)) => a.scope = scope(&value(), statement, report),
                ("brd" | "broadcast" | "peer" | "preferred_lft" | "valid_lft" | "track_group" | "metric", Some(_)) => {
                    value();
                    if word == "peer" {
                        report.note(
                            statement.origin,
                            Outcome::LeftOut,
                            "`peer` is not supported, so the address has no peer",
                        );
                    }
                }
                // The kernel or Baton handles these options for all addresses.
                (
                    "no_track" | "home" | "-nodad" | "nodad" | "noprefixroute" | "mngtmpaddr" | "autojoin"
                    | "deprecated",
                    Some(_),
                ) => {}
                (word, _) => match address(word, statement, report) {
                    Some(address) => found.extend(last.replace(address)),
                    None if last.is_none() && has_placeholder(statement) => {
                        report.note(
                            statement.origin,
                            Outcome::Changed,
                            format!("\"{word}\" is a placeholder; replace \"TODO\" with the address"),
                        );
                        last = Some(Address::new(statement.origin, Ip::Placeholder(word.to_owned()), 0));
                    }
                    None => report.note(
                        statement.origin,
                        Outcome::LeftOut,
                        format!("\"{word}\" is not a valid VIP address; add the VIP manually"),
                    ),
                },
            }
        }
        found.extend(last);
    }
    found
}

/// Returns whether a line has a placeholder instead of an address, as opposed to being a statement
/// that follows a missing brace.
fn has_placeholder(node: &Statement) -> bool {
    let statement = |word: &str| keywords::is_known(word) || word.starts_with("track_") || word.starts_with("notify");
    node.body.is_none()
        && parse_cidr(node.word(0)).is_none()
        && parse_cidr(node.word(1)).is_none()
        && !statement(node.word(0))
}

/// Returns whether clients can reach an address on this interface. An address on `lo` is meant for
/// packets that a load balancer forwards; clients send their ARP requests on other interfaces.
fn is_client_reachable(interface: &str, statement: &Statement, report: &mut Report) -> bool {
    if interface == "lo" {
        let text = "the VIP is assigned to the client-facing interface, because clients cannot reach it on `lo`";
        report.note(statement.origin, Outcome::Changed, text);
    }
    interface != "lo"
}

/// Validates an interface name. Reports an invalid name and returns `None`.
pub(super) fn interface(name: &str, statement: &Statement, report: &mut Report) -> Option<String> {
    let valid = names::is_interface(name);
    if !valid {
        report.note(
            statement.origin,
            Outcome::Changed,
            format!("invalid interface name \"{name}\"; set it with `--node NAME=ADDRESS,interface=INTERFACE`"),
        );
    }
    valid.then(|| name.to_owned())
}

fn address(word: &str, statement: &Statement, report: &mut Report) -> Option<Address> {
    let (ip, prefix) = parse_cidr(word)?;
    let mut prefix = prefix.unwrap_or(max_prefix(ip)).max(1);
    let unusable = ip.is_unspecified() || ip.is_multicast() || ip.is_loopback();
    let reserved = matches!(ip, IpAddr::V4(v4) if v4.octets()[0] == 0 || v4.octets()[0] >= 240);
    if unusable || reserved {
        return None;
    }
    if let IpAddr::V4(v4) = ip
        && prefix < 31
        && [0, u32::MAX >> prefix].contains(&(u32::from(v4) & (u32::MAX >> prefix)))
    {
        let text = format!("{ip} is not a host address in its /{prefix} subnet, so /32 is used");
        report.note(statement.origin, Outcome::Changed, text);
        prefix = 32;
    }
    Some(Address::new(statement.origin, Ip::Known(ip), prefix))
}

fn label(text: String, statement: &Statement, report: &mut Report) -> Option<String> {
    let fits = text.len() <= LABEL_MAX && !text.is_empty();
    if !fits {
        report.note(
            statement.origin,
            Outcome::Changed,
            format!("the label \"{text}\" is longer than {LABEL_MAX} characters and was removed"),
        );
    }
    fits.then_some(text)
}

fn scope(text: &str, statement: &Statement, report: &mut Report) -> Option<&'static str> {
    match text {
        "global" | "universe" | "0" => None,
        "link" | "253" => Some("link"),
        "host" | "254" => Some("host"),
        other => {
            report.note(
                statement.origin,
                Outcome::Changed,
                format!("scope {other} is not supported, so global scope is used"),
            );
            None
        }
    }
}

/// Parses a `virtual_routes` block.
pub(super) fn routes(block: &Statement, sources: &[IpAddr], report: &mut Report) -> Vec<RouteOrRule> {
    let route = |statement: &Statement| match route(statement, sources) {
        Ok(path) => Some(path),
        Err(reason) => {
            report.note(
                statement.origin,
                Outcome::LeftOut,
                format!("{reason}; add the route manually or with a `script` resource"),
            );
            None
        }
    };
    block.children().iter().filter_map(route).collect()
}

fn route(statement: &Statement, sources: &[IpAddr]) -> Result<RouteOrRule, String> {
    let (mut to, mut kind, mut interface, mut via, mut source) = (None, None, None, None, None);
    let mut rest = Section::default();
    let mut words = statement.words.iter().map(|word| word.text.as_str()).peekable();
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default().to_owned();
        match word {
            "ip" | "-6" | "-4" | "route" | "add" | "replace" | "unicast" | "inet" | "inet6" | "no_track" => {}
            "blackhole" | "unreachable" | "prohibit" => kind = Some(word.to_owned()),
            "to" => to = Some(value()),
            "via" | "gw" => {
                let mut next = value();
                while ["inet", "inet6"].contains(&next.as_str()) {
                    next = value();
                }
                via = Some(next.parse::<IpAddr>().map_err(|_| format!("invalid next hop \"{next}\""))?);
            }
            "dev" | "oif" => interface = Some(value()).filter(|name| names::is_interface(name)),
            "src" => source = Some(value()),
            "metric" | "priority" | "preference" => {
                let metric = value().parse::<u32>().unwrap_or(0);
                if metric > 0 {
                    rest = rest.with("metric", i64::from(metric));
                }
            }
            "table" => rest = table(rest, &value())?,
            "onlink" => rest = rest.with("onlink", true),
            "scope" | "proto" | "protocol" | "tos" | "dsfield" | "track_group" => drop(value()),
            "or" | "nexthop" => return Err("multiple next hops are not supported".to_owned()),
            word if to.is_none() => to = Some(word.to_owned()),
            word => return Err(format!("the route option `{word}` is not supported")),
        }
    }
    let source =
        source.map(|text| text.parse::<IpAddr>().map_err(|_| format!("invalid address \"{text}\""))).transpose()?;
    let to = network(&to.ok_or("the route has no destination")?, via.or(source))?;
    let v4 = !to.contains(':') && !via.or(source).is_some_and(|ip| ip.is_ipv6() && to == "default");
    if via.iter().chain(&source).any(|ip| ip.is_ipv4() != v4) {
        return Err("the route mixes IPv4 and IPv6".to_owned());
    }
    let mut section = Section::default().with("to", to);
    match kind {
        Some(kind) => {
            section = section.with("kind", kind);
            interface = None;
        }
        None => section.keys.extend(via.map(|via| ("via", via.to_string().into()))),
    }
    if let Some(source) = source {
        if !sources.contains(&source) {
            return Err(format!("the source address {source} is not a VIP of this instance"));
        }
        section = section.with("source", source.to_string());
    }
    section.keys.extend(rest.keys);
    Ok(RouteOrRule { origin: statement.origin, section, interface })
}

/// Normalizes a network by clearing its host bits, as the kernel requires.
fn network(text: &str, gateway: Option<IpAddr>) -> Result<String, String> {
    if ["default", "0.0.0.0/0", "0/0"].contains(&text) {
        return Ok("default".to_owned());
    }
    if text == "::/0" {
        return Ok(if gateway.is_some_and(|ip| ip.is_ipv6()) { "default" } else { text }.to_owned());
    }
    let (ip, prefix) = parse_cidr(text).ok_or_else(|| format!("invalid network \"{text}\""))?;
    let Some(prefix) = prefix else { return Ok(ip.to_string()) };
    let first = match ip {
        IpAddr::V4(v4) => {
            IpAddr::V4((u32::from(v4) & u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0)).into())
        }
        IpAddr::V6(v6) => {
            IpAddr::V6((u128::from(v6) & u128::MAX.checked_shl(128 - u32::from(prefix)).unwrap_or(0)).into())
        }
    };
    Ok(format!("{first}/{prefix}"))
}

/// Adds the `table` key. Only the built-in table names are known; other names are defined in
/// `/etc/iproute2/rt_tables` on the original machine.
fn table(section: Section, text: &str) -> Result<Section, String> {
    match text {
        "main" => Ok(section),
        "default" => Ok(section.with("table", 253)),
        _ => match text.parse::<u32>() {
            Ok(254) => Ok(section),
            Ok(number) if number > 0 && number != 255 => Ok(section.with("table", i64::from(number))),
            _ => Err(format!("the table \"{text}\" must be given as a number (see /etc/iproute2/rt_tables)")),
        },
    }
}

/// Parses a `virtual_rules` block.
pub(super) fn rules(block: &Statement, report: &mut Report) -> Vec<RouteOrRule> {
    let rule = |statement: &Statement| match rule(statement) {
        Ok(section) => Some(RouteOrRule { origin: statement.origin, section, interface: None }),
        Err(reason) => {
            report.note(
                statement.origin,
                Outcome::LeftOut,
                format!("{reason}; add the rule manually or with a `script` resource"),
            );
            None
        }
    };
    block.children().iter().filter_map(rule).collect()
}

fn rule(statement: &Statement) -> Result<Section, String> {
    let mut section = Section::default();
    let mut words = statement.words.iter().map(|word| word.text.as_str());
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default().to_owned();
        section = match word {
            "ip" | "-6" | "-4" | "rule" | "add" | "no_track" | "inet" | "inet6" => section,
            "from" | "to" => {
                let network = value();
                if network == "all" || network == "any" {
                    section
                } else {
                    section.with(if word == "from" { "from" } else { "to" }, self::network(&network, None)?)
                }
            }
            "table" | "lookup" => match value().as_str() {
                "main" => section.with("table", 254),
                other => table(section, other)?,
            },
            "iif" | "dev" => section.with("iif", value()),
            "fwmark" => {
                let text = value();
                let number =
                    text.strip_prefix("0x").map_or_else(|| text.parse().ok(), |hex| i64::from_str_radix(hex, 16).ok());
                section.with("mark", number.ok_or_else(|| format!("the mark \"{text}\" is not supported"))?)
            }
            "priority" | "preference" | "pref" | "order" => {
                section.with("priority", value().parse::<i64>().unwrap_or(1_000).clamp(1, 32_765))
            }
            word => return Err(format!("the rule option `{word}` is not supported")),
        };
    }
    let has = |keys: &[&str]| section.keys.iter().any(|(key, _)| keys.contains(key));
    if !has(&["from", "to"]) || !has(&["table"]) {
        return Err("the rule needs a table, and `from` or `to`".to_owned());
    }
    Ok(section)
}
