//! Parses routes and rules, which use the syntax of `ip route` and `ip rule`.

use std::net::IpAddr;

use baton_joining::writer::Section;

use super::{address::parse_cidr, blocks::Statement};
use crate::{
    names,
    report::{Outcome, Report, SourceLine},
};

const MAIN_TABLE: u32 = 254;
const RULE_PRIORITY_MAX: i64 = 32_765;
const RESTORED: &str = "Baton restores it if it is removed, and the group fails over if its interface goes down";

/// A route or a rule. The interface is kept separately because its name can differ between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RouteOrRule {
    pub origin: SourceLine,
    pub section: Section,
    pub interface: Option<String>,
    /// What the kernel distinguishes routes by, or all keys of a rule.
    pub identity: String,
}

impl RouteOrRule {
    /// Returns whether a route has an interface of its own. Without `dev`, the kernel chooses the
    /// interface that reaches the gateway.
    pub fn needs_interface(&self) -> bool {
        let has_global_gateway = self.section.text("via").is_some_and(|via| !via.starts_with("fe80:"));
        self.section.get("kind").is_none() && (self.interface.is_some() || !has_global_gateway)
    }

    pub fn differs_only_in_gateway(&self, other: &Self) -> bool {
        let has_gateway = |entry: &Self| entry.section.get("via").is_some();
        let same = |key| self.section.get(key) == other.section.get(key);
        has_gateway(self) == has_gateway(other) && ["kind", "source", "onlink"].into_iter().all(same)
    }
}

/// Parses each line of a block. `parse` collects the differences from keepalived in its second
/// argument, or fails with the reason why the line is left out.
fn parse_block(
    block: &Statement,
    kind: &str,
    parse: impl Fn(&Statement, &mut Vec<String>) -> Result<RouteOrRule, String>,
    report: &mut Report,
) -> Vec<RouteOrRule> {
    let mut parsed = Vec::new();
    for line in block.children() {
        line.report_converted(&format!("[[group.{kind}]]"), report);
        let mut changes = Vec::new();
        match parse(line, &mut changes) {
            Ok(entry) => parsed.push(entry),
            Err(reason) => {
                let text = format!("{reason}; add the {kind} manually or with a `script` resource");
                report.note(line.origin, Outcome::LeftOut, text);
            }
        }
        changes.into_iter().for_each(|change| report.note(line.origin, Outcome::Changed, change));
    }
    parsed
}

/// Parses a `virtual_routes` block. `vips` are the addresses that can be a route's source.
pub(super) fn parse_routes(block: &Statement, vips: &[IpAddr], report: &mut Report) -> Vec<RouteOrRule> {
    parse_block(block, "route", |line, changes| parse_route(line, vips, changes), report)
}

/// Parses a `virtual_rules` block.
pub(super) fn parse_rules(block: &Statement, report: &mut Report) -> Vec<RouteOrRule> {
    parse_block(block, "rule", parse_rule, report)
}

fn parse_route(line: &Statement, vips: &[IpAddr], changes: &mut Vec<String>) -> Result<RouteOrRule, String> {
    let (mut to, mut kind, mut interface, mut via, mut source, mut is_ipv6) = (None, None, None, None, None, false);
    let (mut options, mut scope) = (Section::default(), None);
    let address = |text: &str| text.parse::<IpAddr>().map_err(|_| format!("invalid address \"{text}\""));
    let mut words = line.words_from(0);
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default();
        match word {
            "ip" | "route" | "replace" | "prepend" | "unicast" | "-4" | "inet" => {}
            "-6" | "inet6" => is_ipv6 = true,
            "add" | "append" => changes.push("the route takes precedence over the node's own route".to_owned()),
            "no_track" => changes.push(RESTORED.to_owned()),
            "blackhole" | "unreachable" | "prohibit" => kind = Some(word),
            "to" => to = Some(value()),
            "via" | "gw" => {
                let next = value();
                via = Some(address(if ["inet", "inet6"].contains(&next) { value() } else { next })?);
            }
            "dev" | "oif" => match value() {
                name if names::is_interface(name) && name != "lo" => interface = Some(name.to_owned()),
                name => return Err(format!("\"{name}\" cannot be a client-facing interface")),
            },
            "src" => source = Some(address(value())?),
            "metric" | "priority" | "preference" => match value().parse::<u32>().map_err(|_| "invalid metric")? {
                0 => {}
                metric => options.set("metric", i64::from(metric)),
            },
            "table" => match parse_table(value())? {
                MAIN_TABLE => {}
                table => options.set("table", i64::from(table)),
            },
            "onlink" => options.set("onlink", true),
            "scope" => scope = Some(value()),
            "proto" | "protocol" => changes.push(format!("the route is added without `{word} {}`", value())),
            "or" | "nexthop" => return Err("multiple next hops are not supported".to_owned()),
            word if to.is_none() => to = Some(word),
            word => return Err(format!("the route option `{word}` is not supported")),
        }
    }
    if let Some(scope) = scope.filter(|scope| *scope != if via.is_some() { "global" } else { "link" }) {
        changes.push(format!("the route is added without `scope {scope}`"));
    }
    let to = to.ok_or("the route has no destination")?;
    let is_default = ["default", "any", "all"].contains(&to);
    is_ipv6 |= to.contains(':') || is_default && via.or(source).is_some_and(|ip| ip.is_ipv6());
    if via.iter().chain(&source).any(|ip| ip.is_ipv6() != is_ipv6) {
        return Err("the route mixes IPv4 and IPv6".to_owned());
    }
    let to = match (is_default, is_ipv6) {
        (true, true) => "::/0".to_owned(),
        (true, false) => "0.0.0.0/0".to_owned(),
        (false, _) => parse_network(to)?,
    };
    let identity = format!("route {to} {:?}", ["metric", "table"].map(|key| options.get(key)));
    // Baton's "default" takes its family from the gateway.
    let is_default = to == "0.0.0.0/0" || to == "::/0" && via.is_some() && kind.is_none();
    let mut section = Section::default().with("to", if is_default { "default" } else { &to });
    match kind {
        Some(kind) => section.set("kind", kind),
        None => section.keys.extend(via.map(|via| ("via", via.to_string().into()))),
    }
    match source {
        Some(source) if vips.contains(&source) => section.set("source", source.to_string()),
        Some(source) => changes
            .push(format!("the kernel chooses the source address, because {source} is not a VIP of this instance")),
        None => {}
    }
    section.keys.extend(options.keys);
    let interface = if kind.is_none() { interface } else { None };
    Ok(RouteOrRule { origin: line.origin, section, interface, identity })
}

/// Normalizes a network by clearing its host bits, as the kernel requires.
fn parse_network(text: &str) -> Result<String, String> {
    let text = if text == "0/0" { "0.0.0.0/0" } else { text };
    let (ip, prefix) = parse_cidr(text).ok_or_else(|| format!("invalid network \"{text}\""))?;
    let Some(prefix) = prefix.map(u32::from) else { return Ok(ip.to_string()) };
    let first = match ip {
        IpAddr::V4(v4) => IpAddr::V4((u32::from(v4) & u32::MAX.checked_shl(32 - prefix).unwrap_or(0)).into()),
        IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) & u128::MAX.checked_shl(128 - prefix).unwrap_or(0)).into()),
    };
    Ok(format!("{first}/{prefix}"))
}

/// Only the built-in table names are known. Other names are defined in `/etc/iproute2/rt_tables` on
/// the original machine.
fn parse_table(text: &str) -> Result<u32, String> {
    match text {
        "main" => Ok(MAIN_TABLE),
        "default" => Ok(253),
        _ => text.parse().ok().filter(|number| ![0, 255].contains(number)).ok_or_else(|| {
            format!("the table \"{text}\" must be given as a number (see /etc/iproute2/rt_tables and `--replace`)")
        }),
    }
}

fn parse_rule(line: &Statement, changes: &mut Vec<String>) -> Result<RouteOrRule, String> {
    let mut section = Section::default();
    let mut words = line.words_from(0);
    while let Some(word) = words.next() {
        let mut value = || words.next().unwrap_or_default();
        match word {
            // The addresses, of which a rule needs at least one, determine the family.
            "ip" | "rule" | "add" | "-4" | "-6" | "inet" | "inet6" => {}
            "no_track" => changes.push("Baton restores the rule if it is removed".to_owned()),
            "from" | "to" => match value() {
                "all" | "any" | "default" => {}
                network => section.set(if word == "from" { "from" } else { "to" }, parse_network(network)?),
            },
            "table" | "lookup" => section.set("table", i64::from(parse_table(value())?)),
            "iif" | "dev" => section.set("iif", value()),
            "fwmark" => {
                let text = value();
                let mark = text.strip_prefix("0x").map_or_else(|| text.parse(), |hex| u32::from_str_radix(hex, 16));
                let mark = mark.ok().filter(|mark| *mark > 0);
                section.set("mark", i64::from(mark.ok_or_else(|| format!("the mark \"{text}\" is not supported"))?));
            }
            "priority" | "preference" | "pref" | "order" => {
                let priority = value().parse().ok().filter(|priority| (1..=RULE_PRIORITY_MAX).contains(priority));
                section.set("priority", priority.ok_or(format!("the priority must be 1 to {RULE_PRIORITY_MAX}"))?);
            }
            word => return Err(format!("the rule option `{word}` is not supported")),
        }
    }
    if section.get("from").or(section.get("to")).and(section.get("table")).is_none() {
        return Err("the rule needs a table, and `from` or `to`".to_owned());
    }
    if section.get("priority").is_none() {
        changes.push("the rule has priority 1000, whereas keepalived counted down from 16384".to_owned());
    }
    let identity = format!("rule {:?}", ["from", "to", "table", "iif", "mark", "priority"].map(|key| section.get(key)));
    Ok(RouteOrRule { origin: line.origin, section, interface: None, identity })
}
