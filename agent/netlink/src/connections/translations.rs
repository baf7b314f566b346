//! The TCP connections whose destination is translated (DNAT), from the kernel's connection
//! tracking: a list, single lookups, and events.

use std::{
    fs,
    net::SocketAddr,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

use libc::NETLINK_NETFILTER;
use libc::{BPF_ABS, BPF_IMM, BPF_IND, BPF_JMP, BPF_JSET, BPF_LD, BPF_LDX, BPF_MISC, BPF_RET, BPF_TAX, BPF_W};
use netlink_packet_core_09::{NetlinkSerializable, ParseableParametrized as _};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    conntrack::{
        ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol, Status, Tuple,
    },
};
use netlink_sys::Socket;
use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};
use socket2::{SockFilter, SockRef};

use super::conntrack::{self, COUNT};
use crate::{
    batch::Core09,
    error::{NetlinkError, UNDECODABLE, setup_error},
    nftables::Nftables,
    transport::{NetlinkSocket, set_receive_queue, wire},
};

/// The message type of an entry: NFNL_SUBSYS_CTNETLINK with IPCTNL_MSG_CT_NEW.
const ENTRY: u16 = 1 << 8;
/// The length of struct nfgenmsg.
const HEADER_LEN: usize = 4;
const CTA_STATUS: u32 = 3;
const NFNLGRP_CONNTRACK_NEW: u32 = 1;
const NFNLGRP_CONNTRACK_UPDATE: u32 = 2;
const NFNLGRP_CONNTRACK_DESTROY: u32 = 3;
const EVENTS: &str = "/proc/sys/net/netfilter/nf_conntrack_events";
const SUBSCRIPTION: &str = "the subscription to conntrack events";
const QUEUE_BYTES: usize = 8 << 20;
/// The maximum number of events that one call reads.
const READS_MAX: usize = 16 << 10;

/// A translated connection, as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Translation {
    pub client: SocketAddr,
    pub server: SocketAddr,
    pub phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The handshake is incomplete, the server has sent nothing, or an event does not include the state.
    Unconfirmed,
    /// The connection is established or half closed.
    Open,
    Closed,
}

/// Returns whether the conntrack module is loaded.
pub fn is_available() -> bool {
    Path::new(COUNT).exists()
}

/// Returns whether the calling thread's network namespace has a NAT chain in nftables or in legacy iptables.
pub fn has_nat_rules() -> bool {
    let has_nat_table = |file: &str| {
        let tables = fs::read_to_string(Path::new("/proc/thread-self/net").join(file));
        tables.is_ok_and(|tables| tables.lines().any(|table| table == "nat"))
    };
    ["ip_tables_names", "ip6_tables_names"].into_iter().any(has_nat_table)
        || Nftables::open().and_then(|mut nftables| nftables.has_nat_chain()).unwrap_or(false)
}

/// Calls `visit` for each translated connection of the calling thread's network namespace.
pub fn for_each(mut visit: impl FnMut(Translation)) -> Result<(), NetlinkError> {
    conntrack::for_each_entry(|entry| translation(entry).into_iter().for_each(&mut visit))
}

/// Looks up single connections.
#[derive(Debug)]
pub struct Translations(Option<NetlinkSocket>);

impl Translations {
    pub fn open() -> Result<Self, NetlinkError> {
        is_available().then(|| NetlinkSocket::open(NETLINK_NETFILTER)).transpose().map(Self)
    }

    /// Returns whether the kernel translates a connection that has not ended.
    pub fn is_forwarded(&mut self, client: SocketAddr, server: SocketAddr) -> Result<bool, NetlinkError> {
        let Some(socket) = &mut self.0 else { return Ok(false) };
        let addresses = vec![IPTuple::SourceAddress(client.ip()), IPTuple::DestinationAddress(server.ip())];
        let ports = vec![
            ProtoTuple::Protocol(Protocol::Tcp),
            ProtoTuple::SourcePort(client.port()),
            ProtoTuple::DestinationPort(server.port()),
        ];
        let tuple = ConntrackAttribute::CtaTupleOrig(vec![Tuple::Ip(addresses), Tuple::Proto(ports)]);
        let family = if server.is_ipv4() { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 };
        let request = NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), ConntrackMessage::Get(vec![tuple]));
        match socket.get(NetlinkSerializable::message_type(&request), &Core09(&request), "a tracked connection") {
            Ok(payload) => Ok(decode(ENTRY, &payload)?.is_some_and(|found| found.phase != Phase::Closed)),
            Err(error) if error.errno() == Some(Errno::NOENT) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// A subscription to the events of translated connections.
#[derive(Debug)]
pub struct TranslationEvents(Socket);

impl TranslationEvents {
    /// Subscribes to new connections only, which costs the kernel one event per connection.
    pub fn open() -> Result<Self, NetlinkError> {
        if fs::read_to_string(EVENTS).map_or(true, |setting| setting.trim() == "0") {
            let what = "conntrack events (net.netfilter.nf_conntrack_events is 0)";
            return Err(NetlinkError::Setup { what, errno: Errno::OPNOTSUPP });
        }
        let socket = Socket::new(NETLINK_NETFILTER).map_err(setup_error(SUBSCRIPTION))?;
        socket.bind_auto().map_err(setup_error(SUBSCRIPTION))?;
        set_receive_queue(&socket, QUEUE_BYTES)?;
        // Finds CTA_STATUS, and passes only the events that have IPS_DST_NAT in it.
        let instruction = |code: u32, if_false, value| SockFilter::new(code as u16, 0, if_false, value);
        let filter = [
            instruction(BPF_LD | BPF_IMM, 0, (wire::HEADER_LEN + HEADER_LEN) as u32),
            instruction(BPF_LDX | BPF_IMM, 0, CTA_STATUS),
            instruction(BPF_LD | BPF_W | BPF_ABS, 0, (libc::SKF_AD_OFF + libc::SKF_AD_NLATTR) as u32),
            instruction(BPF_JMP | BPF_JSET, 4, u32::MAX),
            instruction(BPF_MISC | BPF_TAX, 0, 0),
            instruction(BPF_LD | BPF_W | BPF_IND, 0, 4),
            instruction(BPF_JMP | BPF_JSET, 1, Status::DstNat.bits()),
            instruction(BPF_RET, 0, u32::MAX),
            instruction(BPF_RET, 0, 0),
        ];
        SockRef::from(&socket).attach_filter(&filter).map_err(setup_error(SUBSCRIPTION))?;
        socket.add_membership(NFNLGRP_CONNTRACK_NEW).map_err(setup_error(SUBSCRIPTION))?;
        Ok(Self(socket))
    }

    /// Also subscribes to changes of state and to removals.
    pub fn include_changes(&mut self) -> Result<(), NetlinkError> {
        let groups = [NFNLGRP_CONNTRACK_UPDATE, NFNLGRP_CONNTRACK_DESTROY];
        groups.into_iter().try_for_each(|group| self.0.add_membership(group)).map_err(setup_error(SUBSCRIPTION))
    }

    /// Calls `visit` for the pending events, without waiting. Returns false if events were lost.
    pub fn read(&mut self, mut visit: impl FnMut(Translation)) -> bool {
        let (mut buffer, mut is_complete) = ([0; 4096], true);
        for _ in 0..READS_MAX {
            match recv(&self.0, &mut buffer, RecvFlags::DONTWAIT) {
                Ok((length, _)) => wire::messages(&buffer[..length])
                    .filter_map(|message| decode(message.message_type(), message.payload()).ok()?)
                    .for_each(&mut visit),
                Err(Errno::NOBUFS) => is_complete = false,
                Err(_) => break,
            }
        }
        is_complete
    }
}

impl AsFd for TranslationEvents {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Decodes an entry or an event.
fn decode(kind: u16, payload: &[u8]) -> Result<Option<Translation>, NetlinkError> {
    match NetfilterMessage::parse_with_param(payload, kind).map(|message| message.inner) {
        Ok(NetfilterMessageInner::Conntrack(ConntrackMessage::New(entry))) => Ok(translation(&entry)),
        Ok(NetfilterMessageInner::Conntrack(ConntrackMessage::Delete(entry))) => {
            Ok(translation(&entry).map(|found| Translation { phase: Phase::Closed, ..found }))
        }
        _ => Err(UNDECODABLE),
    }
}

/// Returns `None` unless the entry is a translated TCP connection.
pub(super) fn translation(entry: &[ConntrackAttribute]) -> Option<Translation> {
    let (mut tuple, mut status, mut state) = (None, Status::empty(), None);
    for attribute in entry {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(original) => tuple = Some(original),
            ConntrackAttribute::CtaStatus(bits) => status = *bits,
            ConntrackAttribute::CtaProtoInfo(info) => {
                let mut fields =
                    info.iter().flat_map(|info| if let ProtoInfo::TCP(fields) = info { &fields[..] } else { &[] });
                state =
                    fields.find_map(|field| if let ProtoInfoTCP::State(state) = field { Some(*state) } else { None });
            }
            _ => {}
        }
    }
    if !status.contains(Status::DstNat) {
        return None;
    }
    let (client, server) = conntrack::tcp_ends(tuple?)?;
    // The states are those of enum tcp_conntrack: ESTABLISHED to LAST_ACK, then TIME_WAIT and CLOSE.
    let phase = match state {
        Some(3..=6) if status.contains(Status::SeenReply) => Phase::Open,
        Some(7 | 8) => Phase::Closed,
        // The kernel omits the state while a flowtable has the connection.
        None if status.contains(Status::Offload) => Phase::Open,
        _ => Phase::Unconfirmed,
    };
    Some(Translation { client, server, phase })
}
