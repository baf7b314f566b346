//! Carries the recovery thread's early copies between the nodes, without the core thread.

use std::{io, sync::Arc};

use crate::{network::signing_keys, node::Parts};
use baton_backplane::{
    heartbeat::HeartbeatState,
    quiet::{Path, QuietSockets},
};
use baton_cluster::ids::{MILLISECOND, Nanos, Role, VoterId};
use baton_config::Config;
use baton_host::clock;

/// How often the sockets follow changed addresses, while they are in use.
const REFRESH_INTERVAL: Nanos = 1_000 * MILLISECOND;

pub struct EarlyCopies {
    /// A change of the members restarts the agent.
    config: Arc<Config>,
    heartbeats: Arc<HeartbeatState>,
    sockets: QuietSockets,
    /// For each other node, in the order of the links.
    paths: Vec<Path>,
    refresh_at: Nanos,
}

impl EarlyCopies {
    pub fn new(parts: &Parts) -> io::Result<Self> {
        let config = parts.store.config();
        let sockets = QuietSockets::new(config.this.id, &signing_keys(&config))?;
        Ok(Self { config, heartbeats: Arc::clone(&parts.heartbeats), sockets, paths: Vec::new(), refresh_at: 0 })
    }

    /// Uses the first link that works, like the stream.
    pub fn send(&mut self, peer: VoterId, message: &[u8]) -> bool {
        self.refresh();
        let link = self.heartbeats.live_links(peer).trailing_zeros() as usize;
        let path = self.paths.iter().filter(|(to, ..)| *to == peer).nth(link);
        path.is_some_and(|path| self.sockets.send(*path, message))
    }

    pub fn receive(&mut self) -> Vec<(VoterId, Vec<u8>)> {
        self.refresh();
        self.sockets.receive()
    }

    fn refresh(&mut self) {
        let now = clock::now();
        if now < self.refresh_at {
            return;
        }
        self.refresh_at = now + REFRESH_INTERVAL;
        let cluster = &self.config.shared;
        let own = self.config.me().map(|me| cluster.endpoints(me)).unwrap_or_default();
        self.paths.clear();
        for peer in self.config.peers().filter(|peer| peer.role == Role::Node) {
            self.paths.extend(own.iter().zip(cluster.endpoints(peer)).map(|(own, theirs)| (peer.id, *own, theirs)));
        }
        self.sockets.connect(&self.paths);
    }
}
