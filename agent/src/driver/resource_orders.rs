//! Sends `baton resource restart`, `baton resource reload` and `baton group cleanup` to the nodes concerned, and collects their answers.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use super::Driver;
use crate::{
    executor::{Action, Job, Ticket},
    peer_message::PeerMessage,
};
use baton_api::resource_request::ResourceRequest;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos, VoterId};
use baton_config::ClusterConfig;
use baton_resources::ReloadStep;
use baton_telemetry::notice::{Notice, NoticeKind};

/// How long the other nodes may take to answer.
const TIMEOUT: Nanos = 2_000 * MILLISECOND;
/// The time for an operation on HAProxy or the addresses, which have no configurable timeouts.
const BUILT_IN_TIME: Nanos = 30_000 * MILLISECOND;
/// How many requests may wait for answers.
const OPEN_MAX: usize = 16;

/// What a node answers: what it does, or why not.
pub type Answer = Result<String, String>;

/// How long the nodes may take to carry out an order.
pub fn order_timeout(shared: &ClusterConfig, order: &ResourceRequest) -> Nanos {
    let resources = shared.groups.get(order.group()).into_iter().flat_map(|group| &group.resources);
    let restart_all: Nanos = resources.map(|resource| resource.stop_timeout_ns + resource.start_timeout_ns).sum();
    match order {
        ResourceRequest::Cleanup { .. } => TIMEOUT,
        ResourceRequest::Reload { step: ReloadStep::Validate, .. } => BUILT_IN_TIME,
        ResourceRequest::Reload { .. } | ResourceRequest::Restart { .. } => restart_all + 2 * BUILT_IN_TIME,
    }
}

/// The requests of this machine's operators that wait for other nodes.
#[derive(Debug, Default)]
pub struct PendingResourceOrders {
    open: BTreeMap<u64, PendingResourceOrder>,
    /// The number of the last one.
    last: u64,
}

#[derive(Debug)]
struct PendingResourceOrder {
    reply: oneshot::Sender<Answer>,
    waiting: BTreeSet<VoterId>,
    answers: BTreeMap<VoterId, Answer>,
    until: Nanos,
}

impl PendingResourceOrders {
    /// When the next one is answered with what there is.
    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.open.values().map(|m| m.until).min()
    }
}

impl Driver {
    /// Somebody asks this machine's agent for it.
    pub(super) fn begin_resource_order(
        &mut self,
        now: Nanos,
        resource_order: &ResourceRequest,
        reply: oneshot::Sender<Answer>,
    ) {
        let concerned = match self.concerned(resource_order) {
            Ok(concerned) if self.waiting.resource_orders.open.len() < OPEN_MAX => concerned,
            Ok(_) => {
                return drop(
                    reply.send(Err(format!("too many pending requests (the limit is {OPEN_MAX}); try again"))),
                );
            }
            Err(why) => return drop(reply.send(Err(why))),
        };
        self.waiting.resource_orders.last += 1;
        let number = self.waiting.resource_orders.last;
        let until = now + order_timeout(&self.facts.config.shared, resource_order);
        let waiting = concerned.iter().copied().collect();
        let pending = PendingResourceOrder { reply, waiting, answers: BTreeMap::new(), until };
        self.waiting.resource_orders.open.insert(number, pending);
        for node in concerned {
            if node == self.me {
                self.resource_order(now, resource_order, Ticket { requester: node, number });
            } else {
                self.send(node, &PeerMessage::ResourceRequest { number, request: resource_order.clone() });
            }
        }
        self.end_resource_orders(now);
    }

    /// Gives this node's answer to whoever gave the order.
    pub(super) fn answer_order(&mut self, now: Nanos, Ticket { requester: asker, number }: Ticket, answer: Answer) {
        if asker == self.me {
            self.resource_order_answered(now, asker, number, answer);
        } else {
            self.send(asker, &PeerMessage::ResourceReply { number, answer });
        }
    }

    /// Another node has answered.
    pub(super) fn resource_order_answered(&mut self, now: Nanos, from: VoterId, number: u64, answer: Answer) {
        if let Some(pending) = self.waiting.resource_orders.open.get_mut(&number)
            && pending.waiting.remove(&from)
        {
            pending.answers.insert(from, answer);
            self.end_resource_orders(now);
        }
    }

    /// Answers what is complete, or has waited for long enough.
    pub(super) fn end_resource_orders(&mut self, now: Nanos) {
        let is_silent = |node: &VoterId| self.core.unreachable_mask() & node.bit() != 0;
        let over = |m: &PendingResourceOrder| m.waiting.iter().all(is_silent) || m.until <= now;
        let done: Vec<u64> =
            self.waiting.resource_orders.open.iter().filter(|(_, m)| over(m)).map(|(number, _)| *number).collect();
        for number in done {
            let Some(mut pending) = self.waiting.resource_orders.open.remove(&number) else { continue };
            for node in pending.waiting {
                let late = "timed out; the node may still be working, or may run an older version of Baton";
                pending.answers.insert(node, Err(if is_silent(&node) { "unreachable" } else { late }.to_owned()));
            }
            let said = pending.answers.iter().map(|(node, answer)| {
                let (Ok(text) | Err(text)) = answer;
                format!("{}: {text}", self.facts.config.shared.name_of(*node))
            });
            let text = said.collect::<Vec<_>>().join("; ");
            let any = pending.answers.values().any(Result::is_ok);
            // Whoever asked may have given up.
            drop(pending.reply.send(if any { Ok(text) } else { Err(text) }));
        }
    }

    /// Whose matter it is.
    fn concerned(&self, resource_order: &ResourceRequest) -> Result<Vec<VoterId>, String> {
        let group = resource_order.group();
        let (Some(state), Some(configured)) =
            (self.core.state().groups.get(group), self.facts.config.shared.groups.get(group))
        else {
            return Err(format!("group {group} is not in the cluster state yet; see `baton status`"));
        };
        match resource_order {
            ResourceRequest::Restart { .. } => match state.owner {
                Some(owner) => Ok(vec![owner]),
                None => Err(format!("group {group} is not running on any node; see `baton explain {group}`")),
            },
            ResourceRequest::Reload { node, .. } => Ok(vec![*node]),
            ResourceRequest::Cleanup { .. } => Ok(configured.nodes.clone()),
        }
    }

    /// Carries out an order on this node. The executor answers a restart or a reload when it is done.
    pub(super) fn resource_order(&mut self, now: Nanos, resource_order: &ResourceRequest, ticket: Ticket) {
        let (group, resource, action) = match resource_order {
            ResourceRequest::Restart { group, resource } => (group, resource, Action::Restart),
            ResourceRequest::Reload { group, resource, step, .. } => (group, resource, Action::Reload(*step)),
            ResourceRequest::Cleanup { group, resource } => {
                let done = self.clean_up(now, group, resource.as_deref());
                return self.answer_order(now, ticket, Ok(done));
            }
        };
        match self.may_operate(group, resource, action) {
            Ok(()) => {
                self.executor.send(Job::Operate { group: group.clone(), resource: resource.clone(), action, ticket });
            }
            Err(why) => self.answer_order(now, ticket, Err(why)),
        }
    }

    fn may_operate(&self, group: &GroupId, resource: &str, action: Action) -> Result<(), String> {
        let state = self.core.state();
        let owns = self.owned_epoch(group).is_some();
        if !self.core.settings().may_run(group) {
            Err(format!("this node's configuration does not allow it to run {group}"))
        } else if action == Action::Restart && !owns {
            Err(format!("this node no longer owns {group}; run the command again"))
        } else if owns && !self.core.is_running(group) {
            Err(format!("{group} is starting or stopping; try again when it has finished"))
        } else if state.unmanaged(group).contains(resource) {
            Err(format!("{group}/{resource} is unmanaged; run `baton resource manage {group} {resource}` first"))
        } else {
            Ok(())
        }
    }

    fn clean_up(&mut self, now: Nanos, group: &GroupId, resource: Option<&str>) -> String {
        let run = self.observed.runs.get(group);
        let blocked = run.is_some_and(|run| run.blocked.is_some());
        let concerns = |name: &str| resource.is_none_or(|wanted| wanted == name);
        let states = run.into_iter().flat_map(|run| &run.resources).filter(|r| concerns(&r.name));
        let failures: u32 = states.map(|r| r.failures).sum();
        self.executor.send(Job::Cleanup(group.clone(), resource.map(str::to_owned)));
        let mut done = Vec::new();
        if failures > 0 {
            done.push(format!("cleared {failures} failure{}", if failures == 1 { "" } else { "s" }));
        }
        if self.core.cleanup(now, group) {
            done.push("the node is eligible again".to_owned());
        }
        if blocked {
            done.push("retrying the failed stop".to_owned());
        }
        let text = if done.is_empty() { "nothing to clean up".to_owned() } else { done.join(", ") };
        let notice = Notice::for_group(NoticeKind::CleanedUp, group, &*text);
        self.recorder.notice(Notice { resource: resource.map(str::to_owned), ..notice });
        text
    }
}
