//! The embedded BPF object: loading it, and finding its programs and maps.

use std::{os::fd::AsFd, path::Path};

use aya::{
    Ebpf, EbpfLoader,
    maps::{Map, MapData, MapInfo},
    programs::{ProgramError, SchedClassifier, Xdp, loaded_programs},
};
use baton_ebpf::{
    layout::{Control, PEERS, SLOTS, TENURES_EACH},
    vips::VIP_CELLS,
    wire::LINKS_MAX,
};

use super::{
    bpffs,
    error::{KernelError, map_error},
    features::Features,
    region::{Region, Row},
    tables::{Regions, Tables},
};

/// Compiled from agent-ebpf by `cargo xtask bpf`.
static OBJECT: &[u8] = aya::include_bytes_aligned!("../programs/baton-programs");

/// tc ingress of a backplane link.
pub const BEAT_INGRESS: &str = "beat_ingress";
/// tc egress of a backplane link.
pub const BEAT_EGRESS: &str = "beat_egress";
/// XDP on a backplane link.
pub const BEAT_XDP: &str = "beat_xdp";
/// tc ingress of a front link.
pub const GATE_INGRESS: &str = "gate_ingress";
/// tc egress of a front link.
pub const GATE_EGRESS: &str = "gate_egress";
/// tc egress of any other device, the backplane's included.
pub const GATE_OTHER: &str = "gate_other";
/// tc ingress of every gated device, for whose packets are only forwarded.
pub const ORIGIN_INGRESS: &str = "origin_ingress";

/// tc ingress of an interface without an Ethernet header.
pub const TUNNEL_INGRESS: &str = "tunnel_ingress";
/// tc egress of an interface without an Ethernet header.
pub const TUNNEL_EGRESS: &str = "tunnel_egress";
/// tc ingress of a backplane link, for what a peer steers here.
pub const STEER_INGRESS: &str = "steer_ingress";

/// tc egress of the loopback interface, for this machine's own connections to a VIP.
pub const STEER_LOCAL: &str = "steer_local";

/// tc ingress of a front link, for frames to the MAC address of a group.
pub const MAC_INGRESS: &str = "mac_ingress";
/// tc egress of a front link, for what leaves by that address.
pub const MAC_EGRESS: &str = "mac_egress";

/// sched_process_exit, for the ends of processes.
pub(super) const PROCESS_EXIT: &str = "process_exit";

/// The tc programs that every machine has.
pub(super) const CLASSIFIERS: [&str; 10] = [
    BEAT_INGRESS,
    BEAT_EGRESS,
    GATE_INGRESS,
    GATE_EGRESS,
    GATE_OTHER,
    ORIGIN_INGRESS,
    STEER_INGRESS,
    STEER_LOCAL,
    TUNNEL_INGRESS,
    TUNNEL_EGRESS,
];
/// Those of groups with a MAC address of their own: loaded only where there is one.
pub(super) const OF_MACS: [&str; 2] = [MAC_INGRESS, MAC_EGRESS];

/// Whether a tc program is one of ours, by its name.
pub(super) fn is_ours(name: &str) -> bool {
    CLASSIFIERS.contains(&name) || OF_MACS.contains(&name)
}

/// Names of the maps in the object and in the node's folder on bpffs.
pub(super) const CONTROL: &str = "CONTROL";
pub(super) const PEER: &str = "PEER";
pub(super) const COUNTERS: &str = "COUNTERS";
pub(super) const GATE: &str = "GATE";
pub(super) const VIPS: &str = "VIPS";
pub(super) const MACS: &str = "MACS";
pub(super) const CELLS: &str = "CELLS";
pub(super) const TENURES: &str = "TENURES";
pub(super) const STEER: &str = "STEER";
pub(super) const FLOWS: &str = "FLOWS";
pub(super) const FRAGMENTS: &str = "FRAGMENTS";
/// Not pinned: they live with the program that reads them.
pub(super) const WATCHED: &str = "WATCHED";
pub(super) const EXITS: &str = "EXITS";
const MAPS: [&str; 11] = [CONTROL, PEER, COUNTERS, GATE, VIPS, CELLS, MACS, TENURES, STEER, FLOWS, FRAGMENTS];

/// Loads the object, with the programs of groups' MAC addresses where there are any. With a folder its maps are taken from there where
/// they are pinned, and pinned there where not.
pub(super) fn load(folder: Option<&Path>, macs: bool) -> Result<Ebpf, KernelError> {
    let mut loader = EbpfLoader::new();
    // No kernel type is relocated against, and parsing the kernel's BTF is most of the loading time.
    loader.btf(None);
    for map in MAPS {
        if let Some(folder) = folder {
            loader.map_pin_path(map, folder.join(map));
        }
    }
    let mut ebpf = loader.load(OBJECT).map_err(|source| KernelError::Load(Box::new(source)))?;
    for name in classifiers(macs) {
        classifier(&mut ebpf, name)?.load().map_err(program_error(name))?;
    }
    if Features::of_kernel().xdp {
        xdp(&mut ebpf, BEAT_XDP)?.load().map_err(program_error(BEAT_XDP))?;
    }
    Ok(ebpf)
}

/// The tc programs that are loaded.
fn classifiers(macs: bool) -> impl Iterator<Item = &'static str> {
    let exchange = Features::of_kernel().exchange;
    let all = CLASSIFIERS.into_iter().chain(OF_MACS.into_iter().filter(move |_| macs));
    all.filter(move |name| exchange || ![BEAT_INGRESS, BEAT_EGRESS].contains(name))
}

/// The programs that are loaded, but for that of processes' ends.
pub(super) fn loaded(macs: bool) -> impl Iterator<Item = &'static str> {
    classifiers(macs).chain(Features::of_kernel().xdp.then_some(BEAT_XDP))
}

/// Names the program in an error.
pub(super) fn program_error(program: &'static str) -> impl FnOnce(ProgramError) -> KernelError {
    move |source| KernelError::Program { program, source: Box::new(source) }
}

/// A tc program of the object.
pub(super) fn classifier<'a>(ebpf: &'a mut Ebpf, name: &'static str) -> Result<&'a mut SchedClassifier, KernelError> {
    let program = ebpf.program_mut(name).ok_or(KernelError::Missing(name))?;
    program.try_into().map_err(program_error(name))
}

/// An XDP program of the object.
pub(super) fn xdp<'a>(ebpf: &'a mut Ebpf, name: &'static str) -> Result<&'a mut Xdp, KernelError> {
    let program = ebpf.program_mut(name).ok_or(KernelError::Missing(name))?;
    program.try_into().map_err(program_error(name))
}

/// Maps the tables of a loaded object into memory.
pub(super) fn tables(ebpf: &Ebpf) -> Result<Tables, KernelError> {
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
        tenures: region(array(TENURES)?, TENURES, SLOTS * TENURES_EACH, true)?,
    };
    Tables::new(rows, Features::of_kernel().exchange)
}

/// Maps the tables pinned in a folder into memory, to be read alone, but for the lease where whoever asks renews it.
pub(super) fn pinned_tables(folder: &Path, renews: bool) -> Result<Tables, KernelError> {
    let open = |name| MapData::from_pin(folder.join(name)).map_err(map_error(name));
    let rows = Regions {
        control: region(&open(CONTROL)?, CONTROL, 1, renews)?,
        peers: region(&open(PEER)?, PEER, PEERS, false)?,
        counters: region(&open(COUNTERS)?, COUNTERS, LINKS_MAX, false)?,
        gate: region(&open(GATE)?, GATE, SLOTS, false)?,
        steer: region(&open(STEER)?, STEER, 1, false)?,
        cells: region(&open(CELLS)?, CELLS, VIP_CELLS, false)?,
        tenures: region(&open(TENURES)?, TENURES, SLOTS * TENURES_EACH, false)?,
    };
    Tables::new(rows, Features::of_kernel().exchange)
}

/// The control row of a program that runs, to be read alone; `None` for one without, or of another layout.
pub(super) fn control_of(program: u32) -> Option<Region<Control>> {
    let program = loaded_programs().filter_map(Result::ok).find(|known| known.id() == program)?;
    let maps = program.map_ids().ok()??;
    let control =
        maps.into_iter().find(|id| MapInfo::from_id(*id).is_ok_and(|map| map.name_as_str() == Some(CONTROL)))?;
    region(&MapData::from_id(control).ok()?, CONTROL, 1, false).ok()
}

/// Checks the shape as the kernel has it (aya takes a pinned map unseen), then maps the rows.
fn region<T: Row>(map: &MapData, name: &'static str, rows: usize, writable: bool) -> Result<Region<T>, KernelError> {
    let info = map.info().map_err(map_error(name))?;
    let expected = size_of::<T>();
    let found = info.value_size() as usize;
    if found != expected || info.max_entries() as usize != rows {
        return Err(KernelError::Shape { map: name, found, expected });
    }
    Region::of_map(map.fd().as_fd(), rows, writable).map_err(|source| KernelError::Memory { table: name, source })
}

/// Pins a program by its name, over the one of an earlier agent: for inspection and for BPF_PROG_TEST_RUN.
pub(super) fn pin_program(ebpf: &mut Ebpf, name: &'static str, folder: &Path) -> Result<(), KernelError> {
    let path = folder.join(name);
    bpffs::remove(&path)?;
    let program = ebpf.program_mut(name).ok_or(KernelError::Missing(name))?;
    program.pin(&path).map_err(|source| KernelError::Pinning { path, source: Box::new(source) })
}
