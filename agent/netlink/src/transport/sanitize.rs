//! Reduces routing messages to the attributes that Baton reads, before `rtnetlink` decodes them.
//!
//! `rtnetlink` rejects a whole message if it cannot decode one attribute, such as an alias that is
//! not UTF-8 or a structure that a newer kernel has changed. A missing link would be an interface
//! without a gate.

use libc::{
    IFA_ADDRESS, IFA_FLAGS, IFA_LOCAL, IFLA_ADDRESS, IFLA_ALT_IFNAME, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA,
    IFLA_INFO_KIND, IFLA_INFO_SLAVE_KIND, IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO, IFLA_MASTER, IFLA_MTU,
    IFLA_PROP_LIST, IFLA_QDISC, IFLA_XDP, NDA_DST, NDA_LLADDR, RTA_DST, RTA_GATEWAY, RTA_OIF, RTA_PREFSRC,
    RTA_PRIORITY, RTA_TABLE, RTM_DELADDR, RTM_DELLINK, RTM_DELROUTE, RTM_DELRULE, RTM_NEWADDR, RTM_NEWLINK,
    RTM_NEWNEIGH, RTM_NEWROUTE, RTM_NEWRULE, RTM_NEWTFILTER, TCA_KIND, TCA_OPTIONS,
};
use netlink_packet_core::NLM_F_DUMP_INTR;

use self::Keep::{Bytes, Ip, MacvlanMode, Nested, Text};
use super::wire::{HEADER_LEN, Message, attribute, attributes, put, text};

/// How the value of an attribute is passed on.
#[derive(Clone, Copy)]
enum Keep {
    Bytes,
    /// Only IPv4 and IPv6 addresses. An address dump also contains other families, such as MCTP.
    Ip,
    /// A string, converted to valid UTF-8.
    Text,
    Nested(Schema),
    /// Only the mode of a macvlan. The attributes of a driver's data depend on the driver.
    MacvlanMode,
}

type Schema = &'static [(u16, Keep)];

const LINK: Schema = &[
    (IFLA_ADDRESS, Bytes),
    (IFLA_IFNAME, Text),
    (IFLA_MTU, Bytes),
    (IFLA_QDISC, Text),
    (IFLA_MASTER, Bytes),
    (IFLA_LINK, Bytes),
    (IFLA_LINKINFO, Nested(&[(IFLA_INFO_KIND, Text), (IFLA_INFO_SLAVE_KIND, Text), (IFLA_INFO_DATA, MacvlanMode)])),
    (IFLA_IFALIAS, Text),
    (IFLA_LINK_NETNSID, Bytes),
    // IFLA_XDP_PROG_ID, and its variants for native, generic and offloaded programs.
    (IFLA_XDP, Nested(&[(4, Bytes), (5, Bytes), (6, Bytes), (7, Bytes)])),
    (IFLA_PROP_LIST, Nested(&[(IFLA_ALT_IFNAME, Text)])),
];
const ADDRESS: Schema = &[(IFA_ADDRESS, Ip), (IFA_LOCAL, Ip), (IFA_FLAGS, Bytes)];
const ROUTE: Schema =
    &[(RTA_OIF, Bytes), (RTA_GATEWAY, Ip), (RTA_DST, Ip), (RTA_PREFSRC, Ip), (RTA_PRIORITY, Bytes), (RTA_TABLE, Bytes)];
/// FRA_DST, FRA_SRC, FRA_PRIORITY, FRA_TABLE and FRA_PROTOCOL.
const RULE: Schema = &[(1, Ip), (2, Ip), (6, Bytes), (15, Bytes), (21, Bytes)];
const NEIGHBOR: Schema = &[(NDA_DST, Ip), (NDA_LLADDR, Bytes)];
/// IFLA_MACVLAN_MODE.
const MACVLAN: Schema = &[(IFLA_INFO_DATA, Nested(&[(1, Bytes)]))];
/// The options are TCA_BPF_NAME and TCA_BPF_ID.
const BPF_FILTER: Schema = &[(TCA_KIND, Text), (TCA_OPTIONS, Nested(&[(7, Text), (11, Bytes)]))];

/// Returns a copy of a message with only the attributes in its schema.
pub(crate) fn sanitize(message: &Message<'_>) -> Vec<u8> {
    let payload = message.payload();
    let (family_header_len, schema): (usize, Schema) = match message.message_type() {
        RTM_NEWLINK | RTM_DELLINK => (16, LINK),
        RTM_NEWADDR | RTM_DELADDR => (8, ADDRESS),
        RTM_NEWROUTE | RTM_DELROUTE => (12, ROUTE),
        RTM_NEWRULE | RTM_DELRULE => (12, RULE),
        RTM_NEWNEIGH => (12, NEIGHBOR),
        RTM_NEWTFILTER if attribute(payload, 20, TCA_KIND) == Some(b"bpf\0") => (20, BPF_FILTER),
        RTM_NEWTFILTER => (20, &[]),
        _ => (payload.len(), &[]),
    };
    let family_header_len = family_header_len.min(payload.len());
    let mut bytes = message.clone().into_inner()[..HEADER_LEN + family_header_len].to_vec();
    copy_attributes(&mut bytes, &payload[family_header_len..], schema);
    let length = bytes.len() as u32;
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    // `rtnetlink` would discard an interrupted dump, but the last attempt is used (see `retry_interrupted`).
    bytes[6..8].copy_from_slice(&(message.flags() & !NLM_F_DUMP_INTR).to_ne_bytes());
    bytes
}

fn copy_attributes(bytes: &mut Vec<u8>, list: &[u8], schema: Schema) {
    for (kind, value) in attributes(list, 0) {
        match schema.iter().find(|(known, _)| *known == kind).map(|(_, keep)| *keep) {
            Some(Bytes) => put(bytes, kind, value),
            Some(Ip) if matches!(value.len(), 4 | 16) => put(bytes, kind, value),
            Some(Text) => put(bytes, kind, (text(value) + "\0").as_bytes()),
            Some(Nested(schema)) => {
                let mut nested = Vec::new();
                copy_attributes(&mut nested, value, schema);
                // The library rejects some empty lists.
                if !nested.is_empty() {
                    put(bytes, kind, &nested);
                }
            }
            Some(MacvlanMode) if attribute(list, 0, IFLA_INFO_KIND) == Some(b"macvlan\0") => {
                copy_attributes(bytes, list, MACVLAN)
            }
            Some(Ip | MacvlanMode) | None => {}
        }
    }
}

/// Sanitizes and decodes the payload of a message.
#[cfg(any(test, fuzzing))]
pub(crate) fn decode(kind: u16, payload: &[u8]) -> Option<netlink_packet_route::RouteNetlinkMessage> {
    use netlink_packet_core::ParseableParametrized as _;
    let length = (HEADER_LEN + payload.len()) as u32;
    let bytes = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 10], payload].concat();
    let sanitized = sanitize(&Message::new(&bytes[..]).ok()?);
    netlink_packet_route::RouteNetlinkMessage::parse_with_param(&sanitized[HEADER_LEN..], kind).ok()
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("netlink", |bytes| {
    for kind in [RTM_NEWLINK, RTM_NEWADDR, RTM_NEWROUTE, RTM_DELRULE, RTM_NEWNEIGH, RTM_NEWTFILTER] {
        decode(kind, bytes);
    }
    crate::drbd::generic::Family::parse(bytes);
});

#[cfg(test)]
mod tests {
    use netlink_packet_core::ParseableParametrized as _;
    use netlink_packet_route::{
        RouteNetlinkMessage,
        link::{LinkAttribute, LinkXdp},
    };

    use super::*;

    #[test]
    fn the_mark_of_an_interrupted_dump_is_removed() {
        let flags = NLM_F_DUMP_INTR | netlink_packet_core::NLM_F_MULTIPART;
        let bytes = [&24u32.to_ne_bytes()[..], &RTM_NEWADDR.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 16]].concat();
        let sanitized = sanitize(&Message::new(&bytes[..]).unwrap());
        assert_eq!(Message::new(&sanitized[..]).unwrap().flags(), netlink_packet_core::NLM_F_MULTIPART);
    }

    #[test]
    fn xdp_program_id_is_kept() {
        let (mut payload, mut xdp) = (vec![0; 16], Vec::new());
        put(&mut xdp, 2, &[1]);
        put(&mut xdp, 4, &9u32.to_ne_bytes());
        put(&mut payload, IFLA_XDP, &xdp);
        let Some(RouteNetlinkMessage::NewLink(link)) = decode(RTM_NEWLINK, &payload) else { panic!("not a link") };
        assert_eq!(link.attributes, [LinkAttribute::Xdp(vec![LinkXdp::ProgId(9)])]);
    }

    #[test]
    fn messages_that_the_library_rejects_decode_after_sanitizing() {
        for (kind, header_len, attribute, value) in
            [(RTM_NEWLINK, 16, IFLA_IFALIAS, &b"caf\xe9\0"[..]), (RTM_NEWLINK, 16, libc::IFLA_TXQLEN, &[0; 8])]
        {
            let mut payload = vec![0; header_len];
            put(&mut payload, attribute, value);
            assert!(RouteNetlinkMessage::parse_with_param(&payload[..], kind).is_err(), "{attribute}");
            assert!(decode(kind, &payload).is_some(), "{attribute}");
        }
    }
}
