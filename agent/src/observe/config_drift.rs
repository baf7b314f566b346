//! Finds the keys in which another member's configuration differs, for the status.

use std::collections::BTreeMap;

use baton_cluster::{
    ids::{MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};
use baton_config::{Sections, differences, sections};
use baton_serving::{
    components::{Component, Context, Event},
    peer_message::PeerMessage,
};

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
                (self.own, self.sent_at) = (sections(context.snapshot.config().as_written()), BTreeMap::new())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{B, C, Fixture, add_key, cluster, config, sent};
    use baton_serving::components::Action;

    fn changed() -> String {
        add_key(&cluster(), "web", "stickiness = 5")
    }

    fn recipients(actions: Vec<Action>) -> Vec<VoterId> {
        sent(actions).into_iter().map(|(to, _)| to).collect()
    }

    #[test]
    fn the_keys_are_sent_periodically_to_members_with_another_configuration() {
        let (mut node, mut drift) = (Fixture::new(&cluster()), ConfigDrift::default());
        assert!(node.deliver(&mut drift, Event::ConfigChanged).is_empty());
        node.datapath.peers.get_mut(&B).unwrap().digest ^= 1;
        assert_eq!(recipients(node.update(&mut drift)), [B]);
        node.pass(SEND_INTERVAL - 1);
        assert!(node.update(&mut drift).is_empty());
        node.pass(1);
        assert_eq!(recipients(node.update(&mut drift)), [B]);
        node.reload(&changed());
        assert_eq!(recipients(node.deliver(&mut drift, Event::ConfigChanged)), [B, C], "a reload does not wait");
    }

    #[test]
    fn nothing_is_sent_to_unreachable_members_or_older_versions() {
        let mut node = Fixture::new(&cluster());
        node.disconnect(B);
        node.reports.get_mut(&C).unwrap().protocol = Protocol::default();
        node.reload(&changed());
        assert!(node.deliver(&mut ConfigDrift::default(), Event::ConfigChanged).is_empty());
    }

    #[test]
    fn differences_are_shown_until_either_configuration_changes() {
        let (mut node, mut drift) = (Fixture::new(&cluster()), ConfigDrift::default());
        node.deliver(&mut drift, Event::ConfigChanged);
        node.receive(
            &mut drift,
            B,
            PeerMessage::Configuration { digest: 7, sections: sections(&config(&changed()).shared) },
        );
        let keys = drift.differences(B, 7);
        assert!(matches!(&keys[..], [key] if key.contains("web") && key.contains("stickiness")), "{keys:?}");
        assert!(drift.differences(B, 8).is_empty());
        node.reload(&changed());
        node.deliver(&mut drift, Event::ConfigChanged);
        assert!(drift.differences(B, 7).is_empty());
    }
}
