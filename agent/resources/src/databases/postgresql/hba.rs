//! Compares the rules in `pg_hba.conf` by which two nodes admit clients.

use std::{collections::BTreeSet, fmt, net::IpAddr};

use serde::Deserialize;

use super::sql_array;
use crate::{ResourceInfo, databases::audit::shorten};

/// A longer file is not compared, because the rules are part of each observation of the server.
const RULES_MAX: usize = 500;

#[derive(Deserialize)]
pub(super) struct Access {
    /// The names and backplane addresses of the other nodes.
    peers: Vec<String>,
    rules: Vec<Rule>,
}

/// A rule without its options, which can contain the secrets of LDAP and RADIUS.
#[derive(Deserialize, PartialEq, Eq)]
struct Rule {
    kind: String,
    databases: BTreeSet<String>,
    users: BTreeSet<String>,
    address: Option<String>,
    netmask: Option<IpAddr>,
    method: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Difference {
    /// Describes the rules that only one node has.
    Rules(String),
    Order,
}

/// Returns the query for [`Access`]. Each rule is an array in the order of the fields of [`Rule`].
pub(super) fn query(info: &ResourceInfo) -> String {
    let mut peers = Vec::new();
    for peer in info.peers.0.values() {
        peers.push(peer.name.to_lowercase());
        peers.extend(peer.addresses.iter().map(ToString::to_string));
    }
    format!(
        "SELECT jsonb_build_object('peers', {}, 'rules',
            jsonb_agg(jsonb_build_array(type, database, user_name, lower(address), netmask, auth_method))) AS found
        FROM pg_hba_file_rules WHERE error IS NULL AND type IS NOT NULL HAVING count(*) <= {RULES_MAX}",
        sql_array(&peers)
    )
}

impl Rule {
    fn prefix_length(&self) -> Option<u32> {
        Some(match self.netmask? {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        })
    }

    /// Returns the name or address if the rule is for a single other machine.
    fn remote_host(&self) -> Option<&str> {
        let address = self.address.as_deref()?;
        let is_one_host = match address.parse::<IpAddr>() {
            Ok(ip) => !ip.is_loopback() && self.prefix_length() == Some(if ip.is_ipv4() { 32 } else { 128 }),
            Err(_) => !address.starts_with('.') && !matches!(address, "all" | "samenet" | "samehost" | "localhost"),
        };
        is_one_host.then_some(address)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: &BTreeSet<String>| names.iter().map(String::as_str).collect::<Vec<_>>().join(",");
        write!(out, "{} {} {}", self.kind, list(&self.databases), list(&self.users))?;
        if let Some(address) = &self.address {
            write!(out, " {address}")?;
        }
        if let Some(length) = self.prefix_length() {
            write!(out, "/{length}")?;
        }
        write!(out, " {}", self.method)
    }
}

impl Access {
    /// A node can have addresses outside the backplane, so any single host that may replicate counts as one.
    fn nodes(&self) -> impl Iterator<Item = &str> {
        let replicating = self.rules.iter().filter(|rule| rule.databases.contains("replication"));
        replicating.filter_map(Rule::remote_host).chain(self.peers.iter().map(String::as_str))
    }

    fn client_rules(&self, nodes: &BTreeSet<&str>) -> Vec<&Rule> {
        self.rules.iter().filter(|rule| rule.remote_host().is_none_or(|host| !nodes.contains(host))).collect()
    }
}

/// Ignores the rules for the nodes themselves, because each node may list only the others.
pub(super) fn compare(primary: &Access, replica: &Access) -> Option<Difference> {
    let nodes = primary.nodes().chain(replica.nodes()).collect();
    let theirs = primary.client_rules(&nodes);
    let own = replica.client_rules(&nodes);
    if theirs == own {
        return None;
    }
    let mut parts = Vec::new();
    for (rules, others, place) in [(&theirs, &own, "on the primary"), (&own, &theirs, "on this node")] {
        let unique: Vec<String> =
            rules.iter().filter(|rule| !others.contains(rule)).map(|rule| format!("`{rule}`")).collect();
        if !unique.is_empty() {
            parts.push(format!("has {} only {place}", shorten(&unique.join(", "))));
        }
    }
    Some(if parts.is_empty() { Difference::Order } else { Difference::Rules(parts.join(", and ")) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(peer: &str, rules: &[(&str, &str)]) -> Access {
        let rule = |(database, address): &(&str, &str)| {
            serde_json::json!(["host", [database], ["all"], address, "255.255.255.255", "md5"])
        };
        let rules: Vec<_> = rules.iter().map(rule).collect();
        serde_json::from_value(serde_json::json!({ "peers": [peer], "rules": rules })).unwrap()
    }

    #[test]
    fn rules_for_the_other_node_may_differ() {
        let first = [("all", "10.0.0.2"), ("replication", "192.0.2.2"), ("postgres", "192.0.2.2")];
        let second = [("all", "10.0.0.1"), ("replication", "192.0.2.1"), ("postgres", "192.0.2.1")];
        assert_eq!(compare(&access("10.0.0.2", &first), &access("10.0.0.1", &second)), None);
        assert_eq!(compare(&access("10.0.0.2", &first), &access("10.0.0.1", &first)), None);
    }

    #[test]
    fn a_missing_rule_is_named_and_another_order_is_noticed() {
        let app = ("app", "127.0.0.1");
        let backup = ("replication", "127.0.0.1");
        let primary = access("db2", &[app, backup]);
        let missing = "has `host app all 127.0.0.1/32 md5` only on the primary".to_owned();
        assert_eq!(compare(&primary, &access("db1", &[backup])), Some(Difference::Rules(missing)));
        assert_eq!(compare(&primary, &access("db1", &[backup, app])), Some(Difference::Order));
    }
}
