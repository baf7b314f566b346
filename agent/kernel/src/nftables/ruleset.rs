//! The rules of the gate in nftables (docs/internals/safety.md, rule 16). ARP needs a table of its own.

use std::collections::BTreeSet;

use baton_ebpf::layout::Control;
use baton_host::clock;
use baton_netlink::{
    link::Mac,
    nftables::{Family, Field, Key, MetaKey, Rule, SetChange, SetKind, Table, Transaction},
};
use baton_types::ids::{MILLISECOND, Nanos};

use super::{
    loopback::{Marks, data},
    protocol::Protocol,
    slices,
};
use crate::interfaces::LOOPBACK;

pub(crate) const NAME_PREFIX: &str = "baton_";
pub(super) const LEASE: &str = "lease";
/// The set in which the rules record test packets, and how long it keeps them.
pub(super) const TESTED: &str = "tested";
const TESTED_TIMEOUT_MS: u64 = 2_000;
/// The priorities before defragmentation and DNAT, and after SNAT.
const FIRST: i32 = -450;
const LAST: i32 = 450;
/// A rule's size is limited.
const SLICES_PER_RULE: u32 = 6;
const PREFIX_BYTES: u32 = 4;
const TIME: Field = Field::Meta(MetaKey::TimeNs);
/// The usual lengths of a TCP header, without and with timestamps.
const TCP_HEADER_WORDS: [u8; 2] = [5, 8];
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// What a packet with the mark for commands does with the key that follows its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    Open,
    Close,
    /// Deletes a slice of the lease.
    Revoke,
}

impl Command {
    pub fn effect(self, protocol: Protocol) -> (SetChange, &'static str) {
        match self {
            Self::Open => (SetChange::Add, protocol.open()),
            Self::Close => (SetChange::Delete, protocol.open()),
            Self::Revoke => (SetChange::Delete, LEASE),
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
    /// Differs each time that the tables are written, so that they ignore a delayed command for earlier ones.
    pub token: u32,
    /// The addresses of the client-facing interfaces.
    pub macs: BTreeSet<Mac>,
}

impl Ruleset {
    pub fn of(control: &Control) -> Self {
        let name = format!("{NAME_PREFIX}{:08x}_{}", control.cluster.load(), control.me.load());
        Self {
            ip: Table { family: Family::Inet, name: name.clone() },
            arp: Table { family: Family::ARP, name },
            marks: Marks::of(control),
            lease: control.lease_ns.load(),
            token: 0,
            macs: BTreeSet::new(),
        }
    }

    pub fn table(&self, protocol: Protocol) -> &Table {
        if protocol == Protocol::Arp { &self.arp } else { &self.ip }
    }

    pub const fn prefix(&self, command: Command) -> [u8; PREFIX_BYTES as usize] {
        (self.token << 2 | command as u32).to_be_bytes()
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
            let kind =
                |is_changed_by_rules| SetKind::Addresses { is_ipv6: protocol == Protocol::Ipv6, is_changed_by_rules };
            changes.add_set(self.table(protocol), protocol.vips(), kind(false));
            changes.add_set(self.table(protocol), protocol.open(), kind(true));
        }
        self.add_incoming(&mut changes);
        self.add_outgoing(&mut changes);
        self.add_arp(&mut changes);
        changes
    }

    fn add_incoming(&self, changes: &mut Transaction) {
        let mut to_vip = Vec::new();
        let mut arriving = vec![self.record_test(0).discard()];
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
        let mut created = self.add_control(changes, &[Protocol::Ipv4, Protocol::Ipv6]);
        let mut leaving = vec![self.record_test(8)];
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
        let arriving = self.add_control(changes, &[Protocol::Arp]);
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
        let has_lease = has_role.read(TIME).mask(&slice.to_ne_bytes()).found_in(LEASE);
        has_lease.read(vip).found_in(protocol.open()).accept()
    }

    /// Adds the chains for the agent's packets to one table, and returns the rules that lead to them.
    fn add_control(&self, changes: &mut Transaction, protocols: &[Protocol]) -> Vec<Rule> {
        let first = protocols[0];
        let mut renewal = Vec::new();
        for start in (0..slices::COUNT as u32).step_by(SLICES_PER_RULE as usize) {
            let add = |rule: Rule, position| rule.change(SetChange::Add, LEASE, data(first, 8 * position, 8), TIME);
            renewal.push((start..start + SLICES_PER_RULE).fold(Rule::default(), add));
        }
        renewal.push(Rule::default().discard());
        changes.add_chain(self.table(first), "renewal", None, renewal);

        let mut commands = vec![self.obey(first, Command::Revoke, 8, TIME)];
        for &protocol in protocols {
            let obey = |command| self.obey(protocol, command, protocol.address_bytes(), protocol.source());
            commands.extend([Command::Open, Command::Close].map(obey));
        }
        changes.add_chain(self.table(first), "command", None, commands);
        vec![marked(self.marks.renewal).jump("renewal"), marked(self.marks.command).jump("command")]
    }

    fn obey(&self, protocol: Protocol, command: Command, key_bytes: u32, listed_as: Field) -> Rule {
        let (change, set) = command.effect(protocol);
        let is_command = protocol.packets().read(data(protocol, 0, PREFIX_BYTES).into()).equals(&self.prefix(command));
        is_command.change(change, set, data(protocol, PREFIX_BYTES, key_bytes), listed_as).discard()
    }

    fn record_test(&self, offset: u32) -> Rule {
        marked(self.marks.test).change(SetChange::Add, TESTED, data(Protocol::Ipv4, offset, 8), TIME)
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
