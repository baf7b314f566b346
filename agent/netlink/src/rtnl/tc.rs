//! Lists the clsact and ingress qdiscs, and their filters.

use std::collections::BTreeMap;

use netlink_packet_route::tc::{TcAttribute, TcFilterBpfOption, TcHandle, TcMessage, TcOption};

use crate::{
    NetlinkError, RequestSocket,
    transport::{NetlinkSocket, wire},
};

/// The length of `struct tcmsg`.
const HEADER_LEN: usize = 20;

/// The two qdiscs that hold filters for incoming packets. An interface can have only one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Qdisc {
    Clsact,
    /// The kernel accepts egress filters for this qdisc, but runs them at ingress.
    Ingress,
}

/// Returns the indexes of the interfaces that have such a qdisc.
pub fn qdiscs() -> Result<BTreeMap<u32, Qdisc>, NetlinkError> {
    let mut found = BTreeMap::new();
    let mut socket = NetlinkSocket::open(libc::NETLINK_ROUTE)?;
    socket.dump(libc::RTM_GETQDISC, &TcMessage::default(), "qdiscs", |_, payload| {
        let qdisc = match wire::attribute(payload, HEADER_LEN, libc::TCA_KIND) {
            Some(b"clsact\0") => Qdisc::Clsact,
            Some(b"ingress\0") => Qdisc::Ingress,
            _ => return,
        };
        found.extend(wire::u32_at(payload, 4).map(|index| (index, qdisc)));
    })?;
    Ok(found)
}

/// Deletes the clsact qdisc of an interface.
pub fn delete_clsact(socket: &mut RequestSocket, index: u32) -> Result<(), NetlinkError> {
    let mut message = TcMessage::default();
    message.header.index = index.cast_signed();
    message.header.parent = TcHandle::CLSACT;
    message.attributes.push(TcAttribute::Kind("clsact".to_owned()));
    let request = socket.handle().qdisc().del(message);
    socket.execute("delete", "a clsact qdisc", &[], request.execute())
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub priority: u16,
    pub handle: u32,
    /// The name of the BPF program, or an empty string for other kinds of filters.
    pub name: String,
    /// The ID of the BPF program.
    pub program: Option<u32>,
}

/// Returns the ingress or egress filters of an interface, in the order in which they run.
pub fn filters(socket: &mut RequestSocket, index: u32, ingress: bool) -> Result<Vec<Filter>, NetlinkError> {
    let messages = socket.dump("tc filters", |handle| {
        let mut request = handle.traffic_filter().dump();
        request.message_mut().header.index = index.cast_signed();
        if ingress { request.parent_ingress() } else { request.parent_egress() }.execute()
    })?;
    // The kernel also lists the head of each priority, with handle 0.
    Ok(messages.into_iter().map(Filter::from).filter(|filter| filter.handle != 0).collect())
}

impl From<TcMessage> for Filter {
    fn from(message: TcMessage) -> Self {
        let mut filter = Self {
            priority: (message.header.info >> 16) as u16,
            handle: message.header.handle.into(),
            ..Self::default()
        };
        for attribute in message.attributes {
            let TcAttribute::Options(options) = attribute else { continue };
            for option in options {
                match option {
                    TcOption::Bpf(TcFilterBpfOption::ProgName(name)) => filter.name = name,
                    TcOption::Bpf(TcFilterBpfOption::ProgId(id)) => filter.program = Some(id),
                    _ => {}
                }
            }
        }
        filter
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_route::RouteNetlinkMessage;

    use super::*;
    use crate::transport::{sanitize::decode, wire::put};

    #[test]
    fn only_bpf_filters_have_a_program() {
        for (kind, name, program) in [(&b"bpf\0"[..], "gate_egress", Some(9)), (b"flower\0", "", None)] {
            let mut payload = vec![0; 20];
            payload[8..12].copy_from_slice(&7u32.to_ne_bytes());
            payload[16..20].copy_from_slice(&(1u32 << 16 | 3).to_ne_bytes());
            let mut options = Vec::new();
            put(&mut options, 7, b"gate_egress\0");
            put(&mut options, 11, &9u32.to_ne_bytes());
            put(&mut payload, libc::TCA_KIND, kind);
            put(&mut payload, libc::TCA_OPTIONS, &options);
            let Some(RouteNetlinkMessage::NewFilter(message)) = decode(libc::RTM_NEWTFILTER, &payload) else {
                panic!("not a filter");
            };
            assert_eq!(Filter::from(message), Filter { priority: 1, handle: 7, name: name.into(), program });
        }
    }
}
