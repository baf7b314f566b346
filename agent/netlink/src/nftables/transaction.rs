//! Encodes the changes of an nftables transaction.

use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_core_09::NetlinkSerializable as _;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage,
    nftables::{
        ChainAttribute, ChainMessage, Hook, HookNumber, NfTablesMessage, RuleAttribute, RuleMessage, SetAttribute,
        SetDescription, SetFlags, SetMessage,
    },
    none::ControlMessage,
};

use super::{Family, Key, Rule, Table};
use crate::batch::{Batch, Core09};

/// The elements of one request must fit into an attribute of 64 KiB.
const ELEMENTS_MAX: usize = 1024;
/// The size of a set that rules can change. A deleted element counts until the kernel has collected it.
const SIZE: u32 = 65_535;
/// The data types of nft(8). The kernel only stores them.
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
const TYPE_DATE: u32 = 43;

/// What a set contains.
#[derive(Clone, Copy, Debug)]
pub enum SetKind {
    Addresses {
        is_ipv6: bool,
        is_changed_by_rules: bool,
    },
    /// Values of `meta time`, which rules can add, and which expire.
    Times {
        timeout_ms: u64,
    },
}

#[derive(Debug)]
pub struct Transaction(Batch);

impl Transaction {
    pub fn begin() -> Self {
        let mut transaction = Self(Batch::new());
        transaction.delimit(ControlMessage::BatchBegin);
        transaction
    }

    pub fn add_table(&mut self, table: &Table) {
        self.push(table, NLM_F_CREATE, NfTablesMessage::NewTable(table.itself()));
    }

    /// Deletes a table with its contents, if it exists.
    pub fn delete_table(&mut self, table: &Table) {
        self.add_table(table);
        self.push(table, 0, NfTablesMessage::DeleteTable(table.itself()));
    }

    pub fn add_set(&mut self, table: &Table, name: &str, kind: SetKind) {
        let mut attributes = vec![
            SetAttribute::Table(table.name.clone()),
            SetAttribute::Name(name.to_owned()),
            SetAttribute::Id(self.0.len() as u32),
        ];
        match kind {
            SetKind::Addresses { is_ipv6, is_changed_by_rules } => {
                let (kind, length) = if is_ipv6 { (TYPE_IPV6, 16) } else { (TYPE_IPV4, 4) };
                attributes.extend([SetAttribute::KeyType(kind), SetAttribute::KeyLen(length)]);
                if is_changed_by_rules {
                    // Older kernels collect deleted elements only in a set that permits timeouts.
                    attributes.push(SetAttribute::Flags(SetFlags::Timeout | SetFlags::Eval));
                    attributes.push(SetAttribute::Description(vec![SetDescription::Size(SIZE)]));
                }
            }
            SetKind::Times { timeout_ms } => attributes.extend([
                SetAttribute::KeyType(TYPE_DATE),
                SetAttribute::KeyLen(8),
                SetAttribute::Flags(SetFlags::Timeout | SetFlags::Eval),
                SetAttribute::Timeout(timeout_ms),
                SetAttribute::Description(vec![SetDescription::Size(SIZE)]),
                SetAttribute::UserData(typeof_meta_time()),
            ]),
        }
        self.push(table, NLM_F_CREATE, NfTablesMessage::NewSet(SetMessage { attributes }));
    }

    pub fn add_elements(&mut self, table: &Table, set: &str, keys: &[Key]) {
        for keys in keys.chunks(ELEMENTS_MAX) {
            self.push(table, NLM_F_CREATE, NfTablesMessage::NewSetElement(table.elements(set, keys)));
        }
    }

    /// Adds a chain with its rules. `hook` has the hook's number and the priority of a base chain.
    pub fn add_chain(&mut self, table: &Table, name: &str, hook: Option<(i32, i32)>, rules: Vec<Rule>) {
        let mut attributes = vec![ChainAttribute::Table(table.name.clone()), ChainAttribute::Name(name.to_owned())];
        if let Some((number, priority)) = hook {
            let number = Hook::Number(HookNumber::Other(number.cast_unsigned()));
            attributes.push(ChainAttribute::Hook(vec![number, Hook::Priority(priority.cast_unsigned())]));
        }
        self.push(table, NLM_F_CREATE, NfTablesMessage::NewChain(ChainMessage { attributes }));
        for rule in rules {
            let attributes =
                vec![RuleAttribute::Table(table.name.clone()), RuleAttribute::Chain(name.to_owned()), rule.encode()];
            self.push(table, NLM_F_CREATE | NLM_F_APPEND, NfTablesMessage::NewRule(RuleMessage { attributes }));
        }
    }

    pub(super) fn finish(mut self) -> Batch {
        self.delimit(ControlMessage::BatchEnd);
        self.0
    }

    pub(super) fn unfinished(self) -> Batch {
        self.0
    }

    fn delimit(&mut self, delimiter: ControlMessage) {
        let header = NetfilterHeader::new(Family::Unspec, 0, libc::NFNL_SUBSYS_NFTABLES as u16);
        let message = NetfilterMessage::new(header, delimiter);
        self.0.push(message.message_type(), 0, &Core09(&message), 0);
    }

    fn push(&mut self, table: &Table, flags: u16, body: NfTablesMessage) {
        let message = table.message(body);
        self.0.push(message.message_type(), flags, &Core09(&message), 0);
    }
}

/// Returns nft's annotation for `typeof meta time`. Without it, a ruleset that an operator has saved
/// with `nft list ruleset` would not load.
fn typeof_meta_time() -> Vec<u8> {
    let entry = |kind: u8, value: &[u8]| [&[kind, value.len() as u8], value].concat();
    let host_byte_order = entry(0, &1_u32.to_ne_bytes());
    let meta = entry(0, &9_u32.to_ne_bytes());
    let time = entry(1, &entry(0, &30_u32.to_ne_bytes()));
    [host_byte_order, entry(3, &[meta, time].concat())].concat()
}
