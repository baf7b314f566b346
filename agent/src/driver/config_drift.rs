//! What does not fit together: configurations that differ, and in which key; and what was refused at the ports of the backplane.

use std::collections::BTreeMap;

use super::Driver;
use crate::peer_message::PeerMessage;
use baton_cluster::{
    ids::{MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};
use baton_config::{ClusterConfig, Sections, differences, sections};

/// Between two looks: none of this is worth a microsecond of a failover.
const LOOK: Nanos = 200 * MILLISECOND;
/// Between two letters to a voter whose configuration differs.
const PACE: Nanos = 5_000 * MILLISECOND;
/// How long what was refused is told: at least so long, and at most twice.
const RECENT: Nanos = 60_000 * MILLISECOND;

/// Counts by what was refused.
type Counts = BTreeMap<&'static str, u64>;

/// What the driver remembers of it.
#[derive(Debug)]
pub struct ConfigDrift {
    mine: Sections,
    /// The keys in which a voter's configuration differs, and the digest that it had then.
    others: BTreeMap<VoterId, (u32, Vec<String>)>,
    sent_at: BTreeMap<VoterId, Nanos>,
    next: Nanos,
    /// The counts of one and of two periods ago, and when the younger were taken.
    before: [Counts; 2],
    taken: Nanos,
}

impl ConfigDrift {
    /// Nothing is known of the others.
    pub fn new(shared: &ClusterConfig) -> Self {
        Self {
            mine: sections(shared),
            others: BTreeMap::new(),
            sent_at: BTreeMap::new(),
            next: 0,
            before: [Counts::new(), Counts::new()],
            taken: 0,
        }
    }
}

impl Driver {
    /// Tells voters whose digest is another what is in this configuration, key by key.
    pub(super) fn compare_configs(&mut self, now: Nanos) {
        if now < self.observed.config_drift.next {
            return;
        }
        self.observed.config_drift.next = now + LOOK;
        if now >= self.observed.config_drift.taken + RECENT {
            let counts = self.refused();
            let [younger, older] = &mut self.observed.config_drift.before;
            // The first look has nothing to compare with.
            *older = if self.observed.config_drift.taken == 0 { counts.clone() } else { std::mem::take(younger) };
            *younger = counts;
            self.observed.config_drift.taken = now;
        }
        // A switch floods the heartbeats for a member that is down to all ports. Those do not count as recent.
        if self.core.unreachable_mask() != 0 {
            let stray = self.discarded().into_iter().filter(|(reason, _)| *reason == "stray").collect::<Vec<_>>();
            for counts in &mut self.observed.config_drift.before {
                counts.extend(stray.iter().copied());
            }
        }
        let tables = self.gate.kernel.tables();
        let mine = self.facts.config.digest as u32;
        let peers = self.facts.peers.iter().copied();
        let differing: Vec<VoterId> = peers
            .filter(|peer| {
                let row = tables.peer_view(*peer);
                let recent = row.last_seen != 0
                    && now.saturating_sub(row.last_seen) <= self.facts.config.shared.timing.hold_ns();
                // One of an earlier version could not read the letter.
                let knows = self.core.report_of(*peer).is_some_and(|r| r.protocol >= Protocol::RELEASED);
                recent && knows && row.digest != mine
            })
            .collect();
        for peer in differing {
            if self.observed.config_drift.sent_at.get(&peer).is_none_or(|sent_at| now >= sent_at + PACE) {
                self.observed.config_drift.sent_at.insert(peer, now);
                self.send(
                    peer,
                    &PeerMessage::Configuration { digest: mine, sections: self.observed.config_drift.mine.clone() },
                );
            }
        }
    }

    /// Another voter's keys have come.
    pub(super) fn compare_with(&mut self, from: VoterId, digest: u32, theirs: &Sections) {
        self.observed.config_drift.others.insert(from, (digest, differences(&self.observed.config_drift.mine, theirs)));
    }

    /// In which keys a voter's configuration differs, as far as it has told since it has that one.
    pub(crate) fn differences(&self, voter: VoterId, digest: u32) -> Vec<String> {
        let known = self.observed.config_drift.others.get(&voter).filter(|(of, _)| *of == digest);
        known.map_or_else(Vec::new, |(_, keys)| keys.clone())
    }

    /// What was refused at the ports of the backplane in the last one or two minutes.
    pub(crate) fn lately_refused(&self) -> BTreeMap<String, u64> {
        let [_, older] = &self.observed.config_drift.before;
        let grown =
            self.refused().into_iter().map(|(what, n)| (what, n - n.min(older.get(what).copied().unwrap_or(0))));
        grown.filter(|(_, n)| *n > 0).map(|(what, n)| (what.to_owned(), n)).collect()
    }

    /// All that was refused since the start, as the metrics have it too.
    fn refused(&self) -> Counts {
        let datagrams = self.discarded();
        let connections = self.backplane.channel.counters().all();
        let is_shown = |what: &str| matches!(what, "strangers" | "bad_handshakes" | "former_starts");
        let connections = connections.into_iter().filter(|(what, _)| is_shown(what));
        datagrams.into_iter().chain(connections).collect()
    }
}
