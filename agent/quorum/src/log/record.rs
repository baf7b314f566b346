//! The records of the log and their format on disk.
//!
//! ```text
//! magic u32 | crc32c u32 | length u32 | 0 u32 | segment u64 | durable u64 | JSON payload | padding
//! ```
//!
//! Integers are little-endian, frames are padded to 8 bytes, and the checksum covers the rest of
//! the header and the payload. `durable` is the offset up to which the segment was known to be on
//! disk when the record was written. It distinguishes a torn tail, which was never acknowledged,
//! from the corruption of acknowledged records.

use serde::{Deserialize, Serialize};

use crate::types::{LogEntry, LogId, Vote};

const MAGIC: u32 = u32::from_le_bytes(*b"BTNL");
pub(super) const HEADER_BYTES: usize = 32;
/// Records start at multiples of this many bytes.
pub(super) const ALIGNMENT: usize = 8;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Record {
    /// The first record of a segment. It summarizes the earlier segments, so that they can be
    /// removed.
    Head {
        vote: Option<Vote>,
        committed: Option<LogId>,
        purged: Option<LogId>,
        /// The offset at which the records of the previous segment end.
        previous_end: u64,
    },
    Vote(Vote),
    Committed(LogId),
    Entry(LogEntry),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to this one, which a snapshot covers.
    Purge(LogId),
}

/// Appends a record's frame to `out`.
pub(super) fn encode(record: &Record, segment: u64, durable: u64, out: &mut Vec<u8>) -> std::io::Result<()> {
    let at = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    serde_json::to_writer(&mut *out, record)?;
    let length = u32::try_from(out.len() - at - HEADER_BYTES)
        .map_err(|_| std::io::Error::other("Raft log record exceeds 4 GiB"))?;
    let header = &mut out[at..at + HEADER_BYTES];
    header[..4].copy_from_slice(&MAGIC.to_le_bytes());
    header[8..12].copy_from_slice(&length.to_le_bytes());
    header[16..24].copy_from_slice(&segment.to_le_bytes());
    header[24..32].copy_from_slice(&durable.to_le_bytes());
    let checksum = crc32c::crc32c(&out[at + 8..]);
    out[at + 4..at + 8].copy_from_slice(&checksum.to_le_bytes());
    out.resize(out.len().next_multiple_of(ALIGNMENT), 0);
    Ok(())
}

/// A decoded frame.
pub(super) struct Frame {
    pub record: Record,
    /// The durable length of the segment when the frame was written.
    pub durable: u64,
    /// The size of the frame in bytes, including padding.
    pub size: usize,
}

/// Decodes the frame at the start of `bytes`. Returns `None` unless it is complete, intact and
/// belongs to `segment`.
pub(super) fn decode(bytes: &[u8], segment: u64) -> Option<Frame> {
    let header = bytes.get(..HEADER_BYTES)?;
    let u32_at = |at: usize| Some(u32::from_le_bytes(header.get(at..at + 4)?.try_into().ok()?));
    let u64_at = |at: usize| Some(u64::from_le_bytes(header.get(at..at + 8)?.try_into().ok()?));
    if u32_at(0)? != MAGIC || u64_at(16)? != segment {
        return None;
    }
    let length = usize::try_from(u32_at(8)?).ok()?;
    let end = HEADER_BYTES.checked_add(length)?;
    let frame = bytes.get(..end)?;
    if crc32c::crc32c(&frame[8..]) != u32_at(4)? {
        return None;
    }
    let record = serde_json::from_slice(&frame[HEADER_BYTES..]).ok()?;
    Some(Frame { record, durable: u64_at(24)?, size: end.next_multiple_of(ALIGNMENT) })
}

/// Writes a valid header at every position where a frame could start, for the fuzzer.
#[cfg(any(test, fuzzing))]
pub(super) fn repair_headers(mut bytes: &mut [u8], segment: u64) {
    while bytes.len() > HEADER_BYTES {
        let length = u32::from_le_bytes([bytes[8], bytes[9], 0, 0]);
        let end = (HEADER_BYTES + length as usize).min(bytes.len());
        bytes[..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[8..12].copy_from_slice(&((end - HEADER_BYTES) as u32).to_le_bytes());
        bytes[16..24].copy_from_slice(&segment.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[8..end]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        bytes = bytes.get_mut(end.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn any_flipped_bit_is_detected() {
        let mut frame = Vec::new();
        encode(&Record::Vote(Vote::new(7, 2)), 3, 4096, &mut frame).expect("encodes");
        let decoded = decode(&frame, 3).expect("intact frame");
        assert_eq!((decoded.record, decoded.durable, decoded.size), (Record::Vote(Vote::new(7, 2)), 4096, frame.len()));
        assert!(decode(&frame, 4).is_none());
        let padding =
            frame.len() - (HEADER_BYTES + serde_json::to_vec(&Record::Vote(Vote::new(7, 2))).expect("json").len());
        for bit in 0..(frame.len() - padding) * 8 {
            frame[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&frame, 3).is_none(), "bit {bit}");
            frame[bit / 8] ^= 1 << (bit % 8);
        }
    }

    proptest! {
        #[test]
        fn random_bytes_are_rejected(bytes: Vec<u8>) {
            prop_assert!(decode(&bytes, 0).is_none());
        }
    }
}
