//! The recent delays of all nodes. Every member keeps this history, so it survives a change of leader.

use std::collections::{BTreeMap, VecDeque};

use super::{Delay, DelayKind};
use crate::{
    ids::{Incarnation, MILLISECOND, Nanos, VoterId},
    message::Report,
};

/// How long a delay is remembered.
pub(super) const MEMORY: Nanos = 600_000 * MILLISECOND;
/// Interruptions that are reported within this time are one event, such as a blip of a shared switch.
const SAME_EVENT: Nanos = 600 * MILLISECOND;
/// A slow round trip counts as present for this long, and a later one begins a new spell.
pub(super) const SPELL_GAP: Nanos = 5_000 * MILLISECOND;
/// The length of each list. If it is full, its oldest delay is forgotten.
const REMEMBERED_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    interruptions: VecDeque<Sample>,
    /// Each of these is longer than all later ones.
    round_trips: VecDeque<Sample>,
    /// The longest round trip of each spell of slow ones, and when that spell was last reported.
    spells: VecDeque<Sample>,
    counts: BTreeMap<VoterId, Count>,
    /// When the lease duration last changed.
    pub(crate) lease_changed_at: Nanos,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Nanos,
    delay: Delay,
}

/// The number of interruptions in a node's last report.
#[derive(Clone, Copy, Debug)]
struct Count {
    incarnation: Incarnation,
    interruptions: u64,
}

impl History {
    /// Records what is new in a node's report.
    pub(crate) fn observe(&mut self, now: Nanos, node: VoterId, report: &Report) {
        let Some(delays) = report.delays else { return };
        let measured = delays.measured;
        if measured.round_trip > 0 {
            let node = measured.slow_peer.unwrap_or(node);
            self.record_round_trip(now, Delay { kind: DelayKind::RoundTrip, node, length: measured.round_trip });
        }
        let count = Count { incarnation: report.incarnation, interruptions: measured.interruptions };
        // The interruption in the first report may be of any age.
        let Some(before) = self.counts.insert(node, count) else { return };
        if before.incarnation != count.incarnation || before.interruptions == count.interruptions {
            return;
        }
        let delay = Delay { kind: DelayKind::Interruptions, node, length: measured.last_interruption };
        match self.interruptions.back_mut() {
            Some(last) if now < last.at + SAME_EVENT => {
                if delay.length > last.delay.length {
                    last.delay = delay;
                }
            }
            _ => push(&mut self.interruptions, now, delay),
        }
    }

    fn record_round_trip(&mut self, now: Nanos, delay: Delay) {
        self.round_trips.retain(|earlier| earlier.delay.length > delay.length);
        push(&mut self.round_trips, now, delay);
        match self.spells.back_mut() {
            Some(spell) if now < spell.at + SPELL_GAP => {
                spell.at = now;
                if delay.length > spell.delay.length {
                    spell.delay = delay;
                }
            }
            _ => push(&mut self.spells, now, delay),
        }
    }

    pub(super) fn present_round_trip(&self, now: Nanos) -> Option<Delay> {
        self.round_trips.iter().find(|sample| now < sample.at + SPELL_GAP).map(|sample| sample.delay)
    }

    /// Returns the longest round trip of each recent spell, longest first.
    pub(super) fn spells(&self, now: Nanos) -> Vec<Delay> {
        longest_first(recent(&self.spells, now))
    }

    /// Returns the recent interruptions of at most `limit`, longest first.
    pub(super) fn interruptions(&self, now: Nanos, limit: Nanos) -> Vec<Delay> {
        longest_first(recent(&self.interruptions, now).filter(|delay| delay.length <= limit))
    }
}

fn longest_first(delays: impl Iterator<Item = Delay>) -> Vec<Delay> {
    let mut delays: Vec<Delay> = delays.collect();
    delays.sort_by_key(|delay| std::cmp::Reverse(delay.length));
    delays
}

fn push(samples: &mut VecDeque<Sample>, at: Nanos, delay: Delay) {
    if samples.len() == REMEMBERED_MAX {
        samples.pop_front();
    }
    samples.push_back(Sample { at, delay });
}

fn recent(samples: &VecDeque<Sample>, now: Nanos) -> impl Iterator<Item = Delay> {
    samples.iter().filter(move |sample| now < sample.at + MEMORY).map(|sample| sample.delay)
}
