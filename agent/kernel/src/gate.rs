//! Which address belongs to which group, as the gate looks it up.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
    sync::atomic::{Ordering, fence},
};

use aya::{
    Ebpf, Pod,
    maps::{HashMap, MapData},
};
use baton_ebpf::{
    layout::{VIP_FILTER_WORDS, VIPS_MAX},
    steering::{mac_number, vip_number, vip_value},
    vips::{VIP_CELLS, vip_bit, vip_cell},
};

use super::{
    error::{KernelError, map_error},
    flows::{Flow, Flows, Reader},
    object::{FLOWS, MACS, VIPS},
    tables::Tables,
};

/// A VIP of the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VipRow {
    /// The address.
    pub address: IpAddr,
    /// Its group's slot.
    pub slot: u32,
    /// The interface number of the front that carries it; 0 on a machine that never does.
    pub front: u32,
}

/// A MAC address that goes with a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupMac {
    /// The group's slot.
    pub slot: u32,
    /// The address.
    pub mac: [u8; 6],
}

/// The maps that the agent writes by system calls.
#[derive(Debug)]
pub(super) struct GateMaps {
    vips: HashMap<MapData, [u8; 16], u32>,
    /// What that map holds.
    known: BTreeMap<[u8; 16], u32>,
    /// The number that a VIP was given last.
    last: u16,
    macs: HashMap<MapData, u64, u32>,
    flows: Flows,
}

impl GateMaps {
    /// Takes the maps out of a loaded object.
    pub(super) fn take(ebpf: &mut Ebpf) -> Result<Self, KernelError> {
        let mut map = |name| ebpf.take_map(name).ok_or(KernelError::Missing(name));
        let vips = HashMap::try_from(map(VIPS)?).map_err(map_error(VIPS))?;
        let macs = HashMap::try_from(map(MACS)?).map_err(map_error(MACS))?;
        let known = content(&vips, VIPS)?;
        let last = known.values().copied().map(vip_number).max().unwrap_or(0);
        Ok(Self { vips, known, last, macs, flows: Flows::take(map(FLOWS)?)? })
    }

    /// Whether the map holds exactly these.
    pub(super) fn holds(&self, tables: &Tables, vips: &[VipRow]) -> bool {
        self.values(tables, vips).0 == self.known
    }

    /// Makes the map hold exactly these.
    pub(super) fn set_vips(&mut self, tables: &Tables, vips: &[VipRow]) -> Result<(), KernelError> {
        // An earlier change may have failed half-way.
        self.known = content(&self.vips, VIPS)?;
        let (wanted, last) = self.values(tables, vips);
        if wanted.len() > VIPS_MAX {
            return Err(KernelError::Config(format!("too many VIPs ({}); the maximum is {VIPS_MAX}", wanted.len())));
        }
        // A bit is set before its VIP is there, and cleared after it has gone. Meanwhile the map alone tells.
        tables.near_vips(&BTreeMap::new());
        tables.filter_vips(self.known.keys().chain(wanted.keys()));
        fill(&mut self.vips, VIPS, &self.known, &wanted)?;
        tables.filter_vips(wanted.keys());
        tables.near_vips(&wanted);
        tables.flows_changed();
        (self.known, self.last) = (wanted, last);
        Ok(())
    }

    /// What the map shall say of VIPs, and the number given last. One that is known keeps its number, since flows are recorded by it;
    /// another one gets a number that none had for long.
    fn values(&self, tables: &Tables, vips: &[VipRow]) -> (BTreeMap<[u8; 16], u32>, u16) {
        // 0 is no number: it marks packets that are no VIP's.
        let taken: BTreeSet<u16> = self.known.values().copied().map(vip_number).chain([0]).collect();
        let mut last = self.last;
        let mut value = |vip: &VipRow| {
            let address = key(vip.address);
            let number = self.known.get(&address).copied().map(vip_number).unwrap_or_else(|| {
                last = last.wrapping_add(1);
                while taken.contains(&last) {
                    last = last.wrapping_add(1);
                }
                last
            });
            (address, vip_value(vip.slot, tables.front_number(vip.front), number))
        };
        (vips.iter().map(&mut value).collect(), last)
    }

    /// Whether the groups have exactly these MAC addresses.
    pub(super) fn holds_macs(&self, macs: &[GroupMac]) -> Result<bool, KernelError> {
        Ok(content(&self.macs, MACS)? == numbers(macs))
    }

    /// Gives the groups exactly these MAC addresses.
    pub(super) fn set_macs(&mut self, tables: &Tables, macs: &[GroupMac]) -> Result<(), KernelError> {
        let known = content(&self.macs, MACS)?;
        fill(&mut self.macs, MACS, &known, &numbers(macs))?;
        tables.set_macs(macs);
        Ok(())
    }

    /// What reads the table of flows, and the addresses by the numbers that it knows them by.
    pub(super) fn flow_reader(&self) -> (Reader, BTreeMap<u16, [u32; 4]>) {
        let vips = self.known.iter().map(|(address, value)| (vip_number(*value), words(address))).collect();
        (self.flows.reader(), vips)
    }

    /// Records flows as the peer's. One that was seen here since, as this node's own, stays, and one to no VIP here is left out.
    pub(super) fn learn_flows(&mut self, slot: u32, flows: &[Flow], tables: &Tables) -> Result<(), KernelError> {
        let learnt = self.flows.learn(slot, flows, |vip| self.known.get(&key(vip)).copied().map(vip_number));
        tables.flows_changed();
        learnt
    }
}

/// All that a map holds.
fn content<K: Pod + Ord, V: Pod>(
    map: &HashMap<MapData, K, V>,
    name: &'static str,
) -> Result<BTreeMap<K, V>, KernelError> {
    map.iter().collect::<Result<_, _>>().map_err(map_error(name))
}

/// Makes a map that holds what is `known` hold exactly what is wanted. What stays is there at every moment.
fn fill<K: Pod + Ord, V: Pod>(
    map: &mut HashMap<MapData, K, V>,
    name: &'static str,
    known: &BTreeMap<K, V>,
    wanted: &BTreeMap<K, V>,
) -> Result<(), KernelError> {
    for key in known.keys().filter(|key| !wanted.contains_key(*key)) {
        map.remove(key).map_err(map_error(name))?;
    }
    for (key, value) in wanted {
        map.insert(key, value, 0).map_err(map_error(name))?;
    }
    Ok(())
}

impl Tables {
    /// Makes the filter before the VIP map let exactly these addresses through (and what shares their bits).
    fn filter_vips<'a>(&self, addresses: impl Iterator<Item = &'a [u8; 16]>) {
        let mut filter = [0; VIP_FILTER_WORDS];
        for address in addresses {
            let (word, bit) = vip_bit(vip_cell(&words(address)));
            filter[word] |= bit;
        }
        for (word, value) in self.control().vip_filter.iter().zip(filter) {
            word.store(value);
        }
        fence(Ordering::SeqCst);
    }

    /// Makes the cells tell of those of the map's VIPs that share theirs with no other.
    fn near_vips(&self, vips: &BTreeMap<[u8; 16], u32>) {
        let mut cells = vec![Vec::new(); VIP_CELLS];
        for (address, value) in vips {
            let address = words(address);
            cells[vip_cell(&address)].push((address, *value));
        }
        for (row, sharing) in self.cells().iter().zip(&cells) {
            row.tell(if let [(address, value)] = &sharing[..] { Some((address, *value)) } else { None });
        }
        fence(Ordering::SeqCst);
    }
}

/// The words of an address as they stand in memory.
pub(super) fn words(address: &[u8; 16]) -> [u32; 4] {
    let (chunks, _) = address.as_chunks::<4>();
    std::array::from_fn(|i| u32::from_ne_bytes(chunks[i]))
}

/// What the map says of groups' MAC addresses.
fn numbers(macs: &[GroupMac]) -> BTreeMap<u64, u32> {
    macs.iter().map(|row| (mac_number(row.mac), row.slot)).collect()
}

/// An address as the gate looks it up: IPv4 as ::ffff:a.b.c.d.
pub(super) fn key(address: IpAddr) -> [u8; 16] {
    let address: Ipv6Addr = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    address.octets()
}
