//! Finds the keys in which another member's configuration differs, for the status.

use std::collections::BTreeMap;

use crate::{
    components::{Component, Context, Event},
    peer_message::PeerMessage,
};
use baton_cluster::{
    ids::{MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};
use baton_config::{Sections, differences, sections};

/// The interval between two messages to a member whose configuration differs.
const SEND_INTERVAL: Nanos = 5_000 * MILLISECOND;

#[derive(Debug, Default)]
pub struct ConfigDrift {
    /// The digest of each key of this member's configuration.
    own: Sections,
    /// The overall digest and the digests of the keys that each member sent last.
    others: BTreeMap<VoterId, (u32, Sections)>,
    sent_at: BTreeMap<VoterId, Nanos>,
}

impl ConfigDrift {
    /// Returns the keys in which a member differs, if it has sent them for its current `digest`.
    pub fn differences(&self, member: VoterId, digest: u32) -> Vec<String> {
        let current = self.others.get(&member).filter(|(sent, _)| *sent == digest);
        current.map_or_else(Vec::new, |(_, theirs)| differences(&self.own, theirs))
    }
}

impl Component for ConfigDrift {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        match event {
            Event::ConfigChanged => {
                (self.own, self.sent_at) = (sections(&context.snapshot.config().shared), BTreeMap::new())
            }
            Event::Peer(from, message) => {
                if let PeerMessage::Configuration { digest, sections } = &**message {
                    self.others.insert(*from, (*digest, sections.clone()));
                }
            }
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let (snapshot, digest) = (context.snapshot, context.snapshot.config().digest as u32);
        for peer in snapshot.peers().filter(|peer| snapshot.peer(*peer).digest != digest) {
            let can_receive = snapshot.receives_heartbeats(peer) && snapshot.supports(peer, Protocol::RELEASED);
            if can_receive && self.sent_at.get(&peer).is_none_or(|at| context.now >= at + SEND_INTERVAL) {
                self.sent_at.insert(peer, context.now);
                context.send(peer, PeerMessage::Configuration { digest, sections: self.own.clone() });
            }
        }
    }
}
