//! User-space access to the flow table. During a switchover, the new owner needs the old owner's
//! connectionless flows.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv6Addr},
    os::fd::{AsFd, AsRawFd, OwnedFd},
    sync::Arc,
};

use aya::{
    Pod,
    maps::{HashMap, Map, MapData, MapError},
    sys::SyscallError,
};
use baton_ebpf::steering::{FLOW_AGE_NS, FLOW_LOCAL, FLOW_PEER, FLOWS_MAX, FlowKey, FlowState, MULTIPLE_PACKETS};
use serde::{Deserialize, Serialize};

use crate::{
    bpf::object::FLOWS,
    error::{KernelError, map_error},
};
use baton_host::clock;
use baton_types::ids::Nanos;

/// A flow of a connectionless protocol, in the direction toward the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The client's address.
    pub source: IpAddr,
    /// The VIP.
    pub destination: IpAddr,
    /// The client's port, or 0 if the protocol has no ports.
    pub source_port: u16,
    /// The VIP's port, or 0 if the protocol has no ports.
    pub destination_port: u16,
    /// The IP protocol number.
    pub protocol: u8,
    /// The time since the last packet. A timestamp would be meaningless on another machine.
    pub age_ns: Nanos,
}

/// A wrapper to implement aya's `Pod`.
#[derive(Clone, Copy, Debug, Default)]
#[repr(transparent)]
struct Key(FlowKey);
// SAFETY: The type consists of integers without padding.
unsafe impl Pod for Key {}

/// A wrapper to implement aya's `Pod`.
#[derive(Clone, Copy, Debug, Default)]
#[repr(transparent)]
struct State(FlowState);
// SAFETY: The type consists of integers without padding.
unsafe impl Pod for State {}

#[derive(Debug)]
pub(crate) struct FlowTable {
    map: HashMap<MapData, Key, State>,
    reader: FlowReader,
}

/// Reads the table without holding the lock on the maps, because a full read takes tens of
/// milliseconds.
#[derive(Clone, Debug)]
pub(crate) struct FlowReader(Arc<OwnedFd>);

const IPPROTO_TCP: u8 = 6;
/// How long a flow with a single packet stays active. By then, the client has its response and has
/// either continued or finished. If the response was lost, the client starts over.
const SINGLE_PACKET_AGE_NS: Nanos = 300_000_000;

impl FlowTable {
    pub(crate) fn take(map: Map) -> Result<Self, KernelError> {
        let Map::LruHashMap(data) = &map else {
            return Err(KernelError::Missing(FLOWS));
        };
        let reader = FlowReader(Arc::new(data.fd().as_fd().try_clone_to_owned().map_err(syscall_error("dup"))?));
        Ok(Self { map: HashMap::try_from(map).map_err(map_error(FLOWS))?, reader })
    }

    pub(crate) fn reader(&self) -> FlowReader {
        self.reader.clone()
    }

    /// Records flows as the peer's. `number` maps a VIP to the number that identifies it in flow
    /// keys.
    pub(crate) fn learn(
        &mut self,
        slot: u32,
        flows: &[Flow],
        number: impl Fn(IpAddr) -> Option<u16>,
    ) -> Result<(), KernelError> {
        let now = clock::now();
        let (mut keys, mut states) = (Vec::with_capacity(flows.len()), Vec::with_capacity(flows.len()));
        for (flow, vip) in flows.iter().filter_map(|flow| Some((flow, number(flow.destination)?))) {
            let key = flow_key(flow, vip);
            let state = FlowState { last_seen: now.saturating_sub(flow.age_ns), flow_owner: FLOW_PEER, slot };
            match self.map.get(&Key(key), 0) {
                // Keep a newer local record that the BPF program has written.
                Ok(State(known)) if known.flow_owner == FLOW_LOCAL && known.last_seen >= state.last_seen => continue,
                Ok(_) => {}
                Err(error) => ignore_not_found(error)?,
            }
            keys.push(key);
            states.push(state);
        }
        write_all(&self.reader.0, &keys, &states)
    }
}

impl FlowReader {
    /// Returns this node's active connectionless flows of a group. `vips` maps VIP numbers to
    /// addresses.
    ///
    /// The table evicts entries only when it is full, so this skips flows last seen before `since`,
    /// expired flows, and completed single-packet exchanges, of which a name server has tens of
    /// thousands.
    pub(crate) fn recent(
        &self,
        slot: u32,
        since: Nanos,
        vips: &BTreeMap<u16, [u32; 4]>,
    ) -> Result<Vec<Flow>, KernelError> {
        let now = clock::now();
        // Deduplicate by key, because concurrent writes can make an entry appear twice.
        let mut found = BTreeMap::new();
        read_all(&self.0, |key, state| {
            if state.slot & !MULTIPLE_PACKETS == slot
                && state.flow_owner == FLOW_LOCAL
                && state.last_seen >= since
                && is_active(state, now)
                && key.protocol != IPPROTO_TCP
                && let Some(vip) = vips.get(&key.vip)
            {
                let flow = flow(key, vip, now.saturating_sub(state.last_seen));
                found.insert((key.source, key.vip, key.source_port, key.destination_port, key.protocol), flow);
            }
        })?;
        Ok(found.into_values().collect())
    }

    /// Returns the time of the last packet of any local connectionless flow with more than one
    /// packet.
    pub(crate) fn last_multi_packet_flow(&self, slot: u32) -> Result<Option<Nanos>, KernelError> {
        let mut last = None;
        read_all(&self.0, |key, state| {
            if state.slot == slot | MULTIPLE_PACKETS && state.flow_owner == FLOW_LOCAL && key.protocol != IPPROTO_TCP {
                last = last.max(Some(state.last_seen));
            }
        })?;
        Ok(last)
    }
}

/// Returns whether the client may still send packets that must reach the flow's owner.
fn is_active(state: &FlowState, now: Nanos) -> bool {
    now.saturating_sub(state.last_seen)
        < if state.slot & MULTIPLE_PACKETS == 0 { SINGLE_PACKET_AGE_NS } else { FLOW_AGE_NS }
}

fn ignore_not_found(error: MapError) -> Result<(), KernelError> {
    match error {
        MapError::KeyNotFound => Ok(()),
        MapError::SyscallError(ref call) if call.io_error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        error => Err(map_error(FLOWS)(error)),
    }
}

fn syscall_error(call: &'static str) -> impl FnOnce(io::Error) -> KernelError {
    move |io_error| map_error(FLOWS)(MapError::SyscallError(SyscallError { call, io_error }))
}

fn flow(key: &FlowKey, vip: &[u32; 4], age_ns: Nanos) -> Flow {
    Flow {
        source: address(&key.source),
        destination: address(vip),
        source_port: u16::from_be(key.source_port),
        destination_port: u16::from_be(key.destination_port),
        protocol: key.protocol,
        age_ns,
    }
}

fn flow_key(flow: &Flow, vip: u16) -> FlowKey {
    FlowKey {
        source: super::words(&super::key(flow.source)),
        source_port: flow.source_port.to_be(),
        destination_port: flow.destination_port.to_be(),
        vip,
        protocol: flow.protocol,
        reserved: 0,
    }
}

fn address(words: &[u32; 4]) -> IpAddr {
    let mut bytes = [0; 16];
    for (bytes, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
        *bytes = word.to_ne_bytes();
    }
    IpAddr::V6(Ipv6Addr::from(bytes)).to_canonical()
}

/// The part of `union bpf_attr` that the batch commands use (linux/bpf.h).
#[derive(Default)]
#[repr(C)]
struct BatchAttr {
    in_batch: u64,
    out_batch: u64,
    keys: u64,
    values: u64,
    count: u32,
    map_fd: u32,
    elem_flags: u64,
    flags: u64,
}

/// Reads the whole table in batches. Reading entries one by one would take about 100 ms.
fn read_all(fd: &OwnedFd, mut each: impl FnMut(&FlowKey, &FlowState)) -> Result<(), KernelError> {
    const BPF_MAP_LOOKUP_BATCH: libc::c_long = 24;
    const BATCH_ENTRIES: usize = 4096;
    /// A call stops at the first bucket that does not fit, and a bucket holds only a few entries.
    const CALLS_MAX: usize = 4 * FLOWS_MAX / BATCH_ENTRIES;
    let mut keys = vec![FlowKey::default(); BATCH_ENTRIES];
    let mut values = vec![FlowState::default(); BATCH_ENTRIES];
    // The kernel's cursor, which is a bucket number for hash maps.
    let mut position = 0u64;
    for call in 0..CALLS_MAX {
        let position_ptr = (&raw mut position) as u64;
        let mut batch = BatchAttr {
            in_batch: if call == 0 { 0 } else { position_ptr },
            out_batch: position_ptr,
            keys: keys.as_mut_ptr() as u64,
            values: values.as_mut_ptr() as u64,
            count: BATCH_ENTRIES as u32,
            map_fd: fd.as_raw_fd() as u32,
            ..BatchAttr::default()
        };
        // SAFETY: The buffers hold `count` keys and values of the map's sizes and outlive the call.
        let result = unsafe {
            libc::syscall(libc::SYS_bpf, BPF_MAP_LOOKUP_BATCH, &raw mut batch, size_of::<BatchAttr>() as u32)
        };
        let error = io::Error::last_os_error();
        let finished = result != 0 && error.raw_os_error() == Some(libc::ENOENT);
        if result != 0 && !finished {
            return Err(syscall_error("bpf_map_lookup_batch")(error));
        }
        let count = (batch.count as usize).min(BATCH_ENTRIES);
        keys[..count].iter().zip(&values[..count]).for_each(|(key, state)| each(key, state));
        if finished {
            break;
        }
    }
    Ok(())
}

/// Writes all entries in one system call, because the core thread waits for it.
fn write_all(fd: &OwnedFd, keys: &[FlowKey], values: &[FlowState]) -> Result<(), KernelError> {
    const BPF_MAP_UPDATE_BATCH: libc::c_long = 26;
    if keys.is_empty() {
        return Ok(());
    }
    let mut batch = BatchAttr {
        keys: keys.as_ptr() as u64,
        values: values.as_ptr() as u64,
        count: keys.len().min(values.len()) as u32,
        map_fd: fd.as_raw_fd() as u32,
        ..BatchAttr::default()
    };
    // SAFETY: The buffers hold `count` keys and values of the map's sizes and outlive the call.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, BPF_MAP_UPDATE_BATCH, &raw mut batch, size_of::<BatchAttr>() as u32) };
    if result == 0 { Ok(()) } else { Err(syscall_error("bpf_map_update_batch")(io::Error::last_os_error())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_packet_flows_expire_early() {
        let now = 100 * SINGLE_PACKET_AGE_NS;
        let state = |age, slot| FlowState { last_seen: now - age, flow_owner: FLOW_LOCAL, slot };
        assert!(
            is_active(&state(SINGLE_PACKET_AGE_NS - 1, 3), now) && !is_active(&state(SINGLE_PACKET_AGE_NS, 3), now)
        );
        assert!(
            is_active(&state(FLOW_AGE_NS - 1, 3 | MULTIPLE_PACKETS), now)
                && !is_active(&state(FLOW_AGE_NS, 3 | MULTIPLE_PACKETS), now)
        );
    }

    #[test]
    fn flow_round_trips_through_its_key() {
        for (source, destination) in [("192.0.2.1", "192.0.2.2"), ("fd00::1", "fd00::2")] {
            let known = Flow {
                source: source.parse().expect("an address"),
                destination: destination.parse().expect("an address"),
                source_port: 1234,
                destination_port: 53,
                protocol: 17,
                age_ns: 5,
            };
            let key = flow_key(&known, 9);
            assert_eq!((key.source_port.to_ne_bytes(), key.vip), (1234u16.to_be_bytes(), 9));
            assert_eq!(flow(&key, &crate::maps::words(&crate::maps::key(known.destination)), 5), known);
        }
    }
}
