//! A machine's disk. Writes become durable in order after a delay, and never while the disk hangs.

use std::collections::VecDeque;

use baton_cluster::ids::{Incarnation, Index};

use super::{
    clock::Instant,
    log::{Durable, Write},
    random::Random,
};

pub struct Disk {
    pub durable: Durable,
    /// The number of agent starts. It is durable before the agent does anything else.
    pub incarnation: Incarnation,
    /// The shortest and the longest latency of a write.
    pub latency: (u64, u64),
    /// Whether a write that needs a sync waits for the one in progress, as on a slow disk.
    pub is_serial: bool,
    /// The latency that the agent has measured.
    pub reported_write_ns: u64,
    /// No write completes before this.
    pub hangs_until: Instant,
    pending: VecDeque<(u64, Write)>,
    busy_until: Instant,
}

impl Disk {
    pub fn new() -> Self {
        Self {
            durable: Durable::default(),
            incarnation: 0,
            latency: (50_000, 250_000),
            is_serial: false,
            reported_write_ns: 0,
            hangs_until: 0,
            pending: VecDeque::new(),
            busy_until: 0,
        }
    }

    /// Queues a write, and returns when it will complete unless the disk hangs.
    pub fn submit(&mut self, now: Instant, number: u64, write: Write, random: &mut Random) -> Instant {
        let needs_sync = write.needs_sync();
        self.pending.push_back((number, write));
        // Queued writes complete together, as in a group commit.
        let latency = random.range(self.latency.0, self.latency.1);
        if !self.is_serial {
            self.busy_until = self.busy_until.max(now + latency);
        } else if needs_sync && self.busy_until < now + latency {
            self.busy_until = self.busy_until.max(now) + latency;
        }
        self.busy_until.max(now)
    }

    pub fn is_writing(&self) -> bool {
        self.pending.iter().any(|(_, write)| write.needs_sync())
    }

    /// Completes the writes up to `number`. Returns the last durable index, or when to retry if the
    /// disk hangs.
    pub fn complete(&mut self, now: Instant, number: u64) -> Result<Index, Instant> {
        if now < self.hangs_until {
            return Err(self.hangs_until);
        }
        while self.pending.front().is_some_and(|(first, _)| *first <= number) {
            if let Some((_, write)) = self.pending.pop_front() {
                self.durable.apply(&write);
            }
        }
        Ok(self.durable.log.last().0)
    }

    /// Drops the pending writes, which is the worst outcome of a crash.
    pub fn lose_pending_writes(&mut self) {
        self.pending.clear();
    }

    /// Simulates a crash of the writer: a random prefix of the pending writes becomes durable, and
    /// the rest is lost.
    pub fn crash(&mut self, random: &mut Random) {
        let kept = random.index(self.pending.len() + 1);
        for (_, write) in self.pending.drain(..).take(kept) {
            self.durable.apply(&write);
        }
        self.pending.clear();
        self.busy_until = 0;
    }
}
