//! The receiving end of a stream.

use super::message::{Header, Kind};

/// An acknowledgment is sent after this many bytes, which is a quarter of the sender's window.
const ACK_BYTES: usize = 16 << 10;

#[derive(Debug, Default)]
pub struct Receiver {
    /// The current session, and the sequence number of its last update.
    position: Option<(u64, u64)>,
    unacknowledged_bytes: usize,
    has_copies: bool,
}

impl Receiver {
    /// Handles an update or a probe of `length` bytes. Returns whether the message is in sequence,
    /// and the reply to send.
    pub fn receive(&mut self, header: Header, length: usize) -> (bool, Option<Header>) {
        let is_probe = header.kind == Kind::Probe;
        let previous = if is_probe { Some(header.sequence) } else { header.sequence.checked_sub(1) };
        let follows = previous.is_some_and(|previous| self.position == Some((header.session, previous)));
        if !(follows || (is_probe && header.sequence == 0)) {
            return (false, Some(Header { kind: Kind::Restart, ..header }));
        }
        self.position = Some((header.session, header.sequence));
        self.unacknowledged_bytes += length;
        if !is_probe && self.unacknowledged_bytes < ACK_BYTES {
            return (true, None);
        }
        self.unacknowledged_bytes = 0;
        let kind = if std::mem::take(&mut self.has_copies) { Kind::AckWithCopies } else { Kind::Ack };
        (true, Some(Header { kind, ..header }))
    }

    /// Handles an early copy, which has the sequence number of the last update before it. Returns whether the stream
    /// has yet to bring its sections.
    pub fn receive_copy(&mut self, header: Header) -> bool {
        let Some((_, sequence)) = self.position.filter(|(session, _)| *session == header.session) else { return false };
        self.has_copies = true;
        header.sequence >= sequence
    }
}
