//! nftables through nfnetlink: atomic changes of a table, and reading it back.

mod rule;
mod transaction;

use std::collections::BTreeSet;

use libc::NETLINK_NETFILTER;
use netlink_packet_core_09::NetlinkSerializable as _;
pub use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage,
    nftables::{
        ChainMessage, DataAttribute, GenMessage, ListAttribute, NfTablesMessage, RuleAttribute, RuleMessage,
        SetElementAttribute, SetElementList, SetElementMessage, TableAttribute, TableMessage,
    },
};
use rustix::io::Errno;

pub use self::{
    rule::{Field, MetaKey, Payload, Rule, SetChange},
    transaction::{SetKind, Transaction},
};
use crate::{
    NetlinkError,
    batch::Core09,
    error::UNDECODABLE,
    transport::{NetlinkSocket, wire},
};

const OBJECT: &str = "the nftables ruleset";
/// The length of `struct nfgenmsg`.
const HEADER_LEN: usize = 4;
/// Attributes from linux/netfilter/nf_tables.h.
const GEN_ID: u16 = 1;
const TABLE_NAME: u16 = 1;
const CHAIN_TYPE: u16 = 7;
const SET_ELEM_LIST_ELEMENTS: u16 = 3;
const SET_ELEM_KEY: u16 = 1;
const DATA_VALUE: u16 = 1;

/// The key of a set's element.
pub type Key = Vec<u8>;

#[derive(Clone, Debug)]
pub struct Table {
    pub family: Family,
    pub name: String,
}

impl Table {
    fn message(&self, body: NfTablesMessage) -> NetfilterMessage {
        NetfilterMessage::new(NetfilterHeader::new(self.family, 0, 0), body)
    }

    fn itself(&self) -> TableMessage {
        TableMessage { attributes: vec![TableAttribute::Name(self.name.clone())] }
    }

    fn elements(&self, set: &str, keys: &[Key]) -> SetElementMessage {
        let element =
            |key: &Key| ListAttribute::Element(vec![SetElementAttribute::Key(DataAttribute::Value(key.clone()))]);
        let attributes = vec![
            SetElementList::Table(self.name.clone()),
            SetElementList::Set(set.to_owned()),
            SetElementList::Elements(keys.iter().map(element).collect()),
        ];
        SetElementMessage { attributes }
    }
}

/// A socket for the ruleset of the network namespace in which it was opened. A change waits while
/// another program commits one, and so may closing the socket. A read does not.
#[derive(Debug)]
pub struct Nftables(NetlinkSocket);

impl Nftables {
    pub fn open() -> Result<Self, NetlinkError> {
        NetlinkSocket::open(NETLINK_NETFILTER).map(Self)
    }

    /// Applies all changes, or none.
    pub fn commit(&mut self, transaction: Transaction) -> Result<(), NetlinkError> {
        self.0.send_transaction(&mut transaction.finish(), OBJECT)
    }

    /// Waits until no other program's transaction is in progress.
    pub fn await_turn(&mut self) -> Result<(), NetlinkError> {
        self.commit(Transaction::begin())
    }

    /// Lets the kernel prepare the changes, and then discard them.
    pub fn rehearse(&mut self, transaction: Transaction) -> Result<(), NetlinkError> {
        self.0.send_transaction(&mut transaction.unfinished(), OBJECT)
    }

    /// Returns a number that changes with every transaction of any program.
    pub fn generation(&mut self) -> Result<u32, NetlinkError> {
        let body = NfTablesMessage::GetGen(GenMessage { attributes: Vec::new() });
        let response = self.get(&NetfilterMessage::new(NetfilterHeader::new(Family::Unspec, 0, 0), body))?;
        let response = response.ok_or(UNDECODABLE)?;
        wire::attribute(&response, HEADER_LEN, GEN_ID).and_then(|id| wire::u32_at(id, 0)).ok_or(UNDECODABLE)
    }

    pub fn tables(&mut self, family: Family) -> Result<Vec<Table>, NetlinkError> {
        let body = NfTablesMessage::GetTable(TableMessage { attributes: Vec::new() });
        let request = NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), body);
        let mut tables = Vec::new();
        self.0.dump(request.message_type(), &Core09(&request), OBJECT, |_, payload| {
            let name = wire::attribute(payload, HEADER_LEN, TABLE_NAME).unwrap_or_default();
            tables.push(Table { family, name: String::from_utf8_lossy(name).trim_end_matches('\0').to_owned() });
        })?;
        Ok(tables)
    }

    /// Returns whether any table has a chain of the type `nat`.
    pub fn has_nat_chain(&mut self) -> Result<bool, NetlinkError> {
        let body = NfTablesMessage::GetChain(ChainMessage { attributes: Vec::new() });
        let request = NetfilterMessage::new(NetfilterHeader::new(Family::Unspec, 0, 0), body);
        let mut is_found = false;
        self.0.dump(request.message_type(), &Core09(&request), OBJECT, |_, chain| {
            is_found |= wire::attribute(chain, HEADER_LEN, CHAIN_TYPE) == Some(b"nat\0");
        })?;
        Ok(is_found)
    }

    /// Returns a table's attributes and rules as opaque bytes, which are empty if it does not exist.
    pub fn fingerprint(&mut self, table: &Table) -> Result<Vec<u8>, NetlinkError> {
        let Some(found) = self.get(&table.message(NfTablesMessage::GetTable(table.itself())))? else {
            return Ok(Vec::new());
        };
        // Each header contains the generation.
        let mut bytes = found.get(HEADER_LEN..).unwrap_or_default().to_vec();
        let attributes = vec![RuleAttribute::Table(table.name.clone())];
        let request = table.message(NfTablesMessage::GetRule(RuleMessage { attributes }));
        self.0.dump(request.message_type(), &Core09(&request), OBJECT, |_, rule| {
            bytes.extend(rule.iter().skip(HEADER_LEN))
        })?;
        Ok(bytes)
    }

    /// Returns the keys of a set, or none if it does not exist.
    pub fn keys(&mut self, table: &Table, set: &str) -> Result<BTreeSet<Key>, NetlinkError> {
        let request = table.message(NfTablesMessage::GetSetElement(table.elements(set, &[])));
        let mut keys = BTreeSet::new();
        let listed = self.0.dump(request.message_type(), &Core09(&request), OBJECT, |_, payload| {
            let list = wire::attribute(payload, HEADER_LEN, SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
            for (_, element) in wire::attributes(list, 0) {
                let key = wire::attribute(element, 0, SET_ELEM_KEY).unwrap_or_default();
                keys.extend(wire::attribute(key, 0, DATA_VALUE).map(<[u8]>::to_vec));
            }
        });
        match listed {
            Err(error) if error.errno() != Some(Errno::NOENT) => Err(error),
            _ => Ok(keys),
        }
    }

    pub fn contains(&mut self, table: &Table, set: &str, key: Key) -> Result<bool, NetlinkError> {
        Ok(self.get(&table.message(NfTablesMessage::GetSetElement(table.elements(set, &[key]))))?.is_some())
    }

    fn get(&mut self, request: &NetfilterMessage) -> Result<Option<Vec<u8>>, NetlinkError> {
        match self.0.get(request.message_type(), &Core09(request), OBJECT) {
            Err(error) if error.errno() == Some(Errno::NOENT) => Ok(None),
            result => result.map(Some),
        }
    }
}
