//! Checks `virtual_mac`: the Ethernet address that goes with a group's VIPs, given or made of the names of cluster and group.

use std::collections::HashMap;

use blake2::{Blake2b, Digest, digest::consts::U8};

use super::{diagnostic::Mistakes, raw::RawGroup};

/// The word for an address that is made up.
const AUTO: &str = "auto";
/// In an Ethernet address's first byte: for many receivers; given locally (IEEE 802, 8.2).
const GROUP: u8 = 0x01;
const LOCAL: u8 = 0x02;

/// Which group has an address, for messages.
pub(super) type Taken = HashMap<[u8; 6], String>;

/// The address that goes with a group.
pub(super) fn check(r: &RawGroup, cluster: &str, taken: &mut Taken, m: &mut Mistakes<'_>) -> Option<[u8; 6]> {
    let given = r.virtual_mac.as_ref()?;
    let group = r.name.as_ref().map_or("?", |name| &name.value);
    let mac = if given.value == AUTO { made_of(cluster, group) } else { parse(&given.value).unwrap_or_default() };
    if mac == [0; 6] || mac[0] & GROUP != 0 {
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

/// The same on all nodes, and another one for each group of each cluster: two clusters may share a network.
fn made_of(cluster: &str, group: &str) -> [u8; 6] {
    let mut hash = Blake2b::<U8>::new();
    hash.update(b"baton virtual mac 1\0");
    hash.update(cluster.as_bytes());
    hash.update([0]);
    hash.update(group.as_bytes());
    let [a, b, c, d, e, f, ..] = <[u8; 8]>::from(hash.finalize());
    [a & !GROUP | LOCAL, b, c, d, e, f]
}

/// Six bytes in hexadecimal, with colons or hyphens between them.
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
    fn addresses_are_read_as_people_write_them() {
        assert_eq!(parse("00:00:5e:00:01:33"), Some([0, 0, 0x5e, 0, 1, 0x33]));
        assert_eq!(parse("00-00-5E-00-01-33"), Some([0, 0, 0x5e, 0, 1, 0x33]));
        for wrong in
            ["", "00:00:5e:00:01", "00:00:5e:00:01:33:44", "00:00:5e:0:01:33", "00:00:5e:+0:01:33", "00005e000133"]
        {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn one_that_is_made_up_is_local_and_a_groups_own() {
        let mac = made_of("lb", "web");
        assert_eq!(mac, made_of("lb", "web"));
        assert_eq!(mac[0] & (LOCAL | GROUP), LOCAL);
        assert!(mac != made_of("lb", "db") && mac != made_of("lbw", "eb"));
    }
}
