//! Handles the requests that arrive on the control socket and over HTTP.
//!
//! Queries read a snapshot. Only the commands themselves go to the core thread.

mod authorization;
mod command_log;
mod confirmation;
mod lost_peer;
mod move_plan;
mod move_requests;

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use self::move_plan::Plan;
use crate::{
    lifecycle::reload::{self, Method, ReloadRequest},
    reports::Reports,
    rollout::Rollouts,
};
use baton_api::{
    Backend, Prediction, RequestError,
    protocol::{ErrorKind, MissingMember, new_command_id},
    resource_request::{CommandIdentity, ResourceRequest},
    status::{NodeRun, StatusReport},
};
use baton_cluster::{
    core::RequestRefused,
    entry::{Attribute, Purpose, RevisionEntry},
    ids::{CommandId, GroupId, Nanos, VoterId},
    message::AdminRequest,
    names,
    storage_requests::{StorageRequest, StorageRequestRefused},
};
use baton_config::{Announce, Config};
use baton_host::{causes::causes, tasks::spawn_blocking};
use baton_node::Input;
use baton_quorum::Formation;
use baton_resources::{fencing::device::KeptOff, ocf::peers::Peers};
use baton_rollout::protocol::{MemberReply, MemberRequest, Record};
use baton_serving::{
    configuration::active::ConfigStore,
    groups::attributes,
    health::local::LocalHealth,
    network::forwarded_flows::Sampler,
    node::{NodeHandle, RESPONSE_TIMEOUT, Snapshot, in_time, timed_out},
    peer_message::PeerMessage,
};
use baton_telemetry::{
    event::Event,
    history::History,
    metrics::MetricsSnapshot,
    notice::Notice,
    recorder::{MoveRequest, Recorder},
};

/// How long a request waits for a transient obstacle to pass before it is refused.
const TRANSIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client waits for a new log entry. The states of resources change without one.
const CHANGE_TIMEOUT: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of a storage request. The core gives up earlier, unless it is stuck.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a new cluster to form. This is enough if all members are running.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The agent as its servers see it.
pub struct AdminService {
    pub store: ConfigStore,
    pub node: NodeHandle,
    pub reports: Arc<dyn Reports>,
    pub history: History,
    pub recorder: Recorder,
    pub formation: Formation,
    pub reloads: mpsc::UnboundedSender<ReloadRequest>,
    pub kept_off: KeptOff,
    pub routers: Arc<Sampler>,
    pub health: Arc<LocalHealth>,
    pub rollouts: Arc<Rollouts>,
}

impl AdminService {
    fn name(&self, member: VoterId) -> Arc<str> {
        self.config().shared.name_of(member)
    }

    /// Returns the first snapshot on which a prediction is final, or the last one after a few
    /// seconds. An agent that has just started cannot steer yet, for example.
    async fn snapshot_when(&self, is_final: impl Fn(&Snapshot) -> bool) -> Result<Arc<Snapshot>, RequestError> {
        self.routers.refresh().await;
        match timeout(TRANSIENT_TIMEOUT, self.node.wait_for(is_final)).await {
            Ok(snapshot) => Ok(snapshot),
            Err(_) => in_time(self.node.snapshot()).await,
        }
    }

    /// Gives an agent that has just started the time to replay its log.
    async fn current_snapshot(&self) -> Result<Arc<Snapshot>, RequestError> {
        match in_time(self.node.wait_for(Snapshot::is_current)).await {
            Ok(snapshot) => Ok(snapshot),
            Err(_) => self.explain_refusal(Err(RequestRefused::NoLeader)).await,
        }
    }

    /// Returns what a request would do.
    async fn plan(&self, request: &AdminRequest) -> Result<Plan, RequestError> {
        let is_final = |snapshot: &Snapshot| match Plan::for_request(snapshot, request) {
            Ok(plan) => plan.is_final(),
            Err(refused) => !refused.is_temporary(),
        };
        self.explain_refusal(Plan::for_request(&*self.snapshot_when(is_final).await?, request)).await
    }

    /// Adds the cause and the next step to the core's refusal.
    async fn explain_refusal<T>(&self, response: Result<T, RequestRefused>) -> Result<T, RequestError> {
        let refused = match response {
            Ok(value) => return Ok(value),
            Err(refused) => refused,
        };
        let kind = match refused {
            RequestRefused::NoLeader => ErrorKind::NoQuorum,
            RequestRefused::TimedOut => ErrorKind::Timeout,
            _ => ErrorKind::Refused,
        };
        let RequestRefused::Ineligible { group, node, reason, refuses, can_be_forced, .. } = &refused else {
            return Err(RequestError { kind, code: refused.code(), message: refused.to_string() });
        };
        let name = self.name(*node);
        let next = if *refuses {
            // Only the node itself knows what failed.
            let runs = self.group_runs(group.clone()).await;
            let failure = runs.iter().find(|run| run.node == *name).and_then(|run| run.run.failure());
            let failure = failure.map_or_else(String::new, |failure| format!(" ({failure})"));
            format!("{failure}; fix the cause, then run `baton group cleanup {group}`")
        } else if *can_be_forced {
            "; fix the cause, or add --force".to_owned()
        } else {
            "; fix the cause or choose another node".to_owned()
        };
        Err(RequestError {
            kind,
            code: refused.code(),
            message: format!("cannot move {group} to {name}: {reason}{next}"),
        })
    }

    /// Passes a command to the core, without the checks of [`Backend::submit`].
    pub async fn submit_unchecked(&self, id: Option<CommandId>, request: AdminRequest) -> Result<(), RequestError> {
        let id = id.unwrap_or_else(new_command_id);
        let outcome = self.node.request(|reply| Input::Request(id, request, reply)).await;
        self.explain_refusal(outcome.unwrap_or(Err(RequestRefused::TimedOut))).await
    }
}

impl Backend for AdminService {
    fn config(&self) -> Arc<Config> {
        self.store.config()
    }

    fn history(&self) -> &History {
        &self.history
    }

    async fn ensure_formed(&self) -> Result<(), RequestError> {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        // The socket opens before the agent knows whether it has to wait for the other members.
        while self.node.latest().is_none() && Instant::now() < deadline {
            sleep(RETRY_INTERVAL).await;
        }
        let Some(missing) = self.formation.waiting_for() else { return Ok(()) };
        let message = if missing.is_empty() {
            "this member has no cluster state and cannot join yet; see the agent log".to_owned()
        } else if let Some(other) = self.dispensable_peer().map(|other| self.name(other)) {
            format!(
                "cluster is not formed yet: waiting for {other}. If {other} is lost, serve without it by running \
                 `baton fence confirm {other} --forget`"
            )
        } else {
            format!("cluster is not formed yet: waiting for {}", names::list(missing))
        };
        // Scripts recognize this situation by the exit code of a timeout.
        Err(RequestError::new(ErrorKind::Timeout, message))
    }

    async fn remote_events(&self) -> (Vec<Event>, Vec<MissingMember>) {
        let snapshot = timeout(FORMATION_TIMEOUT, self.node.snapshot()).await.ok();
        let obstacle = |peer| snapshot.as_ref().map_or(Some("not connected yet"), |it| it.event_obstacle(peer));
        let sources = self.config().peers().map(|peer| (peer.id, obstacle(peer.id))).collect();
        self.reports.events_of(sources).await
    }

    fn announce_move(&self, request: MoveRequest) {
        if let Some(snapshot) = self.node.latest() {
            let message = PeerMessage::MoveRequest(request.clone());
            snapshot.event_receivers().for_each(|peer| self.node.send_message(peer, &message));
        }
        self.recorder.request(request);
    }

    fn record(&self, notice: Notice) {
        self.recorder.notice(notice);
    }

    async fn status(&self) -> Result<StatusReport, RequestError> {
        self.reports.complete_status().await
    }

    fn serves_here(&self, group: &GroupId) -> bool {
        self.node.board.latest().is_some_and(|facts| facts.serves_now(group))
    }

    async fn group_runs(&self, group: GroupId) -> Vec<NodeRun> {
        let runs = self.node.call(move |components, context| components.run_queries.begin(&group, context)).await;
        runs.await.unwrap_or_default()
    }

    async fn overview(&self) -> Result<(StatusReport, MetricsSnapshot), RequestError> {
        self.reports.overview().await
    }

    async fn is_applied(&self, id: &CommandId) -> Result<bool, RequestError> {
        let snapshot = self.current_snapshot().await?;
        Ok(snapshot.core.state().commands.get(id).is_some_and(|record| record.applied.is_some()))
    }

    async fn changed(&self) {
        let before = self.node.latest().map(|snapshot| snapshot.core.state().applied);
        tokio::select! {
            _ = self.node.wait_for(|snapshot| Some(snapshot.core.state().applied) != before) => {}
            () = sleep(CHANGE_TIMEOUT) => {}
        }
    }

    async fn submit(&self, id: Option<CommandId>, request: AdminRequest) -> Result<String, RequestError> {
        if let Some(already_there) = self.check_target(&request).await? {
            return Ok(already_there);
        }
        if matches!(request, AdminRequest::Voter { .. } | AdminRequest::Replace { .. }) {
            self.authorize().await?;
        }
        // An owner regains its ranks within a second, unless a node is missing. The move then
        // proceeds anyway, and the status warns when no rank is left.
        if self.config().shared.groups.values().any(|group| group.announce == Announce::Bgp) {
            let regained = self.node.wait_for(|snapshot| move_plan::leaves_ranks(snapshot, &request));
            drop(timeout(TRANSIENT_TIMEOUT, regained).await);
        }
        if let AdminRequest::Move { group, to, force: false } = &request {
            self.plan(&request).await?.ensure_lossless("")?;
            self.require_working_target(group, *to).await?;
        }
        let confirmation = confirmation::describe(&self.config().shared, &request);
        self.submit_unchecked(id, request).await.map(|()| confirmation)
    }

    async fn dry_run(&self, request: AdminRequest) -> Result<Prediction, RequestError> {
        self.predict(request).await
    }

    async fn check_lossless_release(&self, node: VoterId, group: Option<GroupId>) -> Result<(), RequestError> {
        let plans = |snapshot: &Snapshot| Plan::for_release(snapshot, node, group.as_ref());
        let snapshot = self.snapshot_when(|snapshot| plans(snapshot).iter().all(|(_, plan)| plan.is_final())).await?;
        plans(&snapshot).iter().try_for_each(|(group, plan)| plan.ensure_lossless(&format!("{group}: ")))?;
        self.require_working_standby(node, group.as_ref()).await
    }

    async fn query_storage(&self, group: GroupId, request: StorageRequest) -> Result<String, RequestError> {
        let text = match &request {
            StorageRequest::Outdate { replica } => {
                format!("{} cannot run {group} until its replica is in sync", self.name(*replica))
            }
            StorageRequest::Claim { client, .. } => format!("{client} may write to the storage of {group}"),
        };
        let response = timeout(STORAGE_TIMEOUT, self.node.request_storage(group, request)).await;
        response.unwrap_or(Err(StorageRequestRefused::TimedOut)).map(|()| text).map_err(|refused| {
            let kind = match refused {
                StorageRequestRefused::TimedOut => ErrorKind::NoQuorum,
                StorageRequestRefused::Busy => ErrorKind::Busy,
                StorageRequestRefused::NotOwner(_)
                | StorageRequestRefused::NotListed(_)
                | StorageRequestRefused::Refused(_) => ErrorKind::Refused,
            };
            RequestError::new(kind, causes(&refused))
        })
    }

    async fn confirm_peer_off(&self, node: VoterId, force: bool) -> Result<String, RequestError> {
        self.continue_without(node, force).await
    }

    async fn keep_off(&self, node: VoterId) -> Result<String, RequestError> {
        let name = self.name(node);
        if !self.config().shared.fence_devices.is_empty() {
            let kept_off = self.kept_off.clone();
            let recorded = spawn_blocking(move || kept_off.add(node)).await.map_err(std::io::Error::other).flatten();
            recorded.map_err(|error| format!("cannot record in `data_dir` that {name} must stay off: {error}"))?;
            // The next report carries the change to the other members.
            self.node.wake();
        }
        Ok(format!("{name} stays off until an operator powers it on"))
    }

    async fn peers(&self) -> Peers {
        attributes::peers(&*self.node.snapshot().await)
    }

    async fn set_attribute(&self, attribute: Attribute) -> Result<String, RequestError> {
        let stored = self.node.commit_in_time(attributes::set(&self.node, attribute)).await?;
        stored
            .map(|()| "attribute stored".to_owned())
            .map_err(|message| RequestError::new(ErrorKind::NoQuorum, message))
    }

    async fn record_begun(&self, id: CommandId) -> Result<CommandIdentity, RequestError> {
        command_log::record_begun(&self.node, id).await
    }

    async fn record_succeeded(&self, id: CommandId) {
        command_log::record_succeeded(&self.node, id).await;
    }

    async fn resource_command(
        &self,
        command: Option<CommandIdentity>,
        request: ResourceRequest,
    ) -> Result<String, RequestError> {
        let begin = self
            .node
            .call(move |components, context| components.resource_requests.begin(&request, command.as_ref(), context));
        let answer = in_time(begin).await??;
        let Ok(answer) = answer.await else {
            // The agent is exiting or reloading. A client repeats its command when the connection
            // closes, which an immediate error would prevent.
            sleep(RESPONSE_TIMEOUT).await;
            return Err(timed_out());
        };
        Ok(answer?)
    }

    async fn restart(&self, timeout: Nanos, exit: bool) -> Result<String, RequestError> {
        reload::request(&self.reloads, Method::Restart { timeout, exit }, None).await
    }

    async fn reconfigure(&self) -> Result<String, RequestError> {
        reload::request(&self.reloads, Method::InProcess, None).await
    }

    async fn revisions(&self) -> Result<Record, RequestError> {
        Ok(self.rollouts.record(&*self.current_snapshot().await?))
    }

    async fn revise(&self, entry: RevisionEntry) -> Result<(), RequestError> {
        // The nodes verify the signature of a revision, but not the change of members that may come with it.
        if !matches!(&entry, RevisionEntry::Commit(revision) if revision.purpose() == Some(Purpose::Change)) {
            self.authorize().await?;
        }
        if let RevisionEntry::Commit(revision) = &entry
            && let Some(Purpose::RemoveMember(voter)) = revision.purpose()
            && in_time(self.node.snapshot()).await?.core.state().voters.contains_key(&voter)
        {
            self.plan(&AdminRequest::Voter { voter, on: false }).await?;
        }
        self.rollouts
            .submit(entry)
            .await
            .map_err(|error| error.downcast().unwrap_or_else(|error| format!("{error:#}").into()))
    }

    async fn ask_member(&self, member: VoterId, request: MemberRequest) -> Result<MemberReply, RequestError> {
        self.rollouts.call(member, request).await.map_err(|error| format!("{error:#}").into())
    }
}
