//! The event loop's transport, and the place where every message from another member arrives.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::mpsc;
use tracing::{error, warn};

use super::{NodeHandle, Parts, handle::Envelope, queue::Lane};
use crate::{
    components::Event,
    groups::GroupUpdate,
    member_calls::RolloutMessage,
    peer_message::{EventMessage, HandoverInbox, PeerMessage},
};
use baton_backplane::{
    channel::{Channel, ChannelConfig, Incoming},
    heartbeat::HeartbeatState,
};
use baton_cluster::{
    ids::{Incarnation, VoterId},
    message::Message,
};
use baton_config::{Config, Voter};
use baton_host::{clock, repeats::LogThrottle};
use baton_node::{Input, io::Transport};
use baton_quorum::QuorumError;
use baton_recovery::{Recovery, is_replication_message};

/// Decodes each message from another member, and passes it to its component.
pub async fn receive(
    mut messages: Incoming,
    node: NodeHandle,
    handovers: Arc<HandoverInbox>,
    event_exchange: mpsc::Sender<(VoterId, EventMessage)>,
    rollouts: mpsc::Sender<(VoterId, RolloutMessage)>,
    recovery: Recovery,
) {
    let mut throttle = LogThrottle::new();
    while let Some((from, bytes)) = messages.recv().await {
        if is_replication_message(&bytes) {
            recovery.deliver(from, bytes);
            continue;
        }
        match serde_json::from_slice(&bytes) {
            Ok(PeerMessage::Core(message)) => {
                node.relay(Lane::Incoming, Envelope::Input(Input::Message(from, message))).await
            }
            Ok(PeerMessage::Flows { group, epoch, flows, last }) => {
                node.relay(Lane::Incoming, Envelope::Group(group, GroupUpdate::Flows { epoch, flows, last })).await;
            }
            Ok(PeerMessage::Handover { group, movement, resources, skipped, refused }) => {
                handovers.put(
                    group,
                    movement,
                    refused.map_or(Ok(crate::peer_message::HandedOver { resources, skipped }), Err),
                );
            }
            // If the exchange's queue is full, the request times out.
            Ok(PeerMessage::Events(message)) => drop(event_exchange.try_send((from, message))),
            Ok(PeerMessage::Rollout(message)) => drop(rollouts.try_send((from, message))),
            Ok(message) => node.relay(Lane::Incoming, Envelope::Event(Event::Peer(from, Box::new(message)))).await,
            Err(error) if throttle.is_due(clock::now(), from.to_string()) => {
                warn!(member = %from.name(), %error, "cannot decode message; check its version");
            }
            Err(_) => {}
        }
    }
}

pub struct ChannelTransport {
    channel: Arc<Channel>,
    heartbeats: Arc<HeartbeatState>,
    /// Whether heartbeats arrive, by peer and link, as the channel was last told. `None` at first.
    links: BTreeMap<(VoterId, usize), Option<bool>>,
    me: VoterId,
    incarnation: Incarnation,
}

impl ChannelTransport {
    pub fn start(parts: &Parts, config: &Config) -> anyhow::Result<(Self, Incoming)> {
        let me = config.this.id;
        let incarnation = parts.incarnation;
        let cluster = &config.shared.name;
        let addresses = |voter: &Voter| -> Vec<_> { voter.links.iter().map(|link| link.address).collect() };
        let (channel, messages) = Channel::start(ChannelConfig {
            me,
            cluster: cluster.clone(),
            key: config.key.channel_psk(cluster).to_vec(),
            other_key: config.key.other().map(|key| key.channel_psk(cluster).to_vec()),
            incarnation,
            links: config.me().map(addresses).unwrap_or_default(),
            port: config.shared.port,
            peers: config.peers().map(|peer| (peer.id, addresses(peer))).collect(),
        })?;
        let links = config.peers().flat_map(|peer| (0..peer.links.len()).map(|link| ((peer.id, link), None))).collect();
        Ok((Self { channel, heartbeats: Arc::clone(&parts.heartbeats), links, me, incarnation }, messages))
    }

    pub fn channel(&self) -> Arc<Channel> {
        Arc::clone(&self.channel)
    }

    /// Returns whether another member has seen a newer incarnation of this one.
    pub fn is_superseded(&self) -> bool {
        self.channel.superseded_by().is_some()
    }
}

impl Transport for ChannelTransport {
    fn refresh(&mut self) -> Result<(), String> {
        for ((peer, link), known) in &mut self.links {
            let is_up = self.heartbeats.is_link_up(*peer, *link);
            if known.replace(is_up).is_some_and(|was_up| was_up != is_up) {
                self.channel.set_link_alive(*peer, *link, is_up);
            }
        }
        let Some((peer, incarnation)) = self.channel.superseded_by() else { return Ok(()) };
        Err(QuorumError::StaleDataDir { me: self.me, peer, incarnation, own: self.incarnation }.to_string())
    }

    fn send(&mut self, to: VoterId, message: Message) {
        match serde_json::to_vec(&PeerMessage::Core(message)) {
            Ok(bytes) => drop(self.channel.send(to, &bytes)),
            Err(error) => error!(%error, "cannot encode a peer message"),
        }
    }

    fn record_incarnation(&mut self, member: VoterId, incarnation: Incarnation) {
        self.channel.record_incarnation(member, incarnation);
    }
}
