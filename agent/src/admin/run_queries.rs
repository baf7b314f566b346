//! Collects the state of a group's resources from all of its nodes.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::{
    components::{Component, Context, Event},
    peer_message::PeerMessage,
};
use baton_api::status::NodeRun;
use baton_cluster::{
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};

/// How long the other nodes may take to respond.
const TIMEOUT: Nanos = 500 * MILLISECOND;
/// The most queries that wait for responses. Further queries return only the local state.
const PENDING_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct RunQueries {
    pending: BTreeMap<u64, Query>,
    last_number: u64,
}

#[derive(Debug)]
struct Query {
    reply: oneshot::Sender<Vec<NodeRun>>,
    waiting: BTreeSet<VoterId>,
    runs: Vec<NodeRun>,
    deadline: Nanos,
}

impl RunQueries {
    /// Queries the group's nodes. The result leaves out those that do not respond in time.
    pub fn begin(&mut self, group: &GroupId, context: &mut Context<'_>) -> oneshot::Receiver<Vec<NodeRun>> {
        let (snapshot, has_room) = (context.snapshot, self.pending.len() < PENDING_MAX);
        let nodes = snapshot.config().shared.groups.get(group).into_iter().flat_map(|group| &group.nodes).copied();
        let responds = |node: &VoterId| {
            *node != snapshot.me() && !snapshot.is_unreachable(*node) && snapshot.supports(*node, Protocol::RELEASED)
        };
        let waiting: BTreeSet<VoterId> = nodes.filter(|node| has_room && responds(node)).collect();
        self.last_number += 1;
        for node in &waiting {
            context.send(*node, PeerMessage::RunQuery { number: self.last_number, group: group.clone() });
        }
        let (reply, result) = oneshot::channel();
        let runs = Vec::from_iter(context.local_run(group));
        self.pending.insert(self.last_number, Query { reply, waiting, runs, deadline: context.now + TIMEOUT });
        self.update(context);
        result
    }
}

impl Component for RunQueries {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let Event::Peer(from, message) = event else { return };
        match &**message {
            PeerMessage::RunQuery { number, group } => {
                context.send(*from, PeerMessage::RunReply { number: *number, run: context.runs.get(group).cloned() });
            }
            PeerMessage::RunReply { number, run } => {
                if let Some(query) = self.pending.get_mut(number)
                    && query.waiting.remove(from)
                {
                    query.runs.extend(run.clone().map(|run| NodeRun { node: context.snapshot.name(*from), run }));
                }
            }
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        for (_, query) in
            self.pending.extract_if(.., |_, query| query.waiting.is_empty() || query.deadline <= context.now)
        {
            drop(query.reply.send(query.runs));
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        self.pending.values().map(|query| query.deadline).min()
    }
}
