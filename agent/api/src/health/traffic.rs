//! Problems that follow from traffic that was dropped on the backplane.

use std::collections::BTreeMap;

use baton_types::health::{Condition, Severity, catalog};

/// Smaller counts within two minutes appear only in the metrics.
const COUNT_MIN: u64 = 10;

/// `flooded` means that a member is unreachable. A switch forgets the port of a machine that is off, and floods the
/// heartbeats for it to all other members.
pub fn dropped_traffic(node: &str, refused: &BTreeMap<String, u64>, flooded: bool) -> Vec<Condition> {
    let frequent = refused.iter().filter(|(_, count)| **count >= COUNT_MIN);
    let unexpected = frequent.filter(|(reason, _)| !(flooded && *reason == "stray"));
    let problem = |(reason, count): (&String, &u64)| {
        let (severity, what, next) = describe(reason)?;
        let verb = if reason == "miswired" { "accepted" } else { "dropped" };
        let cause = format!("{verb} {count} {what} in the last 2 minutes");
        Some(Condition { severity, ..catalog::DROPPED_TRAFFIC.on_machine(node, cause).item(reason).next(next) })
    };
    unexpected.filter_map(problem).collect()
}

/// The severity, what was dropped, and the next step.
fn describe(reason: &str) -> Option<(Severity, &'static str, &'static str)> {
    Some(match reason {
        "forged" => (
            Severity::Warning,
            "heartbeats with an invalid signature",
            "Compare `sha256sum` of `key_file` on all members, and check for unknown machines on the backplane",
        ),
        "other_cluster" => (
            Severity::Info,
            "heartbeats from another cluster",
            "Check `name` in [cluster] on all members, and the `backplane` addresses of other clusters",
        ),
        "stray" => (
            Severity::Info,
            "heartbeats addressed to another member or sent by an unknown peer",
            "Check for duplicate member IDs or wrong `backplane` addresses",
        ),
        "miswired" => (
            Severity::Info,
            "heartbeats that arrived on the wrong link",
            "If two cards share a switch, set `arp_ignore = 1` on both to make the links independent. Otherwise check \
             for swapped cables or VLANs, and for the order of the `backplane` addresses",
        ),
        "bad_handshakes" => (
            Severity::Info,
            "connections with a failed handshake",
            "Compare the cluster key and `name` in [cluster] on all members, and check for port scanners",
        ),
        "former_starts" => (
            Severity::Warning,
            "connections from a member with outdated state",
            "Its data directory was lost or restored from a copy, or two machines have its ID; see its agent log",
        ),
        "strangers" => {
            (Severity::Info, "connections from unknown addresses", "Check for unknown machines on the backplane")
        }
        _ => return None,
    })
}
