//! Parses virtual addresses, which use the syntax of `ip address`.

use std::{fmt, net::IpAddr};

use super::{blocks::Statement, keywords};
use crate::{
    names,
    report::{Outcome, Report, SourceLine},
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
        statement.report_converted("[[group.vip]]", report);
        let mut words = statement.words_from(0);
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
                    let label = label(value(), statement, report);
                    a.label = if v4 { label } else { None };
                }
                ("scope", Some(a)) => a.scope = scope(&value(), statement, report),
                ("brd" | "broadcast" | "peer" | "preferred_lft" | "valid_lft" | "track_group" | "metric", Some(_)) => {
                    let text = format!("the VIP is added as a host address without `{word} {}`", value());
                    report.note(statement.origin, Outcome::Changed, text);
                }
                ("home" | "mngtmpaddr" | "autojoin" | "noprefixroute", Some(_)) => {
                    report.note(statement.origin, Outcome::Changed, format!("the VIP is added without `{word}`"));
                }
                ("no_track", Some(_)) => {
                    let text =
                        "the group fails over when this VIP's interface goes down, and a removed VIP is restored";
                    report.note(statement.origin, Outcome::Changed, text);
                }
                // Baton adds all addresses like this.
                ("-nodad" | "nodad" | "deprecated", Some(_)) => {}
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
