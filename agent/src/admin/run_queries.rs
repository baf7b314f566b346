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
                context.send(
                    *from,
                    PeerMessage::RunReply { number: *number, run: context.local_run(group).map(|local| local.run) },
                );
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{B, C, Fixture, sent, three_nodes, web};
    use baton_telemetry::run::GroupRun;

    fn setup() -> (Fixture, RunQueries) {
        let mut node = Fixture::new(&three_nodes());
        node.runs.insert(web(), GroupRun::default());
        (node, RunQueries::default())
    }

    fn reply() -> PeerMessage {
        PeerMessage::RunReply { number: 1, run: Some(GroupRun::default()) }
    }

    /// Returns the nodes in a query's result, once the query has finished.
    fn nodes(result: &mut oneshot::Receiver<Vec<NodeRun>>) -> Option<String> {
        Some(result.try_recv().ok()?.into_iter().map(|run| run.node).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_query_finishes_when_every_node_has_replied_once() {
        let (mut node, mut queries) = setup();
        let (mut result, actions) = node.call(|context| queries.begin(&web(), context));
        assert!(matches!(sent(actions)[..], [(B, PeerMessage::RunQuery { number: 1, .. }), (C, _)]));
        node.receive(&mut queries, B, reply());
        node.receive(&mut queries, B, reply());
        assert_eq!(nodes(&mut result), None);
        node.receive(&mut queries, C, PeerMessage::RunReply { number: 1, run: None });
        assert_eq!(nodes(&mut result).unwrap(), "a b");
    }

    #[test]
    fn a_node_that_does_not_reply_in_time_is_left_out() {
        let (mut node, mut queries) = setup();
        let (mut result, _) = node.call(|context| queries.begin(&web(), context));
        node.receive(&mut queries, C, reply());
        assert_eq!(queries.deadline(), Some(node.now + TIMEOUT));
        node.await_deadline(&mut queries);
        assert_eq!(nodes(&mut result).unwrap(), "a c");
    }

    #[test]
    fn unreachable_nodes_and_older_versions_are_not_asked() {
        let (mut node, mut queries) = setup();
        node.disconnect(B);
        node.reports.get_mut(&C).unwrap().protocol = Protocol::default();
        let (mut result, actions) = node.call(|context| queries.begin(&web(), context));
        assert!(actions.is_empty());
        assert_eq!(nodes(&mut result).unwrap(), "a");
    }

    #[test]
    fn queries_beyond_the_limit_return_only_the_local_state() {
        let (mut node, mut queries) = setup();
        let mut begin = || nodes(&mut node.call(|context| queries.begin(&web(), context)).0);
        assert!((0..PENDING_MAX).all(|_| begin().is_none()));
        assert_eq!(begin().unwrap(), "a");
    }

    #[test]
    fn the_query_of_another_member_is_answered_with_the_local_state() {
        let (mut node, mut queries) = setup();
        let replies = sent(node.receive(&mut queries, B, PeerMessage::RunQuery { number: 7, group: web() }));
        assert!(matches!(replies[..], [(B, PeerMessage::RunReply { number: 7, run: Some(_) })]), "{replies:?}");
    }
}
