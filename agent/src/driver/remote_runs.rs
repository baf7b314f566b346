//! The driver's part of showing how a group runs on its other nodes: they are asked, and what they say is put together.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use super::Driver;
use crate::peer_message::PeerMessage;
use baton_api::status::NodeRun;
use baton_cluster::{
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    protocol::Protocol,
};
use baton_telemetry::run::GroupRun;

/// How long the other nodes may take to answer.
const TIMEOUT: Nanos = 500 * MILLISECOND;
/// How many questions may wait for answers; more are answered with what is known here.
const OPEN_MAX: usize = 64;

/// The questions of this machine's clients that wait for other nodes.
#[derive(Debug, Default)]
pub struct RunQueries {
    open: BTreeMap<u64, RunQuery>,
    /// The number of the last one.
    last: u64,
}

#[derive(Debug)]
struct RunQuery {
    reply: oneshot::Sender<Vec<NodeRun>>,
    waiting: BTreeSet<VoterId>,
    found: Vec<NodeRun>,
    until: Nanos,
}

impl RunQueries {
    /// When the next one is answered with what there is.
    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.open.values().map(|i| i.until).min()
    }
}

impl Driver {
    /// Somebody wants to know how a group runs, wherever it does.
    pub(super) fn query_runs(&mut self, now: Nanos, group: &GroupId, reply: oneshot::Sender<Vec<NodeRun>>) {
        let nodes = self.facts.config.shared.groups.get(group).map_or(&[][..], |g| &g.nodes[..]);
        let silent = self.core.unreachable_mask();
        // One of an earlier version could not read the question.
        let answers = |n: &VoterId| {
            silent & n.bit() == 0 && self.core.report_of(*n).is_some_and(|report| report.protocol >= Protocol::RELEASED)
        };
        let mut waiting: BTreeSet<VoterId> = nodes.iter().copied().filter(|n| *n != self.me && answers(n)).collect();
        if self.waiting.run_queries.open.len() >= OPEN_MAX {
            waiting.clear();
        }
        self.waiting.run_queries.last += 1;
        let number = self.waiting.run_queries.last;
        for node in &waiting {
            self.send(*node, &PeerMessage::RunQuery { number, group: group.clone() });
        }
        let query = RunQuery { reply, waiting, found: self.node_runs(group), until: now + TIMEOUT };
        self.waiting.run_queries.open.insert(number, query);
        self.end_run_queries(now);
    }

    /// Another node has answered; `None`: nothing of the group has run there.
    pub(super) fn run_answered(&mut self, now: Nanos, from: VoterId, number: u64, run: Option<GroupRun>) {
        let node = self.facts.config.shared.name_of(from).to_string();
        if let Some(query) = self.waiting.run_queries.open.get_mut(&number)
            && query.waiting.remove(&from)
        {
            query.found.extend(run.map(|run| NodeRun { node, run }));
            self.end_run_queries(now);
        }
    }

    /// Answers what is complete, or has waited for long enough.
    pub(super) fn end_run_queries(&mut self, now: Nanos) {
        let over = |i: &RunQuery| i.waiting.is_empty() || i.until <= now;
        let done: Vec<u64> =
            self.waiting.run_queries.open.iter().filter(|(_, i)| over(i)).map(|(number, _)| *number).collect();
        for query in done.iter().filter_map(|number| self.waiting.run_queries.open.remove(number)) {
            // Whoever asked may have given up.
            drop(query.reply.send(query.found));
        }
    }
}
