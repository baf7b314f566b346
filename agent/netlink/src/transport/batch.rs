//! Netlink requests that are encoded in advance, so that sending them on the failover path neither
//! allocates nor copies.
//!
//! This is the only way in which routing requests bypass `rtnetlink`. docs/internals/decisions.md
//! has the measurement.

use netlink_packet_core::{EmitWriter, Emitable, EncodeError, NLM_F_ACK, NLM_F_REQUEST, append_bytes};

use super::wire::{HEADER_LEN, align};
use crate::error::{NetlinkError, UNENCODABLE};

/// The offsets of `nlmsg_type`, `nlmsg_flags` and `nlmsg_seq` (linux/netlink.h).
const TYPE_OFFSET: usize = 4;
const FLAGS_OFFSET: usize = 6;
const SEQUENCE_OFFSET: usize = 8;

/// Makes a message of `netlink-packet-netfilter` or `netlink-packet-sock-diag` usable as a request. These crates
/// implement the traits of `netlink-packet-core` 0.9.
pub(crate) struct Core09<'a, T>(pub &'a T);

impl<T: netlink_packet_core_09::Emitable> Emitable for Core09<'_, T> {
    fn emit_value(&self, out: &mut EmitWriter<'_>) -> Result<(), EncodeError> {
        let mut bytes = vec![0; self.0.buffer_len()];
        self.0.emit(&mut bytes);
        append_bytes(out, &bytes);
        Ok(())
    }
}

/// The offset and tag of an encoded request.
#[derive(Clone, Copy, Debug)]
struct Request {
    start: usize,
    tag: usize,
}

/// A list of encoded requests. Several requests may share a tag, such as an address and its route.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    requests: Vec<Request>,
    has_unencodable_request: bool,
}

impl Batch {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Encodes a request with NLM_F_REQUEST and `flags`. If the kernel refuses it, the refusal is
    /// reported with `tag`. If it cannot be encoded, every attempt to send the batch fails.
    pub fn push(&mut self, kind: u16, flags: u16, body: &impl Emitable, tag: usize) {
        let start = self.bytes.len();
        self.bytes.resize(start + HEADER_LEN, 0);
        self.has_unencodable_request |= body.emit(&mut self.bytes).is_err();
        let length = self.bytes.len() - start;
        self.bytes.resize(start + align(length), 0);
        let header = &mut self.bytes[start..];
        header[..TYPE_OFFSET].copy_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_ne_bytes());
        header[TYPE_OFFSET..FLAGS_OFFSET].copy_from_slice(&kind.to_ne_bytes());
        header[FLAGS_OFFSET..SEQUENCE_OFFSET].copy_from_slice(&(flags | NLM_F_REQUEST).to_ne_bytes());
        self.requests.push(Request { start, tag });
    }

    pub(super) fn tag(&self, position: usize) -> Option<usize> {
        self.requests.get(position).map(|r| r.tag)
    }

    /// Numbers the requests `from..to` starting at `sequence`, and returns their bytes.
    ///
    /// Only the last request asks for an acknowledgment. The kernel always reports refusals, so a
    /// successful batch needs one read instead of one per request.
    pub(super) fn stamp(&mut self, from: usize, to: usize, sequence: u32) -> Result<&[u8], NetlinkError> {
        // The kernel would acknowledge the bare header as a success.
        if self.has_unencodable_request {
            return Err(UNENCODABLE);
        }
        let to = to.min(self.requests.len());
        let mut number = sequence;
        for (i, request) in self.requests.iter().enumerate().take(to).skip(from) {
            let Some(header) = self.bytes.get_mut(request.start..request.start + HEADER_LEN) else {
                continue;
            };
            header[SEQUENCE_OFFSET..SEQUENCE_OFFSET + 4].copy_from_slice(&number.to_ne_bytes());
            let mut flags = u16::from_ne_bytes([header[FLAGS_OFFSET], header[FLAGS_OFFSET + 1]]) & !NLM_F_ACK;
            if i + 1 == to {
                flags |= NLM_F_ACK;
            }
            header[FLAGS_OFFSET..FLAGS_OFFSET + 2].copy_from_slice(&flags.to_ne_bytes());
            number = number.wrapping_add(1);
        }
        let start = self.requests.get(from).map_or(self.bytes.len(), |r| r.start);
        let end = self.requests.get(to).map_or(self.bytes.len(), |r| r.start);
        Ok(self.bytes.get(start..end).unwrap_or(&[]))
    }
}

#[cfg(test)]
mod tests {
    use netlink_packet_route::address::{AddressAttribute, AddressMessage};

    use super::*;
    use crate::transport::wire;

    #[test]
    fn only_the_last_request_of_a_range_asks_for_an_acknowledgement() {
        let mut batch = Batch::new();
        for tag in 0..5 {
            batch.push(20, 0, &AddressMessage::default(), tag);
        }
        let stamped: Vec<_> = wire::messages(batch.stamp(1, 4, u32::MAX).unwrap())
            .map(|m| (m.sequence_number(), m.flags() & NLM_F_ACK))
            .collect();
        assert_eq!(stamped, [(u32::MAX, 0), (0, 0), (1, NLM_F_ACK)]);
        let again: Vec<_> = wire::messages(batch.stamp(0, 5, 9).unwrap()).map(|m| m.flags() & NLM_F_ACK).collect();
        assert_eq!(again, [0, 0, 0, 0, NLM_F_ACK]);
    }

    #[test]
    fn a_batch_with_an_unencodable_request_is_not_sent() {
        let (mut batch, mut message) = (Batch::new(), AddressMessage::default());
        message.attributes.push(AddressAttribute::Label("x".repeat(1 << 16)));
        batch.push(20, 0, &message, 0);
        batch.push(20, 0, &AddressMessage::default(), 1);
        assert_eq!(batch.stamp(0, 2, 1), Err(UNENCODABLE));
    }
}
