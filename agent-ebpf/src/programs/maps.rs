//! The BPF maps. The agent maps the arrays into its memory. The loader pins the maps in the node's
//! directory, except for `RECENT`, `LATE_SYNS` and those of `exit`.

use aya_ebpf::{
    macros::map,
    maps::{Array, HashMap, LruHashMap, RingBuf},
};
use baton_ebpf::{
    last_flow::{self, LastFlow},
    late_syn::RING_BYTES,
    layout::{Control, Counters, GateGroup, PEERS, Peer, SLOTS, TENURES_PER_GROUP, TenureRow, VIPS_MAX, WATCHED_MAX},
    recent::{FlowCacheRow, RECENT_MAX},
    steering::{FLOWS_MAX, FRAGMENTS_MAX, FlowKey, FlowState, FragmentKey, Steer},
    vips::{VIP_CELLS, VipCell},
    wire::LINKS_MAX,
};

/// `BPF_F_MMAPABLE` in linux/bpf.h, which lets user space access the rows without a system call.
const MMAPABLE: u32 = 1 << 10;

/// The configuration and the lease.
#[map]
pub static CONTROL: Array<Control> = Array::with_max_entries(1, MMAPABLE);

/// The peers, by voter ID.
#[map]
pub static PEER: Array<Peer> = Array::with_max_entries(PEERS as u32, MMAPABLE);

/// The packet counters, by backplane link.
#[map]
pub static COUNTERS: Array<Counters> = Array::with_max_entries(LINKS_MAX as u32, MMAPABLE);

/// The gate state of the groups, by slot.
#[map]
pub static GATE: Array<GateGroup> = Array::with_max_entries(SLOTS as u32, MMAPABLE);

/// Maps a VIP to its `vip_value`. The key is in network byte order, with IPv4 as IPv4-mapped IPv6.
#[map]
pub static VIPS: HashMap<[u32; 4], u32> = HashMap::with_max_entries(VIPS_MAX as u32, 0);

/// Maps a virtual MAC address, encoded by `mac_number`, to the slot of its group.
#[map]
pub static MACS: HashMap<u64, u32> = HashMap::with_max_entries(SLOTS as u32, 0);

/// The VIPs that need no lookup in [`VIPS`], by `vip_cell`.
#[map]
pub static CELLS: Array<VipCell> = Array::with_max_entries(VIP_CELLS as u32, MMAPABLE);

/// The tenures, by `tenure_row`.
#[map]
pub static TENURES: Array<TenureRow> = Array::with_max_entries((SLOTS * TENURES_PER_GROUP) as u32, MMAPABLE);

/// The ends of the tenures, by `last_flow::row`.
#[map]
pub static LAST_FLOWS: Array<LastFlow> = Array::with_max_entries(last_flow::ROWS as u32, MMAPABLE);

/// The client-facing interfaces.
#[map]
pub static STEER: Array<Steer> = Array::with_max_entries(1, MMAPABLE);

/// The owner of each flow.
#[map]
pub static FLOWS: LruHashMap<FlowKey, FlowState> = LruHashMap::with_max_entries(FLOWS_MAX as u32, 0);

/// A cache of the owners of recently active flows. It is not pinned, and is mappable only so that
/// its rows are aligned to cache lines.
#[map]
pub static RECENT: Array<FlowCacheRow> = Array::with_max_entries(RECENT_MAX as u32, MMAPABLE);

/// The owner of each fragmented packet.
#[map]
pub static FRAGMENTS: LruHashMap<FragmentKey, FlowState> = LruHashMap::with_max_entries(FRAGMENTS_MAX as u32, 0);

/// The SYNs that the gate has dropped just after it has closed.
#[map]
pub static LATE_SYNS: RingBuf = RingBuf::with_byte_size(RING_BYTES, 0);

/// The IDs of the processes whose exit is reported.
#[map]
pub static WATCHED: HashMap<u32, u8> = HashMap::with_max_entries(WATCHED_MAX as u32, 0);

/// The IDs of exiting processes. The loader rounds the size up to at least one page.
#[map]
pub static EXITS: RingBuf = RingBuf::with_byte_size(4096, 0);
