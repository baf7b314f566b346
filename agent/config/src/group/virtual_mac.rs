//! Validates `virtual_mac`, the MAC address that moves with a group's VIPs. The address is either
//! given or derived from the cluster and group names.

use std::collections::HashMap;

use blake2::{Blake2b, Digest, digest::consts::U8};

use crate::parse::{diagnostic::Diagnostics, raw::RawGroup};

/// The value that requests a derived address.
const AUTO: &str = "auto";
/// The multicast and locally administered bits in the first byte of a MAC address (IEEE 802, 8.2).
const MULTICAST_BIT: u8 = 0x01;
const LOCAL_BIT: u8 = 0x02;

/// The group that uses each address, for error messages.
pub(crate) type UsedMacs = HashMap<[u8; 6], String>;

/// Returns the group's virtual MAC address.
pub(crate) fn check(r: &RawGroup, cluster: &str, taken: &mut UsedMacs, m: &mut Diagnostics<'_>) -> Option<[u8; 6]> {
    let given = r.virtual_mac.as_ref()?;
    let group = r.name.as_ref().map_or("?", |name| &name.value);
    let mac = if given.value == AUTO { derive_mac(cluster, group) } else { parse(&given.value).unwrap_or_default() };
    if mac == [0; 6] || mac[0] & MULTICAST_BIT != 0 {
        m.error(
            &given.span,
            format!("invalid unicast MAC address \"{}\" for `virtual_mac`", given.value),
            "use `virtual_mac = \"auto\"`, or an address such as \"00:00:5e:00:01:33\"",
        );
        return None;
    }
    if r.vips.is_empty() {
        let help = "add a [[group.vip]], or remove `virtual_mac`";
        m.error(&given.span, format!("`virtual_mac` requires a VIP, but group \"{group}\" has none"), help);
    }
    if let Some(other) = taken.insert(mac, group.to_owned()) {
        m.error(
            &given.span,
            format!("group \"{other}\" already uses this `virtual_mac`"),
            "groups can run on different nodes, so give each a different address, or use \"auto\"",
        );
    }
    Some(mac)
}

/// Derives an address that is equal on all nodes and differs per group and cluster, because two
/// clusters may share a network.
fn derive_mac(cluster: &str, group: &str) -> [u8; 6] {
    let mut hash = Blake2b::<U8>::new();
    hash.update(b"baton virtual mac 1\0");
    hash.update(cluster.as_bytes());
    hash.update([0]);
    hash.update(group.as_bytes());
    let [a, b, c, d, e, f, ..] = <[u8; 8]>::from(hash.finalize());
    [a & !MULTICAST_BIT | LOCAL_BIT, b, c, d, e, f]
}

/// Parses six hexadecimal bytes that are separated by colons or hyphens.
fn parse(text: &str) -> Option<[u8; 6]> {
    let mut mac = [0; 6];
    let mut parts = text.split([':', '-']);
    for byte in &mut mac {
        let part = parts.next().filter(|part| part.len() == 2 && part.bytes().all(|b| b.is_ascii_hexdigit()))?;
        *byte = u8::from_str_radix(part, 16).ok()?;
    }
    parts.next().is_none().then_some(mac)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_colon_and_hyphen_notation() {
        assert_eq!(parse("00:00:5e:00:01:33"), Some([0, 0, 0x5e, 0, 1, 0x33]));
        assert_eq!(parse("00-00-5E-00-01-33"), Some([0, 0, 0x5e, 0, 1, 0x33]));
        for wrong in
            ["", "00:00:5e:00:01", "00:00:5e:00:01:33:44", "00:00:5e:0:01:33", "00:00:5e:+0:01:33", "00005e000133"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn derived_mac_is_local_unicast_and_unique_per_group() {
        let mac = derive_mac("lb", "web");
        assert_eq!(mac, derive_mac("lb", "web"));
        assert_eq!(mac[0] & (LOCAL_BIT | MULTICAST_BIT), LOCAL_BIT);
        assert!(mac != derive_mac("lb", "db") && mac != derive_mac("lbw", "eb"));
    }
}
