//! The SYNs that a gate drops just after it has closed, and that the agent passes to the next owner.

/// For how long after the end of a role or of the lease the gate copies them. Later, one retransmission matters
/// little.
pub const HOLD_NS: u64 = 5_000_000_000;
/// A power of two that exceeds the longest IP and TCP headers.
pub const PACKET_BYTES: usize = 128;
/// Enough for 3,600 SYNs.
pub const RING_BYTES: u32 = 512 << 10;
/// The mark of an outgoing frame that must arrive on the same interface instead.
pub const MARK_TURN_AROUND: u32 = 0xba70_0002;

/// A record in the ring buffer.
#[repr(C)]
pub struct Record {
    pub length: u8,
    /// The IP packet. Only its first `length` bytes are valid.
    pub packet: [u8; PACKET_BYTES],
}

impl Record {
    /// Returns the packet in the bytes of a record.
    pub fn packet_in(bytes: &[u8]) -> Option<&[u8]> {
        let (length, packet) = bytes.split_first()?;
        packet.get(..usize::from(*length))
    }
}
