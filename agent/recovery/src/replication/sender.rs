//! The sending end of a stream.

use std::collections::VecDeque;

use baton_types::ids::{MILLISECOND, Nanos};
use bytes::Bytes;

use super::message::{Header, Kind};

/// No further update is sent while this many bytes are unacknowledged. Updates share a connection
/// with Raft, whose messages wait behind them for about 0.5 ms at 1 Gbit/s.
const WINDOW_BYTES: usize = 64 << 10;
/// No further section is added to an update of this size.
const UPDATE_BYTES: usize = 8 << 10;
/// The amount of changes that may be queued. A peer that falls further behind gets a new session.
const BACKLOG_BYTES: usize = 4 << 20;
/// How long a message may stay unacknowledged before a probe is sent. This reveals a lost update
/// even if no other follows it.
const PROBE_INTERVAL: Nanos = 200 * MILLISECOND;
/// How long the stream holds back changes that have gone ahead as early copies.
const HOLD_TIME: Nanos = 500 * MILLISECOND;
/// A larger batch has no early copy. With its headers, a copy fits the smallest MTU of IPv6.
const COPY_BYTES_MAX: usize = 1_100;

#[derive(Debug)]
pub struct Sender {
    session: u64,
    /// Whether the receiver has acknowledged the session.
    is_open: bool,
    sequence: u64,
    /// The sections to send, each with the number of bytes that it counts toward [`BACKLOG_BYTES`].
    queue: VecDeque<(Bytes, usize)>,
    backlog_bytes: usize,
    /// The sequence number and size of each unacknowledged update.
    in_flight: VecDeque<(u64, usize)>,
    probe_at: Option<Nanos>,
    do_copies_arrive: bool,
    /// When the queue must be sent, if all of it has gone ahead as early copies.
    held_until: Option<Nanos>,
}

impl Sender {
    /// Creates a sender, which numbers its sessions upward from `session`.
    pub fn new(session: u64) -> Self {
        Self {
            session,
            is_open: false,
            sequence: 0,
            queue: VecDeque::new(),
            backlog_bytes: 0,
            in_flight: VecDeque::new(),
            probe_at: Some(0),
            do_copies_arrive: false,
            held_until: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    /// Handles a reply. Returns true if it opened a session, which must begin with the listings.
    pub fn receive(&mut self, now: Nanos, reply: Header) -> bool {
        if reply.session != self.session {
            return false;
        }
        if reply.kind == Kind::Restart {
            self.restart();
            return false;
        }
        self.do_copies_arrive = reply.kind == Kind::AckWithCopies;
        self.in_flight.retain(|(sequence, _)| *sequence > reply.sequence);
        self.probe_at = (!self.in_flight.is_empty()).then_some(now + PROBE_INTERVAL);
        !std::mem::replace(&mut self.is_open, true)
    }

    /// Queues the listing with which a session begins. The limit of the table bounds its size.
    pub fn push_listing(&mut self, sections: Vec<Bytes>) {
        self.queue.extend(sections.into_iter().map(|section| (section, 0)));
        self.held_until = None;
    }

    /// Returns the early copy of a batch that is about to be pushed, if it can have one.
    pub fn early_copy(&self, sections: &[Bytes]) -> Option<Vec<u8>> {
        let fits = sections.iter().map(Bytes::len).sum::<usize>() <= COPY_BYTES_MAX;
        let is_next = self.queue.is_empty() || self.held_until.is_some();
        (self.is_open && fits && is_next).then(|| [self.header(Kind::Update), sections.concat()].concat())
    }

    /// Queues changes. Without an open session they are dropped, because the listing will have them. `copied_at` is
    /// when their early copy was sent.
    pub fn push_changes(&mut self, sections: &[Bytes], copied_at: Option<Nanos>) {
        if !self.is_open {
            return;
        }
        let may_wait = self.do_copies_arrive && self.backlog_bytes < UPDATE_BYTES - COPY_BYTES_MAX;
        self.held_until = copied_at.filter(|_| may_wait).map(|now| self.held_until.unwrap_or(now + HOLD_TIME));
        self.backlog_bytes += sections.iter().map(Bytes::len).sum::<usize>();
        self.queue.extend(sections.iter().map(|section| (section.clone(), section.len())));
        if self.backlog_bytes > BACKLOG_BYTES {
            self.restart();
        }
    }

    /// Returns the next message to send.
    pub fn next_message(&mut self, now: Nanos) -> Option<Vec<u8>> {
        if self.probe_at.is_some_and(|at| at <= now) {
            self.probe_at = Some(now + PROBE_INTERVAL);
            return Some(self.header(Kind::Probe));
        }
        self.held_until.take_if(|until| now >= *until);
        if self.queue.is_empty()
            || self.held_until.is_some()
            || self.in_flight.iter().map(|(_, bytes)| bytes).sum::<usize>() >= WINDOW_BYTES
        {
            return None;
        }
        self.sequence += 1;
        let mut message = self.header(Kind::Update);
        while message.len() < UPDATE_BYTES
            && let Some((section, counted)) = self.queue.pop_front()
        {
            self.backlog_bytes -= counted;
            message.extend_from_slice(&section);
        }
        self.in_flight.push_back((self.sequence, message.len()));
        self.probe_at.get_or_insert(now + PROBE_INTERVAL);
        Some(message)
    }

    pub fn next_deadline(&self) -> Option<Nanos> {
        self.probe_at.into_iter().chain(self.held_until).min()
    }

    /// Drops what is queued, and opens a new session.
    pub fn restart(&mut self) {
        *self = Self::new(self.session.wrapping_add(1));
    }

    fn header(&self, kind: Kind) -> Vec<u8> {
        Header { kind, session: self.session, sequence: self.sequence }.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_stops_acknowledging_gets_one_window_and_then_a_new_session() {
        let mut sender = Sender::new(1);
        assert!(sender.receive(0, Header { kind: Kind::Ack, session: 1, sequence: 0 }));
        let (section, mut sent) = ([Bytes::from(vec![0; 1000])], 0);
        for _ in 0..BACKLOG_BYTES / 1000 + 100 {
            sender.push_changes(&section, None);
            sent += std::iter::from_fn(|| sender.next_message(0)).map(|message| message.len()).sum::<usize>();
        }
        assert!((WINDOW_BYTES..WINDOW_BYTES + UPDATE_BYTES).contains(&sent), "{sent}");
        assert!(!sender.is_open() && sender.queue.is_empty());
        assert!(!sender.receive(0, Header { kind: Kind::Ack, session: 1, sequence: 3 }), "an old session");
    }
}
