//! Loads the embedded BPF object and looks up its programs and maps.

use std::{os::fd::AsFd, path::Path, time::Duration};

use aya::{
    Ebpf, EbpfLoader,
    maps::{Map, MapData, MapInfo},
    programs::{ProgramError, SchedClassifier, Xdp, loaded_programs},
};
use baton_ebpf::{
    last_flow,
    layout::{Control, PEERS, SLOTS, TENURES_PER_GROUP},
    vips::VIP_CELLS,
    wire::LINKS_MAX,
};
use baton_host::{realtime, transient};

use super::{bpffs, features::Features};
use crate::{
    error::{KernelError, map_error},
    tables::{
        Regions, Tables,
        region::{Region, Row},
    },
};

/// Compiled from agent-ebpf by `cargo xtask bpf`.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../../programs/baton-programs");
static OBJECT_WITHOUT_EXCHANGE: &[u8] = aya::include_bytes_aligned!("../../programs/baton-programs-no-exchange");

/// Runs at tc ingress of a backplane link that has no gate.
pub const HEARTBEAT_INGRESS: &str = "beat_ingress";
/// Runs at tc egress of a backplane link that is not client-facing.
pub const HEARTBEAT_EGRESS: &str = "beat_egress";
/// Runs at XDP of a backplane link.
pub const HEARTBEAT_XDP: &str = "beat_xdp";
/// Runs at tc ingress of a client-facing interface and of a node's link. It includes heartbeats and steering.
pub const GATE_INGRESS: &str = "gate_ingress";
/// Runs at tc egress of a client-facing interface. It includes heartbeats.
pub const GATE_EGRESS: &str = "gate_egress";
/// Runs at tc egress of every other interface, including backplane links.
pub const GATE_OTHER: &str = "gate_other";
/// Runs at tc ingress of the interfaces that are not client-facing, and marks packets that are only forwarded.
pub const ORIGIN_INGRESS: &str = "origin_ingress";

/// Runs at tc ingress of an interface without an Ethernet header.
pub const TUNNEL_INGRESS: &str = "tunnel_ingress";
/// Runs at tc egress of an interface without an Ethernet header.
pub const TUNNEL_EGRESS: &str = "tunnel_egress";
/// The heartbeat programs for such an interface.
pub const HEARTBEAT_IP_INGRESS: &str = "beat_ip_ingress";
pub const HEARTBEAT_IP_EGRESS: &str = "beat_ip_egress";
/// Runs at tc ingress of the tunnel, for packets that a peer steers here.
pub const STEER_INGRESS: &str = "steer_ingress";

/// Runs at tc egress of the loopback interface, for this machine's own connections to a VIP.
pub const STEER_LOCAL: &str = "steer_local";

/// Runs at tc ingress of a client-facing interface, for frames to a virtual MAC address.
pub const MAC_INGRESS: &str = "mac_ingress";
/// Runs at tc egress of a client-facing interface, for frames from a virtual MAC address.
pub const MAC_EGRESS: &str = "mac_egress";

/// Runs at the `sched_process_exit` tracepoint.
pub(crate) const PROCESS_EXIT: &str = "process_exit";

/// The tc programs that every machine uses.
pub(crate) const CLASSIFIERS: [&str; 12] = [
    HEARTBEAT_INGRESS,
    HEARTBEAT_EGRESS,
    GATE_INGRESS,
    GATE_EGRESS,
    GATE_OTHER,
    ORIGIN_INGRESS,
    STEER_INGRESS,
    STEER_LOCAL,
    TUNNEL_INGRESS,
    TUNNEL_EGRESS,
    HEARTBEAT_IP_INGRESS,
    HEARTBEAT_IP_EGRESS,
];
/// The tc programs that are loaded only if a group has a virtual MAC address.
pub(crate) const MAC_CLASSIFIERS: [&str; 2] = [MAC_INGRESS, MAC_EGRESS];

/// Returns whether a tc program name is one of Baton's.
pub(crate) fn is_ours(name: &str) -> bool {
    CLASSIFIERS.contains(&name) || MAC_CLASSIFIERS.contains(&name)
}

/// The names of the maps, in the object and on bpffs.
pub(crate) const CONTROL: &str = "CONTROL";
pub(crate) const PEER: &str = "PEER";
pub(crate) const COUNTERS: &str = "COUNTERS";
pub(crate) const GATE: &str = "GATE";
pub(crate) const VIPS: &str = "VIPS";
pub(crate) const MACS: &str = "MACS";
pub(crate) const CELLS: &str = "CELLS";
pub(crate) const TENURES: &str = "TENURES";
/// The agents of version 0.4 lack this map.
pub(crate) const LAST_FLOWS: &str = "LAST_FLOWS";
pub(crate) const STEER: &str = "STEER";
pub(crate) const FLOWS: &str = "FLOWS";
pub(crate) const FRAGMENTS: &str = "FRAGMENTS";
/// The maps that are not pinned.
pub(crate) const LATE_SYNS: &str = "LATE_SYNS";
pub(crate) const WATCHED: &str = "WATCHED";
pub(crate) const EXITS: &str = "EXITS";
const MAPS: [&str; 12] =
    [CONTROL, PEER, COUNTERS, GATE, VIPS, CELLS, MACS, TENURES, LAST_FLOWS, STEER, FLOWS, FRAGMENTS];

/// How long the verifier, which needs about a second of CPU time, shares its CPU with the node's
/// services. Nothing feeds the watchdog during a reload, and its timeout can be as short as 5 s.
const SHARED_CPU_LIMIT: Duration = Duration::from_secs(2);

/// Loads the object, including the virtual MAC programs if `macs` is set. If a directory is given,
/// maps that are pinned there are reused and the others are pinned there.
pub(crate) fn load(dir: Option<&Path>, macs: bool) -> Result<Ebpf, KernelError> {
    realtime::share_cpu_for(SHARED_CPU_LIMIT, || load_and_verify(dir, macs))
}

fn load_and_verify(dir: Option<&Path>, macs: bool) -> Result<Ebpf, KernelError> {
    let mut loader = EbpfLoader::new();
    for map in MAPS {
        if let Some(dir) = dir {
            loader.map_pin_path(map, dir.join(map));
        }
    }
    let object = if Features::detect().atomic_exchange { OBJECT } else { OBJECT_WITHOUT_EXCHANGE };
    let mut ebpf = transient::retry(|| loader.load(object)).map_err(|source| KernelError::Load(Box::new(source)))?;
    for name in classifiers(macs) {
        let program = classifier(&mut ebpf, name)?;
        transient::retry(|| program.load()).map_err(program_error(name))?;
    }
    if Features::detect().xdp {
        let program = xdp(&mut ebpf, HEARTBEAT_XDP)?;
        transient::retry(|| program.load()).map_err(program_error(HEARTBEAT_XDP))?;
    }
    Ok(ebpf)
}

/// Returns the tc programs to load.
fn classifiers(macs: bool) -> impl Iterator<Item = &'static str> {
    let exchange = Features::detect().atomic_exchange;
    let all = CLASSIFIERS.into_iter().chain(MAC_CLASSIFIERS.into_iter().filter(move |_| macs));
    all.filter(move |name| exchange || !name.starts_with("beat_"))
}

/// Returns the programs that [`load`] loads, which excludes [`PROCESS_EXIT`].
pub(crate) fn loaded(macs: bool) -> impl Iterator<Item = &'static str> {
    classifiers(macs).chain(Features::detect().xdp.then_some(HEARTBEAT_XDP))
}

/// Adds the program's name to an aya error.
pub(crate) fn program_error(program: &'static str) -> impl FnOnce(ProgramError) -> KernelError {
    move |source| KernelError::Program { program, source: Box::new(source) }
}

pub(crate) fn classifier<'a>(ebpf: &'a mut Ebpf, name: &'static str) -> Result<&'a mut SchedClassifier, KernelError> {
    let program = ebpf.program_mut(name).ok_or(KernelError::Missing(name))?;
    program.try_into().map_err(program_error(name))
}

pub(crate) fn xdp<'a>(ebpf: &'a mut Ebpf, name: &'static str) -> Result<&'a mut Xdp, KernelError> {
    let program = ebpf.program_mut(name).ok_or(KernelError::Missing(name))?;
    program.try_into().map_err(program_error(name))
}

/// Maps the tables of a loaded object into memory.
pub(crate) fn tables(ebpf: &Ebpf) -> Result<Tables, KernelError> {
    let array = |name| match ebpf.map(name) {
        Some(Map::Array(data)) => Ok(data),
        _ => Err(KernelError::Missing(name)),
    };
    let rows = Regions {
        control: region(array(CONTROL)?, CONTROL, 1, true)?,
        peers: region(array(PEER)?, PEER, PEERS, true)?,
        counters: region(array(COUNTERS)?, COUNTERS, LINKS_MAX, true)?,
        gate: region(array(GATE)?, GATE, SLOTS, true)?,
        steer: region(array(STEER)?, STEER, 1, true)?,
        cells: region(array(CELLS)?, CELLS, VIP_CELLS, true)?,
        tenures: region(array(TENURES)?, TENURES, SLOTS * TENURES_PER_GROUP, true)?,
        last_flows: Some(region(array(LAST_FLOWS)?, LAST_FLOWS, last_flow::ROWS, false)?),
    };
    Tables::new(rows, Features::detect().atomic_exchange)
}

/// Maps pinned tables into memory. They are read-only, except for what a caller needs that renews
/// the lease or acknowledges heartbeats.
pub(crate) fn pinned_tables(dir: &Path, renews_lease: bool) -> Result<Tables, KernelError> {
    let acknowledges = renews_lease && !Features::detect().atomic_exchange;
    let open = |name| MapData::from_pin(dir.join(name)).map_err(map_error(name));
    let rows = Regions {
        control: region(&open(CONTROL)?, CONTROL, 1, renews_lease)?,
        peers: region(&open(PEER)?, PEER, PEERS, acknowledges)?,
        counters: region(&open(COUNTERS)?, COUNTERS, LINKS_MAX, acknowledges)?,
        gate: region(&open(GATE)?, GATE, SLOTS, false)?,
        steer: region(&open(STEER)?, STEER, 1, false)?,
        cells: region(&open(CELLS)?, CELLS, VIP_CELLS, false)?,
        tenures: region(&open(TENURES)?, TENURES, SLOTS * TENURES_PER_GROUP, false)?,
        last_flows: open(LAST_FLOWS).ok().map(|map| region(&map, LAST_FLOWS, last_flow::ROWS, false)).transpose()?,
    };
    Tables::new(rows, Features::detect().atomic_exchange)
}

/// Maps the control table of a running program read-only. Returns `None` if the program has none,
/// or has another layout.
pub(crate) fn control_of(program: u32) -> Option<Region<Control>> {
    let program = loaded_programs().filter_map(Result::ok).find(|known| known.id() == program)?;
    let maps = program.map_ids().ok()??;
    let control =
        maps.into_iter().find(|id| MapInfo::from_id(*id).is_ok_and(|map| map.name_as_str() == Some(CONTROL)))?;
    region(&MapData::from_id(control).ok()?, CONTROL, 1, false).ok()
}

/// Checks the map's dimensions, which aya does not do for a pinned map, and maps its rows into
/// memory.
fn region<T: Row>(map: &MapData, name: &'static str, rows: usize, writable: bool) -> Result<Region<T>, KernelError> {
    let info = map.info().map_err(map_error(name))?;
    let expected = size_of::<T>();
    let found = info.value_size() as usize;
    if found != expected || info.max_entries() as usize != rows {
        return Err(KernelError::Shape { map: name, found, expected });
    }
    Region::map(map.fd().as_fd(), 0, rows, writable).map_err(|source| KernelError::Memory { table: name, source })
}

/// Pins a program under its name, replacing an earlier agent's pin. The pin is used for inspection
/// and BPF_PROG_TEST_RUN.
pub(crate) fn pin_program(ebpf: &mut Ebpf, name: &'static str, dir: &Path) -> Result<(), KernelError> {
    let path = dir.join(name);
    bpffs::remove(&path)?;
    let program = ebpf.program_mut(name).ok_or(KernelError::Missing(name))?;
    program.pin(&path).map_err(|source| KernelError::Pinning { path, source: Box::new(source) })
}
