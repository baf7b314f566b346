//! Encodes and compares what heartbeats declare.

use baton_ebpf::wire;
use baton_kernel::PeerView;
use baton_protocol::pair::LeaseLimit;

pub(super) fn pair_flags(limit: LeaseLimit) -> u16 {
    let alone = if limit.is_alone { wire::FLAG_ALONE } else { 0 };
    wire::FLAG_LIMITED | alone | limit.declaration.encode() << wire::DECLARATION_SHIFT
}

/// Hashes the fields of a peer's heartbeat whose change must wake the core immediately.
pub(super) fn fingerprint(peer: &PeerView) -> u64 {
    let leader = peer.leader.map_or(0, |l| u64::from(l.0));
    let parts = [
        peer.incarnation,
        u64::from(peer.holds_lease),
        u64::from(peer.is_alone),
        u64::from(peer.declaration),
        leader,
        peer.term,
        peer.log_index,
        u64::from(peer.digest),
    ];
    parts
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |value, part| (value ^ part).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23))
}
