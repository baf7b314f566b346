//! Addresses, routes and rules, as `ip` takes them.

use std::{fmt, net::IpAddr};

use super::{
    super::{
        draft::Section,
        ledger::{Fate, Ledger, Place},
        names,
    },
    blocks::Node,
    keywords,
};

/// IFNAMSIZ - 1, which holds for labels too.
const LABEL_MAX: usize = 15;

/// An address, or what a template or a published file has in its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ip {
    Known(IpAddr),
    Blank(String),
}

impl Ip {
    /// The address, if it is known.
    pub const fn known(&self) -> Option<IpAddr> {
        match self {
            Self::Known(ip) => Some(*ip),
            Self::Blank(_) => None,
        }
    }
}

impl fmt::Display for Ip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(ip) => ip.fmt(f),
            Self::Blank(text) => f.write_str(text),
        }
    }
}

/// An address with its device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub place: Place,
    pub ip: Ip,
    pub prefix: u8,
    pub device: Option<String>,
    pub label: Option<String>,
    pub scope: Option<&'static str>,
    /// Whether it has a MAC address that goes with it.
    pub vmac: bool,
}

/// A route or a rule; its device apart, as it may differ between machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Path {
    pub place: Place,
    pub section: Section,
    pub device: Option<String>,
}

impl Address {
    const fn new(place: Place, ip: Ip, prefix: u8) -> Self {
        Self { place, ip, prefix, device: None, label: None, scope: None, vmac: false }
    }
}

/// `192.0.2.1` or `192.0.2.1/24`.
pub(super) fn prefixed(text: &str) -> Option<(IpAddr, Option<u8>)> {
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
    let ip: IpAddr = ip.parse().ok()?;
    let prefix = prefix.map(|prefix| prefix.parse().ok().filter(|p| *p <= longest(ip)));
    match prefix {
        Some(None) => None,
        prefix => Some((ip, prefix.flatten())),
    }
}

fn longest(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// The addresses of a `virtual_ipaddress` block; those that are none are noted.
pub(super) fn addresses(block: &Node, ledger: &mut Ledger) -> Vec<Address> {
    let mut found: Vec<Address> = Vec::new();
    for node in block.inner() {
        let mut words = node.words.iter().map(|word| word.text.as_str());
        let mut last: Option<Address> = None;
        while let Some(word) = words.next() {
            let mut value = || words.next().unwrap_or_default().to_owned();
            match (word, &mut last) {
                ("dev", Some(a)) => {
                    a.device = device(&value(), node, ledger).filter(|name| is_heard(name, node, ledger))
                }
                ("use_vmac", Some(a)) => a.vmac = true,
                ("label", Some(a)) => {
                    let v4 = a.ip.known().is_none_or(|ip| ip.is_ipv4());
                    a.label = label(value(), node, ledger).filter(|_| v4);
                }
                ("scope", Some(a)) => a.scope = scope(&value(), node, ledger),
                ("brd" | "broadcast" | "peer" | "preferred_lft" | "valid_lft" | "track_group" | "metric", Some(_)) => {
                    value();
                    if word == "peer" {
                        ledger.note(node.place, Fate::Left, "`peer` is not supported, so the address has no peer");
                    }
                }
                // What the kernel does by itself, or Baton for all addresses.
                (
                    "no_track" | "home" | "-nodad" | "nodad" | "noprefixroute" | "mngtmpaddr" | "autojoin"
                    | "deprecated",
                    Some(_),
                ) => {}
                (word, _) => match address(word, node, ledger) {
                    Some(address) => found.extend(last.replace(address)),
                    None if last.is_none() && is_blank(node) => {
                        ledger.note(
                            node.place,
                            Fate::Changed,
                            format!("\"{word}\" is a placeholder; replace \"TODO\" with the address"),
                        );
                        last = Some(Address::new(node.place, Ip::Blank(word.to_owned()), 0));
                    }
                    None => ledger.note(
                        node.place,
                        Fate::Left,
                        format!("\"{word}\" is not a valid VIP address; add the VIP manually"),
                    ),
                },
            }
        }
        found.extend(last);
    }
    found
}

/// Whether a line has something in place of its address, and does not belong elsewhere because a brace is missing.
fn is_blank(node: &Node) -> bool {
    let statement = |word: &str| keywords::is_known(word) || word.starts_with("track_") || word.starts_with("notify");
    node.body.is_none()
        && prefixed(node.word(0)).is_none()
        && prefixed(node.word(1)).is_none()
        && !statement(node.word(0))
}

/// An address on the loopback device is for balancers that take its packets there; clients ask on the other devices.
fn is_heard(device: &str, node: &Node, ledger: &mut Ledger) -> bool {
    if device == "lo" {
        let text = "the VIP is assigned to the client-facing interface, because clients cannot reach it on `lo`";
        ledger.note(node.place, Fate::Changed, text);
    }
    device != "lo"
}

/// The name of a device; `None`, with a note, for what cannot be one.
pub(super) fn device(name: &str, node: &Node, ledger: &mut Ledger) -> Option<String> {
    let good = names::is_device(name);
    if !good {
        ledger.note(
            node.place,
            Fate::Changed,
            format!("invalid interface name \"{name}\"; set it with `--node NAME=ADDRESS,interface=INTERFACE`"),
        );
    }
    good.then(|| name.to_owned())
}

fn address(word: &str, node: &Node, ledger: &mut Ledger) -> Option<Address> {
    let (ip, prefix) = prefixed(word)?;
    let mut prefix = prefix.unwrap_or(longest(ip)).max(1);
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
        ledger.note(node.place, Fate::Changed, text);
        prefix = 32;
    }
    Some(Address::new(node.place, Ip::Known(ip), prefix))
}

fn label(text: String, node: &Node, ledger: &mut Ledger) -> Option<String> {
    let fits = text.len() <= LABEL_MAX && !text.is_empty();
    if !fits {
        ledger.note(
            node.place,
            Fate::Changed,
            format!("the label \"{text}\" is longer than {LABEL_MAX} characters and was removed"),
        );
    }
    fits.then_some(text)
}

fn scope(text: &str, node: &Node, ledger: &mut Ledger) -> Option<&'static str> {
    match text {
        "global" | "universe" | "0" => None,
        "link" | "253" => Some("link"),
        "host" | "254" => Some("host"),
        other => {
            ledger.note(node.place, Fate::Changed, format!("scope {other} is not supported, so global scope is used"));
            None
        }
    }
}

/// The routes of a `virtual_routes` block.
pub(super) fn routes(block: &Node, sources: &[IpAddr], ledger: &mut Ledger) -> Vec<Path> {
    let route = |node: &Node| match route(node, sources) {
        Ok(path) => Some(path),
        Err(why) => {
            ledger.note(node.place, Fate::Left, format!("{why}; add the route manually or with a `script` resource"));
            None
        }
    };
    block.inner().iter().filter_map(route).collect()
}

fn route(node: &Node, sources: &[IpAddr]) -> Result<Path, String> {
    let (mut to, mut kind, mut device, mut via, mut source) = (None, None, None, None, None);
    let mut rest = Section::default();
    let mut words = node.words.iter().map(|word| word.text.as_str()).peekable();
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
            "dev" | "oif" => device = Some(value()).filter(|name| names::is_device(name)),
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
            device = None;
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
    Ok(Path { place: node.place, section, device })
}

/// A network by its first address, as the kernel wants it.
fn network(text: &str, beside: Option<IpAddr>) -> Result<String, String> {
    if ["default", "0.0.0.0/0", "0/0"].contains(&text) {
        return Ok("default".to_owned());
    }
    if text == "::/0" {
        return Ok(if beside.is_some_and(|ip| ip.is_ipv6()) { "default" } else { text }.to_owned());
    }
    let (ip, prefix) = prefixed(text).ok_or_else(|| format!("invalid network \"{text}\""))?;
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

/// The system's own names of tables; others are known to `/etc/iproute2/rt_tables` of that machine alone.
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

/// The rules of a `virtual_rules` block.
pub(super) fn rules(block: &Node, ledger: &mut Ledger) -> Vec<Path> {
    let rule = |node: &Node| match rule(node) {
        Ok(section) => Some(Path { place: node.place, section, device: None }),
        Err(why) => {
            ledger.note(node.place, Fate::Left, format!("{why}; add the rule manually or with a `script` resource"));
            None
        }
    };
    block.inner().iter().filter_map(rule).collect()
}

fn rule(node: &Node) -> Result<Section, String> {
    let mut section = Section::default();
    let mut words = node.words.iter().map(|word| word.text.as_str());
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
