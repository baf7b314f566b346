//! The rules of the gate in nftables (docs/internals/safety.md, rule 16). ARP needs a table of its own.

use std::{collections::BTreeSet, net::IpAddr};

use baton_ebpf::layout::Control;
use baton_host::clock;
use baton_netlink::{
    link::Mac,
    nftables::{Family, Field, Key, MetaKey, Rule, SetKind, Table, Transaction},
};
use baton_types::{
    gate::GateRole,
    ids::{MILLISECOND, Nanos},
};

use super::{
    renewal::{ARP_BYTES, Marks, UDP_HEADER_BYTES},
    slices,
};
use crate::interfaces::LOOPBACK;

const LEASE: &str = "lease";
/// The set in which the rules record test packets, and how long it keeps them.
pub(super) const TESTED: &str = "tested";
const TESTED_TIMEOUT_MS: u64 = 2_000;
/// The priorities before defragmentation and DNAT, and after SNAT.
const FIRST: i32 = -450;
const LAST: i32 = 450;
/// A rule's size is limited.
const SLICES_PER_RULE: u32 = 8;
// Most kernels refuse an offset above 255.
const _: () = assert!(ARP_BYTES as usize + 8 * slices::COUNT <= 255);
/// The usual lengths of a TCP header, without and with timestamps.
const TCP_HEADER_WORDS: [u8; 2] = [5, 8];
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// A protocol whose packets contain VIPs. Each has a set of all VIPs, and one of those that are open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Ipv4,
    Ipv6,
    Arp,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Ipv4, Self::Ipv6, Self::Arp];

    pub fn vips(self) -> &'static str {
        if self == Self::Ipv6 { "vips6" } else { "vips4" }
    }

    pub fn open(self) -> &'static str {
        if self == Self::Ipv6 { "open6" } else { "open4" }
    }

    /// Returns the keys of those addresses that this protocol carries.
    pub fn keys(self, addresses: impl Iterator<Item = IpAddr>) -> Vec<Key> {
        let key = |address| match address {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        addresses.filter(|address| address.is_ipv6() == (self == Self::Ipv6)).map(key).collect()
    }

    /// A node receives or drains only with BPF, whose programs then select the flows.
    pub fn is_open_for(self, role: GateRole) -> bool {
        match role {
            GateRole::Closed => false,
            GateRole::Owner { .. } => true,
            GateRole::Drain { .. } | GateRole::Receive { .. } => self != Self::Arp,
        }
    }

    fn packets(self) -> Rule {
        match self {
            Self::Ipv4 => Rule::when(Field::Meta(MetaKey::Nfproto), &[libc::NFPROTO_IPV4 as u8]),
            Self::Ipv6 => Rule::when(Field::Meta(MetaKey::Nfproto), &[libc::NFPROTO_IPV6 as u8]),
            Self::Arp => Rule::default(),
        }
    }

    const fn source(self) -> Field {
        match self {
            Self::Ipv4 => Field::Network(12, 4),
            Self::Ipv6 => Field::Network(8, 16),
            Self::Arp => Field::Network(14, 4),
        }
    }

    const fn destination(self) -> Field {
        match self {
            Self::Ipv4 => Field::Network(16, 4),
            Self::Ipv6 => Field::Network(24, 16),
            Self::Arp => Field::Network(24, 4),
        }
    }
}

/// One member's tables, without the elements of their sets.
#[derive(Clone, Debug)]
pub(super) struct Ruleset {
    pub ip: Table,
    pub arp: Table,
    pub marks: Marks,
    pub lease: Nanos,
    /// The addresses of the client-facing interfaces.
    pub macs: BTreeSet<Mac>,
}

impl Ruleset {
    pub fn of(control: &Control) -> Self {
        let name = format!("baton_{:08x}_{}", control.cluster.load(), control.me.load());
        Self {
            ip: Table { family: Family::Inet, name: name.clone() },
            arp: Table { family: Family::ARP, name },
            marks: Marks::of(control),
            lease: control.lease_ns.load(),
            macs: BTreeSet::new(),
        }
    }

    pub fn table(&self, protocol: Protocol) -> &Table {
        if protocol == Protocol::Arp { &self.arp } else { &self.ip }
    }

    pub fn delete(&self) -> Transaction {
        let mut changes = Transaction::begin();
        changes.delete_table(&self.ip);
        changes.delete_table(&self.arp);
        changes
    }

    /// Replaces the tables with new ones that have this lease, and no VIPs yet.
    pub fn replace(&self, lease_end: Nanos) -> Transaction {
        let mut changes = self.delete();
        let granted = BTreeSet::from_iter(slices::until(lease_end, slices::length(self.lease)).into_iter().flatten());
        let granted: Vec<Key> = granted.iter().map(|slice| slice.to_ne_bytes().to_vec()).collect();
        // The timeout ends the lease if the wall clock is set back. It can expire two ticks early.
        let timeout_ms = (self.lease + 2 * clock::tick()).div_ceil(MILLISECOND);
        for table in [&self.ip, &self.arp] {
            changes.add_table(table);
            changes.add_set(table, LEASE, SetKind::Times { timeout_ms });
            changes.add_elements(table, LEASE, &granted);
        }
        changes.add_set(&self.ip, TESTED, SetKind::Times { timeout_ms: TESTED_TIMEOUT_MS });
        for protocol in Protocol::ALL {
            let kind = if protocol == Protocol::Ipv6 { SetKind::Ipv6 } else { SetKind::Ipv4 };
            changes.add_set(self.table(protocol), protocol.vips(), kind);
            changes.add_set(self.table(protocol), protocol.open(), kind);
        }
        self.add_incoming(&mut changes);
        self.add_outgoing(&mut changes);
        self.add_arp(&mut changes);
        changes
    }

    fn add_incoming(&self, changes: &mut Transaction) {
        let mut to_vip = Vec::new();
        let mut arriving =
            vec![marked(self.marks.test).read(Field::Transport(UDP_HEADER_BYTES, 8)).add_to(TESTED).discard()];
        for protocol in [Protocol::Ipv4, Protocol::Ipv6] {
            let destination = protocol.packets().read(protocol.destination());
            arriving.push(destination.clone().found_in(protocol.vips()).jump("to_vip"));
            to_vip.push(self.accept_if_leased(protocol, protocol.destination()));
            // Without a lease, not even the machine's own programs get a new connection.
            to_vip.push(with_tcp_flags(destination.found_in(protocol.open()), SYN | ACK, SYN).discard());
        }
        to_vip.push(Rule::when(Field::Meta(MetaKey::Iif), &LOOPBACK.to_ne_bytes()).accept());
        to_vip.push(is_local(Field::DestinationType).discard());
        for mac in &self.macs {
            // A neighbor takes this node for the owner, and DNAT would serve it even without the address.
            let ethernet = Rule::when(Field::Meta(MetaKey::Iftype), &libc::ARPHRD_ETHER.to_ne_bytes());
            let for_this_node = ethernet.read(Field::Ethernet(0, 6)).equals(&mac.0);
            to_vip.push(for_this_node.read(Field::RouteBack).differs_from(&[0; 4]).discard());
        }
        changes.add_chain(&self.ip, "to_vip", None, to_vip);
        changes.add_chain(&self.ip, "arriving", Some((libc::NF_INET_PRE_ROUTING, FIRST)), arriving);
    }

    fn add_outgoing(&self, changes: &mut Transaction) {
        let mut from_vip = Vec::new();
        let mut created = self.renewal(|offset| Field::Transport(UDP_HEADER_BYTES + offset, 8));
        let mut leaving = vec![marked(self.marks.test).read(Field::Transport(UDP_HEADER_BYTES + 8, 8)).add_to(TESTED)];
        for protocol in [Protocol::Ipv4, Protocol::Ipv6] {
            let is_from_vip = protocol.packets().read(protocol.source()).found_in(protocol.vips());
            created.push(is_from_vip.clone().jump("created_from_vip"));
            leaving.push(is_from_vip.jump("from_vip"));
            from_vip.push(self.accept_if_leased(protocol, protocol.source()));
            from_vip.extend(TCP_HEADER_WORDS.map(|words| is_bare_fin(protocol, words).accept()));
        }
        from_vip.push(Rule::when(Field::Meta(MetaKey::Oif), &LOOPBACK.to_ne_bytes()).accept());
        // This is how a socket that is reset tells its client.
        from_vip.push(with_tcp_flags(Rule::default(), RST | ACK, RST | ACK).accept());
        // A machine without the address may be forwarding the owner's packets.
        from_vip.push(is_local(Field::SourceType).discard());
        changes.add_chain(&self.ip, "from_vip", None, from_vip);
        let own_packets = vec![Rule::default().jump("from_vip"), Rule::default().discard()];
        changes.add_chain(&self.ip, "created_from_vip", None, own_packets);
        changes.add_chain(&self.ip, "created", Some((libc::NF_INET_LOCAL_OUT, FIRST)), created);
        changes.add_chain(&self.ip, "leaving", Some((libc::NF_INET_POST_ROUTING, LAST)), leaving);
    }

    fn add_arp(&self, changes: &mut Transaction) {
        let arriving = self.renewal(|offset| Field::Network(ARP_BYTES + offset, 8));
        changes.add_chain(&self.arp, "arriving", Some((libc::NF_ARP_IN, FIRST)), arriving);
        let arp = Protocol::Arp;
        let leaving = vec![
            self.accept_if_leased(arp, arp.source()),
            arp.packets().read(arp.source()).found_in(arp.vips()).discard(),
        ];
        changes.add_chain(&self.arp, "leaving", Some((libc::NF_ARP_OUT, FIRST)), leaving);
    }

    /// The role is read twice, so that a stalled CPU cannot combine one that has ended with a later lease.
    fn accept_if_leased(&self, protocol: Protocol, vip: Field) -> Rule {
        let slice = !(slices::length(self.lease) - 1);
        let has_role = protocol.packets().read(vip).found_in(protocol.open());
        let has_lease = has_role.read(Field::Meta(MetaKey::TimeNs)).mask(&slice.to_ne_bytes()).found_in(LEASE);
        has_lease.read(vip).found_in(protocol.open()).accept()
    }

    /// Returns the rules that add the slices of a renewal to the lease, and then drop the packet.
    fn renewal(&self, slice_at: impl Fn(u32) -> Field) -> Vec<Rule> {
        let count = slices::COUNT as u32;
        let mut rules = Vec::new();
        for first in (0..count).step_by(SLICES_PER_RULE as usize) {
            let end = first + SLICES_PER_RULE;
            let mut rule = marked(self.marks.renewal);
            for position in first..end {
                rule = rule.read(slice_at(8 * position)).add_to(LEASE);
            }
            rules.push(if end == count { rule.discard() } else { rule });
        }
        rules
    }
}

fn marked(mark: u32) -> Rule {
    Rule::when(Field::Meta(MetaKey::Mark), &mark.to_ne_bytes())
}

fn is_local(route_type: Field) -> Rule {
    Rule::when(route_type, &u32::from(libc::RTN_LOCAL).to_ne_bytes())
}

fn with_tcp_flags(rule: Rule, mask: u8, flags: u8) -> Rule {
    let tcp = rule.read(Field::Meta(MetaKey::L4Proto)).equals(&[libc::IPPROTO_TCP as u8]);
    tcp.read(Field::Transport(13, 1)).mask(&[mask]).equals(&[flags])
}

/// Matches a FIN whose packet ends with its TCP header, and so carries no data.
fn is_bare_fin(protocol: Protocol, header_words: u8) -> Rule {
    let length = 4 * u32::from(header_words) + if protocol == Protocol::Ipv6 { 40 } else { 20 };
    let fin = with_tcp_flags(protocol.packets(), FIN | SYN, FIN);
    let has_header = fin.read(Field::Transport(12, 1)).mask(&[0xf0]).equals(&[header_words << 4]);
    has_header.read(Field::Meta(MetaKey::Length)).equals(&length.to_ne_bytes())
}
