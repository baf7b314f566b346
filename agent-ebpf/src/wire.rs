//! The wire format of a heartbeat: one UDP datagram with 64 signed bytes and an 8-byte SipHash-2-4
//! tag, all little-endian.
//!
//! ```text
//! word 0  magic u32 (wire version in the low byte) · cluster u32
//! word 1  kind · node · to · link · flags · leader · unreachable · upper byte of the flags (u8 each)
//! word 2  sequence: incarnation << 40 | counter for this link and peer
//! word 3  stamp: send time on the sender's CLOCK_BOOTTIME, ns
//! word 4  gate index        word 5  progress u32 · digest u32
//! word 6  term              word 7  last log index
//! word 8  tag
//! ```

use crate::siphash::siphash24;

/// "BTN" and the version of this layout.
pub const MAGIC: u32 = 0x4e54_4200 | 1;
/// The first bytes of Baton's other datagrams on the heartbeat port, which user space handles.
pub const SIDE_MAGIC: [u8; 4] = *b"\xffBTN";
/// The size of a heartbeat in words, including the tag.
pub const WORDS: usize = 9;
/// The size of a heartbeat in bytes, including the tag.
pub const BYTES: usize = WORDS * 8;
/// The largest voter ID.
pub const VOTERS_MAX: usize = 8;
/// The maximum number of backplane links.
pub const LINKS_MAX: usize = 4;
/// The `SO_PRIORITY` of all traffic between voters. It is the highest value that needs no
/// `CAP_NET_ADMIN` (socket(7)), and selects band 0 of pfifo_fast.
pub const PRIORITY: u32 = 6;
/// The number of bits in [`Heartbeat::sequence`] that the counter occupies.
pub const SEQUENCE_BITS: u32 = 40;
/// The largest incarnation that [`Heartbeat::sequence`] can carry.
pub const INCARNATION_MAX: u64 = (1 << (64 - SEQUENCE_BITS)) - 1;

/// The kind of a heartbeat, which requests an acknowledgment.
pub const KIND_HEARTBEAT: u8 = 1;
/// The kind of an acknowledgment.
pub const KIND_ACK: u8 = 2;
/// Flag: the sender holds a lease.
pub const FLAG_LEASE: u16 = 1;
/// Flag: the sender is a node, not an arbiter.
pub const FLAG_NODE: u16 = 2;
/// Flag: in this acknowledgment, `progress` is the incarnation of the acknowledging voter. Earlier
/// versions echo the heartbeat, which never has this flag.
pub const FLAG_INCARNATION: u16 = 4;
/// Flag: the sender uses the network as the tie-breaker of its pair.
pub const FLAG_LIMITED: u16 = 8;
/// Flag: the sender does so, and is alone.
pub const FLAG_ALONE: u16 = 16;
/// The sender returns [path probes](crate::path_probe), and can forward through the tunnel.
pub const FLAG_PROBES: u16 = 32;
/// The flags from this bit on are the declaration of a node whose tie-breaker is the network.
pub const DECLARATION_SHIFT: u32 = 6;

/// An encoded heartbeat: eight signed words and the tag.
pub type Words = [u64; WORDS];

/// A decoded heartbeat or acknowledgment. In an acknowledgment, `node` is the acknowledging voter,
/// `to` is the heartbeat's sender, and `sequence` and `stamp` echo the heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The cluster ID.
    pub cluster: u32,
    /// [`KIND_HEARTBEAT`] or [`KIND_ACK`].
    pub kind: u8,
    /// The sender.
    pub node: u8,
    /// The receiver.
    pub to: u8,
    /// The backplane link, counted from 0.
    pub link: u8,
    /// [`FLAG_LEASE`], [`FLAG_NODE`].
    pub flags: u16,
    /// The Raft leader that the sender knows, or 0 for none.
    pub leader: u8,
    /// The voters that the sender cannot reach, each at the bit of its ID minus 1. Its own bit means that it may rest.
    pub unreachable: u8,
    /// The incarnation and a counter, combined by [`sequence_number`].
    pub sequence: u64,
    /// The send time on the sender's clock in nanoseconds, or 0 until the heartbeat is timestamped.
    pub stamp: u64,
    /// The newest log entry whose effect is in the sender's gate.
    pub gate_index: u64,
    /// A counter that increases while the sender's agent makes progress.
    pub progress: u32,
    /// The digest of the shared configuration.
    pub digest: u32,
    /// The Raft term that the sender knows.
    pub term: u64,
    /// The sender's last log index.
    pub log_index: u64,
}

/// Combines an incarnation and a counter into a number that keeps increasing across restarts.
#[inline(always)]
pub const fn sequence_number(incarnation: u64, counter: u64) -> u64 {
    incarnation << SEQUENCE_BITS | counter & ((1 << SEQUENCE_BITS) - 1)
}

/// Returns the incarnation in a sequence number.
#[inline(always)]
pub const fn incarnation(sequence_number: u64) -> u64 {
    sequence_number >> SEQUENCE_BITS
}

impl Heartbeat {
    /// Encodes the heartbeat with a tag of 0. [`seal`] or the egress program then timestamps and
    /// signs it.
    pub const fn words(&self) -> Words {
        [
            MAGIC as u64 | (self.cluster as u64) << 32,
            u64::from_le_bytes([
                self.kind,
                self.node,
                self.to,
                self.link,
                self.flags as u8,
                self.leader,
                self.unreachable,
                (self.flags >> 8) as u8,
            ]),
            self.sequence,
            self.stamp,
            self.gate_index,
            self.progress as u64 | (self.digest as u64) << 32,
            self.term,
            self.log_index,
            0,
        ]
    }

    /// Decodes a heartbeat without checking its magic number or tag.
    #[inline(always)]
    pub const fn read(words: &Words) -> Self {
        let [kind, node, to, link, flags, leader, unreachable, upper_flags] = words[1].to_le_bytes();
        Self {
            cluster: (words[0] >> 32) as u32,
            kind,
            node,
            to,
            link,
            flags: u16::from_le_bytes([flags, upper_flags]),
            leader,
            unreachable,
            sequence: words[2],
            stamp: words[3],
            gate_index: words[4],
            progress: words[5] as u32,
            digest: (words[5] >> 32) as u32,
            term: words[6],
            log_index: words[7],
        }
    }
}

/// Computes the tag of the eight signed words.
#[inline(always)]
pub fn tag(key: [u64; 2], words: &Words) -> u64 {
    let [w0, w1, w2, w3, w4, w5, w6, w7, _] = *words;
    siphash24(key, &[w0, w1, w2, w3, w4, w5, w6, w7])
}

/// Timestamps and signs a heartbeat in user space. `stamp` is the send
/// time in nanoseconds on the boot clock.
#[inline(always)]
pub fn seal(words: &mut Words, key: [u64; 2], stamp: u64) {
    words[3] = stamp;
    words[8] = tag(key, words);
}

/// Turns a heartbeat into a signed acknowledgment from `me` in the given incarnation. The other
/// fields echo the heartbeat.
#[inline(always)]
pub fn acknowledge(words: &mut Words, key: [u64; 2], me: u8, incarnation: u64) {
    let [_, node, _, link, flags, leader, unreachable, upper] = words[1].to_le_bytes();
    words[1] =
        u64::from_le_bytes([KIND_ACK, me, node, link, flags | FLAG_INCARNATION as u8, leader, unreachable, upper]);
    words[5] = words[5] & !0xffff_ffff | incarnation & INCARNATION_MAX;
    words[8] = tag(key, words);
}

pub fn to_bytes(words: &Words) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    for (chunk, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
        *chunk = word.to_le_bytes();
    }
    bytes
}

/// Returns the words of a datagram, or `None` if it has the wrong length.
pub fn from_bytes(bytes: &[u8]) -> Option<Words> {
    if bytes.len() != BYTES {
        return None;
    }
    let mut words = [0; WORDS];
    for (word, chunk) in words.iter_mut().zip(bytes.as_chunks().0) {
        *word = u64::from_le_bytes(*chunk);
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_encoding_round_trips() {
        let heartbeat = Heartbeat {
            cluster: 0xdead_beef,
            kind: KIND_HEARTBEAT,
            node: 1,
            to: 2,
            link: 3,
            flags: FLAG_LEASE | 0x2a5 << DECLARATION_SHIFT,
            leader: 4,
            unreachable: 0x81,
            sequence: sequence_number(7, 9),
            stamp: 10,
            gate_index: 11,
            progress: 12,
            digest: 13,
            term: 14,
            log_index: 15,
        };
        let words = heartbeat.words();
        assert_eq!(Heartbeat::read(&words), heartbeat);
        assert_eq!(from_bytes(&to_bytes(&words)), Some(words));
        assert_eq!(incarnation(heartbeat.sequence), 7);
        assert_eq!(from_bytes(&[0; 71]), None);
    }
}
