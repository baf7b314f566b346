//! Sends `baton resource restart`, `baton resource reload` and `baton group cleanup` to the nodes
//! concerned, executes them there, and collects the answers.

use std::{collections::BTreeSet, time::Duration};

use tokio::sync::oneshot;

use super::executions::{Admission, Executions};
use crate::{
    components::{Action, Component, Context, Event},
    executor::{self, Job, Ticket},
    node::Snapshot,
    peer_message::PeerMessage,
};
use baton_api::resource_request::{CommandIdentity, ResourceRequest};
use baton_cluster::{
    exchange::{Exchange, Request},
    health::catalog,
    ids::{GroupId, Nanos, VoterId},
    protocol::Protocol,
    time::Instant,
};
use baton_config::ClusterConfig;
use baton_node::GroupEvent;
use baton_resources::ReloadStep;
use baton_telemetry::notice::{Notice, NoticeKind};

const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of an operation that has no configurable timeout, apart from the time for loading files.
const BUILT_IN_TIMEOUT: Duration = Duration::from_secs(30);
/// The most requests that wait for answers.
const PENDING_MAX: usize = 16;

/// What a node has done, or why it has not.
pub type Answer = Result<String, String>;

/// Returns how long the nodes may take to execute a request.
fn timeout(cluster: &ClusterConfig, request: &ResourceRequest) -> Duration {
    let resources = cluster.groups.get(request.group()).into_iter().flat_map(|group| &group.resources);
    let restart_all: Nanos = resources.map(|resource| resource.stop_timeout_ns + resource.start_timeout_ns).sum();
    let loading = cluster.groups.get(request.group()).map(baton_config::Group::reload_timeout).unwrap_or_default();
    match request {
        ResourceRequest::Cleanup { .. } => CLEANUP_TIMEOUT,
        ResourceRequest::Reload { step: ReloadStep::Validate, .. } => BUILT_IN_TIMEOUT + loading,
        ResourceRequest::Reload { .. } | ResourceRequest::Restart { .. } | ResourceRequest::Replica { .. } => {
            Duration::from_nanos(restart_all) + 2 * BUILT_IN_TIMEOUT + loading
        }
    }
}

#[derive(Debug)]
pub struct ResourceRequests {
    /// The requests of this machine's operators that wait for answers.
    exchange: Exchange<oneshot::Sender<Answer>, Answer>,
    executions: Executions,
}

impl Default for ResourceRequests {
    fn default() -> Self {
        Self { exchange: Exchange::new(PENDING_MAX), executions: Executions::default() }
    }
}

impl ResourceRequests {
    /// Begins a request of an operator on this machine. It succeeds if any node succeeds.
    pub fn begin(
        &mut self,
        request: &ResourceRequest,
        command: Option<&CommandIdentity>,
        context: &mut Context<'_>,
    ) -> Result<oneshot::Receiver<Answer>, String> {
        let nodes = recipients(context.snapshot, request)?;
        let now = Instant::from_nanos(context.now);
        let timeout = timeout(&context.snapshot.config().shared, request);
        let (caller, result) = oneshot::channel();
        let number = self.exchange.begin(now, timeout, nodes.clone(), caller).map_err(|full| full.to_string())?;
        for node in nodes {
            if node == context.snapshot.me() {
                self.execute(request, command, Ticket { requester: node, number }, context);
            } else {
                context.send(
                    node,
                    PeerMessage::ResourceRequest { number, request: request.clone(), command: command.cloned() },
                );
            }
        }
        self.update(context);
        Ok(result)
    }

    /// Executes a request on this node. The reconciler answers a restart or a reload when it is
    /// done.
    fn execute(
        &mut self,
        request: &ResourceRequest,
        command: Option<&CommandIdentity>,
        ticket: Ticket,
        context: &mut Context<'_>,
    ) {
        let (group, resource, action) = match request.clone() {
            ResourceRequest::Restart { group, resource } => (group, resource, executor::Action::Restart),
            ResourceRequest::Reload { group, resource, step, .. } => (group, resource, executor::Action::Reload(step)),
            ResourceRequest::Replica { group, resource, operation, .. } => {
                (group, resource, executor::Action::Replica(operation))
            }
            ResourceRequest::Cleanup { group, resource } => {
                let done = clean_up(group, resource, context);
                return self.answer(ticket, Ok(done), context);
            }
        };
        if let Some(command) = command {
            match self.executions.admission(context.snapshot, command, request) {
                Admission::Execute => {}
                Admission::Wait => return self.executions.add_repetition(command, request, ticket),
                Admission::Answer(answer) => return self.answer(ticket, answer, context),
            }
        }
        // A refusal is not remembered, because it has changed nothing.
        if let Err(reason) = check_operation(context.snapshot, &group, &resource, action) {
            return self.answer(ticket, Err(reason), context);
        }
        if let Some(command) = command {
            self.executions.begin(command, request, ticket);
        }
        context.act(Action::Job(Job::Operate { group, resource, action, ticket }));
    }

    fn answer(&mut self, Ticket { requester, number }: Ticket, answer: Answer, context: &mut Context<'_>) {
        if requester == context.snapshot.me() {
            self.record_answer(requester, number, answer, context.snapshot);
        } else {
            context.send(requester, PeerMessage::ResourceReply { number, answer });
        }
    }

    fn record_answer(&mut self, from: VoterId, number: u64, answer: Answer, snapshot: &Snapshot) {
        if let Some(request) = self.exchange.record(from, number, answer) {
            finish(request, snapshot);
        }
    }
}

impl Component for ResourceRequests {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        match event {
            Event::ResourceRequestDone(ticket, answer) => {
                self.answer(*ticket, answer.clone(), context);
                for repetition in self.executions.finish(*ticket, answer) {
                    self.answer(repetition, answer.clone(), context);
                }
            }
            Event::Peer(from, message) => match &**message {
                PeerMessage::ResourceRequest { number, request, command } => {
                    self.execute(request, command.as_ref(), Ticket { requester: *from, number: *number }, context);
                }
                PeerMessage::ResourceReply { number, answer } => {
                    self.record_answer(*from, *number, answer.clone(), context.snapshot)
                }
                _ => {}
            },
            _ => {}
        }
    }

    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        let hopeless =
            self.exchange.end_if(|request| request.missing.iter().all(|node| snapshot.is_unreachable(*node)));
        let expired = self.exchange.expire(Instant::from_nanos(context.now));
        for request in hopeless.into_iter().chain(expired) {
            finish(request, snapshot);
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        self.exchange.deadline().map(Instant::as_nanos)
    }
}

/// Tells the operator what each node has answered, or why it has not.
fn finish(request: Request<oneshot::Sender<Answer>, Answer>, snapshot: &Snapshot) {
    let mut answers = request.replies;
    for node in request.missing {
        let reason = if snapshot.is_unreachable(node) {
            "unreachable"
        } else {
            "timed out; the node may still be working, or may run an older version of Baton"
        };
        answers.insert(node, Err(reason.to_owned()));
    }
    let lines = answers.iter().map(|(node, Ok(text) | Err(text))| format!("{}: {text}", snapshot.name(*node)));
    let text = lines.collect::<Vec<_>>().join("; ");
    let result = if answers.values().any(Result::is_ok) { Ok(text) } else { Err(text) };
    // The client may have disconnected.
    request.context.send(result).ok();
}

/// Returns the nodes that must execute a request.
fn recipients(snapshot: &Snapshot, request: &ResourceRequest) -> Result<BTreeSet<VoterId>, String> {
    let group = request.group();
    let Some((state, configured)) =
        snapshot.core.state().groups.get(group).zip(snapshot.config().shared.groups.get(group))
    else {
        return Err(format!("group {group} is not in the cluster state yet; see `baton status`"));
    };
    let involved = match request {
        ResourceRequest::Replica { node, .. } => [Some(*node), state.owner],
        // An older agent would report a restart without making one.
        ResourceRequest::Restart { resource, .. } if snapshot.core.state().replica_set(group, resource).is_some() => {
            [state.owner, None]
        }
        _ => [None, None],
    };
    for node in involved.into_iter().flatten() {
        if node != snapshot.me() && !snapshot.supports(node, Protocol::DATABASE_COPIES) {
            return Err(format!(
                "{} is unreachable, or runs an older version of Baton; see `baton status`",
                snapshot.name(node)
            ));
        }
    }
    match request {
        ResourceRequest::Restart { .. } => match state.owner {
            Some(owner) => Ok(BTreeSet::from([owner])),
            None => Err(format!("group {group} is not running on any node; see `baton explain {group}`")),
        },
        ResourceRequest::Reload { node, .. } | ResourceRequest::Replica { node, .. } => Ok(BTreeSet::from([*node])),
        ResourceRequest::Cleanup { .. } => Ok(configured.nodes.iter().copied().collect()),
    }
}

fn check_operation(
    snapshot: &Snapshot,
    group: &GroupId,
    resource: &str,
    action: executor::Action,
) -> Result<(), String> {
    let core = &snapshot.core;
    let owns = snapshot.owned_epoch(group).is_some();
    // Such a resource runs whatever the group does, and its reload may be what a start is waiting for.
    let runs_anyway = action != executor::Action::Restart
        && snapshot.config().shared.groups.get(group).is_some_and(|group| group.runs_on_standbys(resource));
    if !core.settings().may_run(group) {
        Err(format!("this node's configuration does not allow it to run {group}"))
    } else if action == executor::Action::Restart && !owns {
        Err(format!("this node no longer owns {group}; run the command again"))
    } else if matches!(action, executor::Action::Replica(_)) && owns {
        Err(format!("this node has the primary; run `baton move {group}` first"))
    } else if owns && !core.is_running(group) && !runs_anyway {
        Err(format!("{group} is starting or stopping; try again when it has finished"))
    } else if core.state().unmanaged(group).contains(resource) {
        Err(format!("{group}/{resource} is unmanaged; run `baton resource manage {group} {resource}` first"))
    } else {
        Ok(())
    }
}

/// Clears the failures of a group or of one of its resources, and describes what that changes.
fn clean_up(group: GroupId, resource: Option<String>, context: &mut Context<'_>) -> String {
    let run = context.runs.get(&group);
    let is_selected = |name: &str| resource.as_ref().is_none_or(|selected| selected == name);
    let states = run.into_iter().flat_map(|run| &run.resources).filter(|state| is_selected(&state.name));
    let mut done = match states.map(|state| state.failures).sum::<u32>() {
        0 => Vec::new(),
        1 => vec!["cleared 1 failure".to_owned()],
        failures => vec![format!("cleared {failures} failures")],
    };
    let conditions = context.snapshot.core.conditions_of(context.snapshot.me());
    let has_crashed = conditions.iter().any(|(held, _)| {
        held.condition.is(&catalog::SERVICE_CRASHED) && held.condition.subject.group() == Some(&group.0)
    });
    // A copy of the core shows what the cleanup will do to the real one.
    if has_crashed || context.snapshot.core.clone().cleanup(context.now, &group) {
        done.push("the node is eligible again".to_owned());
    }
    if run.is_some_and(|run| run.blocked.is_some()) {
        done.push("retrying the failed stop".to_owned());
    }
    let text = if done.is_empty() { "nothing to clean up".to_owned() } else { done.join(", ") };
    let notice = Notice::for_group(NoticeKind::CleanedUp, &group, &*text);
    context.act(Action::Notice(Notice { resource: resource.clone(), ..notice }));
    context.act(Action::Job(Job::Cleanup(group.clone(), resource)));
    context.act(Action::Group(group, GroupEvent::Cleanup));
    text
}

#[cfg(test)]
mod tests;
