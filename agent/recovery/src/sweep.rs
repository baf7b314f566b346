//! Resets the connections that one VIP had on its previous owners.
//!
//! A client accepts an RST only with the exact sequence number that it expects, which the new owner
//! does not know. A *tickle* is a segment with wrong numbers, to which the client responds with an
//! ACK that has the right ones (RFC 5961, section 4.2). The kernel rejects that ACK with an RST.
//! Because a firewall may drop the ACK first, the sweep also sends the RST itself.

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
};

use baton_types::ids::{MILLISECOND, Nanos};

use crate::{
    connection::{Connection, Endpoint, Key},
    segment::{ACK, RST, SYN, Segment},
    table::Table,
};

/// The rounds of tickles: the pause after the previous round, and the TCP flags.
///
/// NAT and stateful firewalls pass a SYN-ACK but drop an ACK outside the window. The plain ACK is
/// for stacks that ignore the SYN-ACK, or that limit their responses to it: Linux before 6.1 sends
/// about 1,000 per second. The short pauses cover a lost tickle.
///
/// Linux also handles only one tickle per connection in 500 ms, even if it does not respond. After a
/// long pause, the plain ACK therefore goes first. If it is dropped on the way, the SYN-ACK counts.
const ROUNDS: [(Nanos, u8); 11] = [
    (0, SYN | ACK),
    (10 * MILLISECOND, ACK),
    (50 * MILLISECOND, SYN | ACK),
    (520 * MILLISECOND, ACK),
    (10 * MILLISECOND, SYN | ACK),
    (1_500 * MILLISECOND, ACK),
    (10 * MILLISECOND, SYN | ACK),
    LAST_ROUND,
    LAST_ROUND,
    LAST_ROUND,
    LAST_ROUND,
];
/// This round is repeated for as long as it reaches further clients, because a client with a limit
/// may be behind NAT.
const LAST_ROUND: (Nanos, u8) = (1_000 * MILLISECOND, SYN | ACK);
/// After a pause of this length, a connection that was reset gets one more SYN-ACK, in case the RST was lost.
const LONG_PAUSE: Nanos = 500 * MILLISECOND;
/// Translated connections wait for this round, about 2 s, if conntrackd may yet commit their state.
const FIRST_ROUND_AFTER_CONNTRACKD: usize = 5;
/// How long responses to the last tickles are awaited.
const LINGER: Nanos = 500 * MILLISECOND;
/// The acknowledgment number of a plain ACK, which an RST in response has as its sequence number.
const PLAIN_ACK_NUMBER: u32 = 1;

/// The interface and the neighbor from which a segment arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hop {
    pub ifindex: u32,
    pub mac: [u8; 6],
}

/// The system calls of a sweep.
pub trait Network {
    /// Sends a segment by the routing table. Errors are ignored, because later rounds repeat it.
    fn route(&mut self, segment: Segment);
    /// Sends a segment directly to a neighbor, so that the firewall does not see it.
    fn reply(&mut self, segment: Segment, hop: Hop);
    /// Returns whether this node serves a connection, or cannot rule that out. `ifindex` is the
    /// interface on which the client's packets arrive, or 0 if that is unknown.
    fn is_alive(&mut self, connection: Connection, endpoint: Endpoint, ifindex: u32) -> bool;
    /// Returns whether conntrackd runs on this node.
    fn has_conntrackd(&mut self) -> bool;
}

/// The numbers of connections by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The client was sent an RST, or had already closed the connection.
    pub reset: u64,
    /// The connection works on this node, and was left alone.
    pub alive: u64,
    /// The client has not responded.
    pub unanswered: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unanswered,
    /// The client has responded, and its RST is queued.
    Responded,
    Reset,
    /// The connection was reset long enough ago for the client to respond again.
    Verifiable,
    /// The connection was reset, and then tickled once more.
    Verifying,
    Finished,
}

#[derive(Clone, Copy, Debug)]
struct Target {
    state: State,
    endpoint: Endpoint,
    /// Whether the connection may have survived the failover, so that it is checked before a tickle.
    may_be_alive: bool,
    /// Whether the connection has left [`Outcome::unanswered`].
    is_counted: bool,
}

#[derive(Debug)]
pub struct Sweep {
    vip: IpAddr,
    targets: HashMap<Key, Target>,
    /// The keys of the targets, newest first.
    order: Vec<Key>,
    /// The queued RSTs, with their sequence numbers. Each target has at most one.
    resets: VecDeque<(Key, u32, Hop)>,
    round: usize,
    position: usize,
    /// When the current round begins, or the sweep ends if no round is left.
    round_at: Nanos,
    outcome: Outcome,
    last_result_at: Nanos,
}

impl Sweep {
    pub fn new(vip: IpAddr) -> Self {
        Self {
            vip,
            targets: HashMap::new(),
            order: Vec::new(),
            resets: VecDeque::new(),
            round: 0,
            position: 0,
            round_at: 0,
            outcome: Outcome::default(),
            last_result_at: 0,
        }
    }

    /// Adds connections, and starts again with the first round. `were_local` is set if this node
    /// served them itself.
    pub fn add(&mut self, table: Table, were_local: bool) {
        let newest_first = table.oldest_first().rev();
        let mut order = Vec::with_capacity(table.len() + self.order.len());
        self.targets.reserve(table.len());
        drop(table);
        for (key, endpoint) in newest_first {
            let may_be_alive = were_local || endpoint == Endpoint::Translated;
            self.targets.entry(key).or_insert_with(|| {
                order.push(key);
                Target { state: State::Unanswered, endpoint, may_be_alive, is_counted: false }
            });
        }
        if !order.is_empty() {
            self.outcome.unanswered += order.len() as u64;
            order.append(&mut self.order);
            (self.order, self.round, self.position, self.round_at) = (order, 0, 0, 0);
        }
    }

    /// Returns the results so far, and the time of the latest one.
    pub fn outcome(&self) -> (Outcome, Nanos) {
        (self.outcome, self.last_result_at)
    }

    pub fn is_in_first_round(&self) -> bool {
        self.round == 0
    }

    pub fn is_finished(&self, now: Nanos) -> bool {
        self.round == ROUNDS.len() && self.next_deadline() <= now && self.resets.is_empty()
    }

    pub fn next_deadline(&self) -> Nanos {
        if self.resets.is_empty() { self.round_at } else { 0 }
    }

    /// Handles a segment from a client.
    pub fn receive(&mut self, now: Nanos, segment: Segment, hop: Hop) {
        let key = segment.connection.key;
        let Some(target) = self.targets.get_mut(&key) else { return };
        match (segment.flags & (SYN | RST | ACK), target.state) {
            (_, State::Finished) => {}
            (ACK, State::Responded) => {}
            (ACK, _) => {
                target.state = State::Responded;
                self.resets.push_back((key, segment.acknowledgment, hop));
            }
            // A NAT router itself rejects a plain ACK that is outside the window, which proves
            // nothing about the client.
            (RST, _) if segment.sequence == PLAIN_ACK_NUMBER => {}
            // The client has closed the connection, or is reusing its port.
            (flags, _) if flags & (SYN | RST) != 0 => self.record(now, key, State::Finished, false),
            _ => {}
        }
    }

    /// Does the work that is due for at most `budget` connections, and returns their number.
    /// `is_tracked` tells whether a connection is in this node's own table.
    pub fn run(
        &mut self,
        now: Nanos,
        budget: usize,
        network: &mut impl Network,
        is_tracked: impl Fn(&Key) -> bool,
    ) -> usize {
        let mut done = 0;
        while done < budget {
            // The first round goes before the RSTs, which the kernel has usually sent already.
            if self.round > 0
                && let Some((key, sequence, hop)) = self.resets.pop_front()
            {
                self.reset(now, key, sequence, hop, network);
                done += 1;
            } else if self.round == ROUNDS.len() || now < self.round_at {
                break;
            } else if let Some(&key) = self.order.get(self.position) {
                self.position += 1;
                done += usize::from(self.tickle(now, key, network, &is_tracked));
            } else {
                self.end_round(now);
            }
        }
        done
    }

    /// Tickles a connection if this round applies to it. Returns whether that took a system call.
    fn tickle(&mut self, now: Nanos, key: Key, network: &mut impl Network, is_tracked: impl Fn(&Key) -> bool) -> bool {
        let Some(target) = self.targets.get_mut(&key) else { return false };
        let (connection, (pause, flags)) = (Connection { vip: self.vip, key }, ROUNDS[self.round]);
        let is_translated = target.endpoint == Endpoint::Translated;
        if target.state == State::Reset && pause >= LONG_PAUSE {
            target.state = State::Verifiable;
        }
        match target.state {
            // A plain ACK would create a conntrack entry without the translation.
            _ if is_translated && flags == ACK => return false,
            State::Unanswered => {}
            State::Verifiable if flags != ACK => target.state = State::Verifying,
            _ => return false,
        }
        if is_tracked(&key) || (target.may_be_alive && network.is_alive(connection, target.endpoint, 0)) {
            self.record(now, key, State::Finished, true);
        } else if !(is_translated && self.round < FIRST_ROUND_AFTER_CONNTRACKD && network.has_conntrackd()) {
            let acknowledgment = if flags == ACK { PLAIN_ACK_NUMBER } else { 0 };
            network.route(Segment { connection, flags, sequence: 0, acknowledgment });
        }
        true
    }

    fn reset(&mut self, now: Nanos, key: Key, sequence: u32, hop: Hop, network: &mut impl Network) {
        let Some(target) = self.targets.get(&key).filter(|target| target.state == State::Responded) else { return };
        let connection = Connection { vip: self.vip, key };
        // Unlike a tickle, this segment would end a working connection, so the kernel is always asked.
        if network.is_alive(connection, target.endpoint, hop.ifindex) {
            self.record(now, key, State::Finished, true);
        } else {
            network.reply(Segment { connection, flags: RST, sequence, acknowledgment: 0 }, hop);
            self.record(now, key, State::Reset, false);
        }
    }

    fn record(&mut self, now: Nanos, key: Key, state: State, is_alive: bool) {
        let Some(target) = self.targets.get_mut(&key) else { return };
        target.state = state;
        if !std::mem::replace(&mut target.is_counted, true) {
            self.outcome.unanswered -= 1;
            *if is_alive { &mut self.outcome.alive } else { &mut self.outcome.reset } += 1;
            self.last_result_at = now;
        }
    }

    fn end_round(&mut self, now: Nanos) {
        let state = |key: &Key| self.targets.get(key).map_or(State::Finished, |target| target.state);
        let is_done = self.order.iter().all(|key| matches!(state(key), State::Verifying | State::Finished));
        let makes_progress = self.last_result_at > 0 && self.last_result_at + 3 * LAST_ROUND.0 > self.round_at;
        let last = if makes_progress { ROUNDS.len() - 1 } else { ROUNDS.len() };
        self.round = if is_done { ROUNDS.len() } else { last.min(self.round + 1) };
        self.position = 0;
        self.round_at = now + ROUNDS.get(self.round).map_or(LINGER, |(pause, _)| *pause);
    }
}
