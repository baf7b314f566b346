//! The maps in which the gate looks up the group of a VIP or MAC address.

pub(crate) mod flows;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
    sync::atomic::{Ordering, fence},
};

use aya::{
    Ebpf, Pod,
    maps::{HashMap, MapData, RingBuf},
};
use baton_ebpf::{
    layout::{VIP_FILTER_WORDS, VIPS_MAX},
    steering::{mac_number, vip_number, vip_value},
    vips::{VIP_CELLS, vip_bit, vip_cell},
};

use self::flows::{Flow, FlowReader, FlowTable};
use crate::{
    Tables,
    bpf::object::{FLOWS, LATE_SYNS, MACS, VIPS},
    error::{KernelError, map_error},
};

/// A VIP that the gate protects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VipRow {
    pub address: IpAddr,
    /// The group's slot.
    pub slot: u32,
    /// The client-facing interface that carries the VIP, or 0 on a machine that never does.
    pub ifindex: u32,
}

/// The virtual MAC address of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupMac {
    /// The group's slot.
    pub slot: u32,
    pub mac: [u8; 6],
}

/// The ring buffer of the [late SYNs](baton_ebpf::late_syn).
pub struct LateSyns(pub RingBuf<MapData>);

impl std::fmt::Debug for LateSyns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LateSyns")
    }
}

/// The maps that the agent writes through system calls.
#[derive(Debug)]
pub(crate) struct GateMaps {
    vips: HashMap<MapData, [u8; 16], u32>,
    /// A copy of the contents of `vips`.
    known: BTreeMap<[u8; 16], u32>,
    /// The most recently assigned VIP number.
    last_vip_number: u16,
    macs: HashMap<MapData, u64, u32>,
    flows: FlowTable,
    pub(crate) late_syns: Option<LateSyns>,
}

impl GateMaps {
    /// Takes the maps out of a loaded object.
    pub(crate) fn take(ebpf: &mut Ebpf) -> Result<Self, KernelError> {
        let mut map = |name| ebpf.take_map(name).ok_or(KernelError::Missing(name));
        let vips = HashMap::try_from(map(VIPS)?).map_err(map_error(VIPS))?;
        let macs = HashMap::try_from(map(MACS)?).map_err(map_error(MACS))?;
        let known = read_map(&vips, VIPS)?;
        let last = known.values().copied().map(vip_number).max().unwrap_or(0);
        let flows = FlowTable::take(map(FLOWS)?)?;
        let late_syns = LateSyns(RingBuf::try_from(map(LATE_SYNS)?).map_err(map_error(LATE_SYNS))?);
        Ok(Self { vips, known, last_vip_number: last, macs, flows, late_syns: Some(late_syns) })
    }

    /// Returns whether the map contains exactly these VIPs.
    pub(crate) fn contains_vips(&self, tables: &Tables, vips: &[VipRow]) -> bool {
        self.values(tables, vips).0 == self.known
    }

    /// Replaces the contents of the VIP map.
    pub(crate) fn set_vips(&mut self, tables: &Tables, vips: &[VipRow]) -> Result<(), KernelError> {
        // An earlier update may have failed halfway.
        self.known = read_map(&self.vips, VIPS)?;
        let (wanted, last) = self.values(tables, vips);
        if wanted.len() > VIPS_MAX {
            return Err(KernelError::Config(format!("too many VIPs ({}); the maximum is {VIPS_MAX}", wanted.len())));
        }
        // A filter bit is set before its VIP is added and cleared after the VIP is removed. The
        // cells are empty in between, so the programs consult the map.
        set_vip_cells(tables, &BTreeMap::new());
        set_vip_filter(tables, self.known.keys().chain(wanted.keys()));
        sync_map(&mut self.vips, VIPS, &self.known, &wanted)?;
        set_vip_filter(tables, wanted.keys());
        set_vip_cells(tables, &wanted);
        tables.gates().invalidate_flow_cache();
        (self.known, self.last_vip_number) = (wanted, last);
        Ok(())
    }

    /// Returns the map contents for `vips`, and the last assigned number. A known VIP keeps its
    /// number, because flow records refer to it. A new VIP gets the next free number in rotation.
    fn values(&self, tables: &Tables, vips: &[VipRow]) -> (BTreeMap<[u8; 16], u32>, u16) {
        // Number 0 is reserved for packets that do not belong to a VIP.
        let taken: BTreeSet<u16> = self.known.values().copied().map(vip_number).chain([0]).collect();
        let mut last = self.last_vip_number;
        let mut value = |vip: &VipRow| {
            let address = key(vip.address);
            let number = self.known.get(&address).copied().map(vip_number).unwrap_or_else(|| {
                last = last.wrapping_add(1);
                while taken.contains(&last) {
                    last = last.wrapping_add(1);
                }
                last
            });
            (address, vip_value(vip.slot, tables.steering().client_interface_number(vip.ifindex), number))
        };
        (vips.iter().map(&mut value).collect(), last)
    }

    /// Returns whether the map contains exactly these MAC addresses.
    pub(crate) fn contains_macs(&self, macs: &[GroupMac]) -> Result<bool, KernelError> {
        Ok(read_map(&self.macs, MACS)? == mac_entries(macs))
    }

    /// Replaces the groups' MAC addresses.
    pub(crate) fn set_macs(&mut self, tables: &Tables, macs: &[GroupMac]) -> Result<(), KernelError> {
        let known = read_map(&self.macs, MACS)?;
        sync_map(&mut self.macs, MACS, &known, &mac_entries(macs))?;
        tables.gates().set_macs(macs);
        Ok(())
    }

    /// Returns a reader for the flow table, and the address of each VIP number.
    pub(crate) fn flow_reader(&self) -> (FlowReader, BTreeMap<u16, [u32; 4]>) {
        let vips = self.known.iter().map(|(address, value)| (vip_number(*value), words(address))).collect();
        (self.flows.reader(), vips)
    }

    /// Records flows as the peer's. Flows with a newer local record and flows to unknown VIPs are
    /// skipped.
    pub(crate) fn learn_flows(&mut self, slot: u32, flows: &[Flow], tables: &Tables) -> Result<(), KernelError> {
        let result = self.flows.learn(slot, flows, |vip| self.known.get(&key(vip)).copied().map(vip_number));
        tables.gates().invalidate_flow_cache();
        result
    }
}

fn read_map<K: Pod + Ord, V: Pod>(
    map: &HashMap<MapData, K, V>,
    name: &'static str,
) -> Result<BTreeMap<K, V>, KernelError> {
    map.iter().collect::<Result<_, _>>().map_err(map_error(name))
}

/// Updates a map from `known` to `wanted`. Entries that are in both are never absent.
fn sync_map<K: Pod + Ord, V: Pod>(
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

/// Sets the bit filter in front of the VIP map to pass these addresses, and any that share
/// their bits.
fn set_vip_filter<'a>(tables: &Tables, addresses: impl Iterator<Item = &'a [u8; 16]>) {
    let mut filter = [0; VIP_FILTER_WORDS];
    for address in addresses {
        let (word, bit) = vip_bit(vip_cell(&words(address)));
        filter[word] |= bit;
    }
    for (word, value) in tables.control().vip_filter.iter().zip(filter) {
        word.store(value);
    }
    fence(Ordering::SeqCst);
}

/// Fills the lookup cells. A cell that several VIPs share stays empty.
fn set_vip_cells(tables: &Tables, vips: &BTreeMap<[u8; 16], u32>) {
    let mut cells = vec![Vec::new(); VIP_CELLS];
    for (address, value) in vips {
        let address = words(address);
        cells[vip_cell(&address)].push((address, *value));
    }
    for (row, sharing) in tables.cells().iter().zip(&cells) {
        row.store(if let [(address, value)] = &sharing[..] { Some((address, *value)) } else { None });
    }
    fence(Ordering::SeqCst);
}

/// Splits an address into words in memory order.
pub(crate) fn words(address: &[u8; 16]) -> [u32; 4] {
    let (chunks, _) = address.as_chunks::<4>();
    std::array::from_fn(|i| u32::from_ne_bytes(chunks[i]))
}

fn mac_entries(macs: &[GroupMac]) -> BTreeMap<u64, u32> {
    macs.iter().map(|row| (mac_number(row.mac), row.slot)).collect()
}

/// Returns the map key of an address. IPv4 addresses are mapped to `::ffff:a.b.c.d`.
pub(crate) fn key(address: IpAddr) -> [u8; 16] {
    let address: Ipv6Addr = match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    address.octets()
}
