//! Collects the state of a group's resources from all of its nodes.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::{
    components::{Component, Context, Event},
    node::Snapshot,
    peer_message::PeerMessage,
};
use baton_api::status::NodeRun;
use baton_cluster::{
    exchange::{Exchange, Request},
    ids::{GroupId, Nanos, VoterId},
    protocol::Protocol,
    time::Instant,
};
use baton_telemetry::run::GroupRun;

/// How long the other nodes may take to respond.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The most queries that wait for responses. Further queries return only the local state.
const PENDING_MAX: usize = 64;

#[derive(Debug)]
pub struct RunQueries {
    /// A node replies with `None` if the group has never run there.
    exchange: Exchange<Query, Option<GroupRun>>,
}

#[derive(Debug)]
struct Query {
    caller: oneshot::Sender<Vec<NodeRun>>,
    local: Option<NodeRun>,
}

impl Default for RunQueries {
    fn default() -> Self {
        Self { exchange: Exchange::new(PENDING_MAX) }
    }
}

impl RunQueries {
    /// Queries the group's nodes. The result leaves out those that do not respond in time.
    pub fn begin(&mut self, group: &GroupId, context: &mut Context<'_>) -> oneshot::Receiver<Vec<NodeRun>> {
        let nodes = nodes_to_ask(context.snapshot, group);
        let (caller, result) = oneshot::channel();
        let query = Query { caller, local: context.local_run(group) };
        let Ok(number) = self.exchange.begin(Instant::from_nanos(context.now), TIMEOUT, nodes.clone(), query) else {
            return only_local(context.local_run(group));
        };
        for node in nodes {
            context.send(node, PeerMessage::RunQuery { number, group: group.clone() });
        }
        self.update(context);
        result
    }
}

impl Component for RunQueries {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let Event::Peer(from, message) = event else { return };
        match &**message {
            PeerMessage::RunQuery { number, group } => {
                let run = context.local_run(group).map(|local| local.run);
                context.send(*from, PeerMessage::RunReply { number: *number, run });
            }
            PeerMessage::RunReply { number, run } => {
                if let Some(request) = self.exchange.record(*from, *number, run.clone()) {
                    finish(request, context.snapshot);
                }
            }
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        for request in self.exchange.expire(Instant::from_nanos(context.now)) {
            finish(request, context.snapshot);
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        self.exchange.deadline().map(Instant::as_nanos)
    }
}

/// Returns the other nodes of a group that can respond.
fn nodes_to_ask(snapshot: &Snapshot, group: &GroupId) -> Vec<VoterId> {
    let Some(group) = snapshot.config().shared.groups.get(group) else { return Vec::new() };
    let others = group.nodes.iter().copied().filter(|node| *node != snapshot.me());
    others.filter(|node| !snapshot.is_unreachable(*node) && snapshot.supports(*node, Protocol::RELEASED)).collect()
}

fn only_local(local: Option<NodeRun>) -> oneshot::Receiver<Vec<NodeRun>> {
    let (caller, result) = oneshot::channel();
    // This cannot fail, because the receiver is still here.
    caller.send(Vec::from_iter(local)).ok();
    result
}

fn finish(request: Request<Query, Option<GroupRun>>, snapshot: &Snapshot) {
    let mut runs = Vec::from_iter(request.context.local);
    for (node, run) in request.replies {
        if let Some(run) = run {
            runs.push(NodeRun { node: snapshot.name(node), run });
        }
    }
    // The client may have disconnected.
    request.context.caller.send(runs).ok();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{B, C, Fixture, sent, three_nodes, web};

    fn setup() -> (Fixture, RunQueries) {
        let mut node = Fixture::new(&three_nodes());
        node.runs.insert(web(), GroupRun::default());
        (node, RunQueries::default())
    }

    fn reply(number: u64) -> PeerMessage {
        PeerMessage::RunReply { number, run: Some(GroupRun::default()) }
    }

    /// Returns the nodes in a query's result, once the query has finished.
    fn nodes(result: &mut oneshot::Receiver<Vec<NodeRun>>) -> Option<String> {
        Some(result.try_recv().ok()?.into_iter().map(|run| run.node).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_query_finishes_when_every_node_has_replied_once() {
        let (mut node, mut queries) = setup();
        let (mut result, actions) = node.call(|context| queries.begin(&web(), context));
        let [(B, PeerMessage::RunQuery { number, .. }), (C, _)] = sent(actions)[..] else {
            panic!("expected two queries")
        };
        node.receive(&mut queries, B, reply(number));
        node.receive(&mut queries, B, reply(number));
        assert_eq!(nodes(&mut result), None);
        node.receive(&mut queries, C, PeerMessage::RunReply { number, run: None });
        assert_eq!(nodes(&mut result).unwrap(), "a b");
    }

    #[test]
    fn a_node_that_does_not_reply_in_time_is_left_out() {
        let (mut node, mut queries) = setup();
        let (mut result, actions) = node.call(|context| queries.begin(&web(), context));
        let [(B, PeerMessage::RunQuery { number, .. }), (C, _)] = sent(actions)[..] else {
            panic!("expected two queries")
        };
        node.receive(&mut queries, C, reply(number));
        assert_eq!(queries.deadline(), Some(node.now + baton_cluster::time::nanos(TIMEOUT)));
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
