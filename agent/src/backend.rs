//! The agent as the control socket and HTTP see it: requests go to the driver, and its answers come back.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, error::Elapsed, sleep, timeout},
};

use super::{
    event_exchange::EventExchange,
    fence_devices::DeviceTests,
    inputs::{Input, Plan, Request},
    restart::RestartRequest,
};
use baton_api::{
    Backend, RequestError,
    protocol::{ErrorKind, MissingMember},
    resource_request::ResourceRequest,
    risks,
    status::{NodeRun, StatusReport},
};
use baton_cluster::{
    core::RequestRefused,
    entry::Attribute,
    ids::{GroupId, Nanos, Role, VoterId},
    message::AdminRequest,
    names,
    storage_requests::{StorageRequest, StorageRequestRefused},
};
use baton_config::{ClusterConfig, Config};
use baton_host::causes::causes;
use baton_netlink::{conntrack, sock_diag::TcpSockets};
use baton_quorum::Formation;
use baton_resources::ocf::peers::Peers;
use baton_telemetry::{
    event::Event,
    history::History,
    metrics::MetricsSnapshot,
    notice::Notice,
    recorder::{MoveRequest, Recorder},
};

mod confirmation;

/// How long the driver may take to answer an order.
const ANSWER_TIME: Duration = Duration::from_secs(3);
/// How long an obstacle that passes by itself is waited for, before a move is refused for it.
const PASSING_TIME: Duration = Duration::from_secs(3);
const PASSING_LOOK: Duration = Duration::from_millis(50);
/// How long the log may take to answer a question. The core itself gives up earlier, unless it is stuck.
const LOG_TIME: Duration = Duration::from_secs(5);
/// How long a request waits for a cluster that is being formed. This is enough if all members are running.
const FORMATION_TIME: Duration = Duration::from_secs(1);

/// The handle of the servers.
pub struct Handle {
    pub(super) config: Arc<Config>,
    pub(super) history: History,
    pub(super) recorder: Recorder,
    pub(super) events: Arc<EventExchange>,
    pub(super) formation: Formation,
    pub(super) driver: mpsc::UnboundedSender<Input>,
    pub(super) restarts: mpsc::UnboundedSender<RestartRequest>,
    pub(super) trials: Arc<DeviceTests>,
    pub(super) kept_off: baton_resources::fencing::device::KeptOff,
    pub(super) routers: Arc<crate::forwarded_flows::Sampler>,
    pub(super) health: Arc<crate::local_health::LocalHealth>,
}

impl Handle {
    /// Adds the parts of the status that are computed off the real-time thread.
    fn complete(&self, status: &mut StatusReport) {
        risks::add(&self.config.shared, status);
        status.add_fence_devices(self.trials.report());
        status.warnings.extend(self.health.warnings());
    }

    /// Asks the driver; waits for ever if it has ended, since the process is about to.
    pub(super) async fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> T {
        let (reply, answer) = oneshot::channel();
        if self.driver.send(Input::Request(request(reply))).is_ok()
            && let Ok(answer) = answer.await
        {
            return answer;
        }
        std::future::pending().await
    }

    /// Refuses a move to an arbiter.
    fn refuse_arbiter(&self, order: &AdminRequest) -> Result<(), RequestError> {
        let AdminRequest::Move { group, to, .. } = order else { return Ok(()) };
        match self.config.shared.voters.get(to).filter(|member| member.role == Role::Arbiter) {
            Some(member) => Err(format!("cannot move {group} to {}: arbiters cannot run groups", member.name).into()),
            None => Ok(()),
        }
    }

    /// The answer to a move to the present owner, which succeeds and does nothing.
    async fn already_there(&self, order: &AdminRequest) -> Option<String> {
        let AdminRequest::Move { group, to, .. } = order else { return None };
        let planned = timeout(ANSWER_TIME, self.ask(|reply| Request::Plan(order.clone(), reply))).await;
        let name = self.config.shared.name_of(*to);
        matches!(planned, Ok(Err(RequestRefused::AlreadyThere(..)))).then(|| format!("{group} is already on {name}"))
    }

    /// What an order would do. What passes by itself gets time to: a lease that has lapsed for a stall, an agent that has just started and
    /// cannot steer yet.
    async fn ask_plan(&self, order: AdminRequest) -> Result<Plan, RequestError> {
        self.routers.refresh().await;
        let deadline = Instant::now() + PASSING_TIME;
        loop {
            let order = order.clone();
            let answer = timeout(ANSWER_TIME, self.ask(|reply| Request::Plan(order, reply))).await;
            let passes = match &answer {
                Ok(Ok(plan)) => plan.breaks.is_some_and(|obstacle| !obstacle.permanent),
                Ok(Err(RequestRefused::Ineligible { transient: passes, .. })) => *passes,
                _ => false,
            };
            if !passes || Instant::now() >= deadline {
                return self.settled(answer).await;
            }
            sleep(PASSING_LOOK).await;
        }
    }

    /// The driver's answer, as the servers pass it on.
    async fn settled<T>(&self, answer: Result<Result<T, RequestRefused>, Elapsed>) -> Result<T, RequestError> {
        let refused = match answer {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(refused)) => refused,
            Err(_late) => return Err(late()),
        };
        let kind = if refused == RequestRefused::NoLeader { ErrorKind::NoQuorum } else { ErrorKind::Refused };
        let RequestRefused::Ineligible { group, node, reason, refuses, .. } = &refused else {
            return Err(RequestError { kind, message: refused.to_string() });
        };
        let name = self.config.shared.name_of(*node);
        let next = if *refuses {
            // The node itself knows what failed.
            let runs = self.group_runs(group.clone()).await;
            let failure = runs.iter().find(|r| r.node == *name).and_then(|r| r.run.failure());
            let failure = failure.map_or_else(String::new, |why| format!(" ({why})"));
            format!("{failure}; fix the cause, then run `baton group cleanup {group}`")
        } else {
            "; fix the cause or choose another node".to_owned()
        };
        Err(RequestError { kind, message: format!("cannot move {group} to {name}: {reason}{next}") })
    }
}

impl Backend for Handle {
    fn cluster_config(&self) -> &ClusterConfig {
        &self.config.shared
    }

    fn me(&self) -> VoterId {
        self.config.this.id
    }

    fn history(&self) -> &History {
        &self.history
    }

    async fn ensure_formed(&self) -> Result<(), RequestError> {
        let deadline = Instant::now() + FORMATION_TIME;
        while let Some(missing) = self.formation.waiting_for() {
            if Instant::now() >= deadline {
                let message = if missing.is_empty() {
                    "this member has no cluster state and cannot join yet; see the agent log".to_owned()
                } else {
                    format!("cluster is not formed yet: waiting for {}", names::list(missing))
                };
                // Scripts know this situation by the exit code of a timeout.
                return Err(RequestError { kind: ErrorKind::Timeout, message });
            }
            sleep(PASSING_LOOK).await;
        }
        Ok(())
    }

    async fn remote_events(&self) -> (Vec<Event>, Vec<MissingMember>) {
        let peers: Vec<VoterId> = self.config.shared.voters.keys().copied().filter(|id| *id != self.me()).collect();
        self.events.collect(&peers).await
    }

    fn announce_move(&self, request: MoveRequest) {
        // Without a driver, the command itself times out.
        drop(self.driver.send(Input::Request(Request::AnnounceMove(request))));
    }

    fn record(&self, notice: Notice) {
        self.recorder.notice(notice);
    }

    async fn status(&self) -> StatusReport {
        let mut status = self.ask(Request::Status).await;
        self.complete(&mut status);
        status
    }

    async fn group_runs(&self, group: GroupId) -> Vec<NodeRun> {
        self.ask(|reply| Request::Runs(group, reply)).await
    }

    async fn overview(&self) -> (StatusReport, MetricsSnapshot) {
        let (mut snapshot, mut status) = self.ask(Request::Metrics).await;
        self.complete(&mut status);
        snapshot.health = crate::driver::Driver::health_level(&status);
        let tried = status.fence_devices.iter().filter(|device| device.tried_at.is_some());
        snapshot.fence_devices = tried.map(|device| (device.name.clone(), device.error.is_none())).collect();
        for group in &mut snapshot.groups {
            group.at_risk = status.risks.iter().any(|risk| risk.groups.contains(&group.name));
        }
        (status, snapshot)
    }

    async fn metrics(&self) -> MetricsSnapshot {
        self.overview().await.1
    }

    async fn submit(&self, order: AdminRequest) -> Result<String, RequestError> {
        let text = self.confirmation(&order);
        self.refuse_arbiter(&order)?;
        if let Some(text) = self.already_there(&order).await {
            return Ok(text);
        }
        if let AdminRequest::Move { force: false, .. } = &order {
            refuse_breaking(&self.ask_plan(order.clone()).await?, "")?;
        }
        self.settled(timeout(ANSWER_TIME, self.ask(|reply| Request::Order(order, reply))).await).await?;
        Ok(text)
    }

    async fn check_lossless_release(&self, node: VoterId, group: Option<GroupId>) -> Result<(), RequestError> {
        self.routers.refresh().await;
        let deadline = Instant::now() + PASSING_TIME;
        loop {
            let asked = self.ask(|reply| Request::PlanLeaving(node, group.clone(), reply));
            let plans = timeout(ANSWER_TIME, asked).await.map_err(|_late| late())?;
            if plans.iter().all(|(_, plan)| plan.breaks.is_some_and(|why| why.permanent)) || Instant::now() >= deadline
            {
                return plans.iter().try_for_each(|(group, plan)| refuse_breaking(plan, &format!("{group}: ")));
            }
            sleep(PASSING_LOOK).await;
        }
    }

    async fn query_storage(&self, group: GroupId, ask: StorageRequest) -> Result<String, RequestError> {
        let text = match &ask {
            StorageRequest::Outdate { replica } => {
                format!("{} cannot run {group} until its replica is in sync", self.config.shared.name_of(*replica))
            }
            StorageRequest::Claim { client, .. } => format!("{client} may write to the storage of {group}"),
        };
        let answer = timeout(LOG_TIME, self.ask(|reply| Request::Ask(group, ask, reply))).await;
        answer.unwrap_or(Err(StorageRequestRefused::TimedOut)).map_err(|refused| RequestError {
            kind: match refused {
                StorageRequestRefused::TimedOut => ErrorKind::NoQuorum,
                StorageRequestRefused::Busy => ErrorKind::Busy,
                StorageRequestRefused::NotOwner(_)
                | StorageRequestRefused::NotListed(_)
                | StorageRequestRefused::Refused(_) => ErrorKind::Refused,
            },
            message: causes(&refused),
        })?;
        Ok(text)
    }

    async fn confirm_peer_off(&self, node: VoterId, forget: bool) -> Result<String, RequestError> {
        self.keep_off(node).await?;
        let deadline = Instant::now() + PASSING_TIME;
        loop {
            match timeout(ANSWER_TIME, self.ask(|reply| Request::Vouch(node, forget, reply))).await {
                Ok(Ok(())) => return Ok(format!("{} is off", self.config.shared.name_of(node))),
                Ok(Err(refused)) if refused.transient && Instant::now() < deadline => sleep(PASSING_LOOK).await,
                Ok(Err(refused)) => return Err(RequestError { kind: ErrorKind::Refused, message: refused.message }),
                Err(_late) => return Err(late()),
            }
        }
    }

    async fn keep_off(&self, node: VoterId) -> Result<String, RequestError> {
        let name = self.config.shared.name_of(node);
        if !self.config.shared.fence_devices.is_empty() {
            let kept_off = self.kept_off.clone();
            let recorded = tokio::task::spawn_blocking(move || kept_off.add(node)).await.map_err(std::io::Error::other);
            if let Err(error) = recorded.flatten() {
                let message = format!("cannot record in `data_dir` that {name} must stay off: {error}");
                return Err(RequestError { kind: ErrorKind::Refused, message });
            }
            // The other members learn of it from the next report.
            drop(self.driver.send(Input::Wake));
        }
        Ok(format!("{name} stays off until an operator powers it on"))
    }

    async fn peers(&self) -> Peers {
        self.ask(Request::Peers).await
    }

    async fn set_attribute(&self, what: Attribute) -> Result<String, RequestError> {
        match timeout(ANSWER_TIME, self.ask(|reply| Request::Remember(what, reply))).await {
            Ok(Ok(())) => Ok("attribute stored".to_owned()),
            Ok(Err(message)) => Err(RequestError { kind: ErrorKind::NoQuorum, message }),
            Err(_late) => Err(late()),
        }
    }

    async fn resource_request(&self, resource_order: ResourceRequest) -> Result<String, RequestError> {
        let limit = Duration::from_nanos(crate::driver::order_timeout(&self.config.shared, &resource_order));
        match timeout(limit + ANSWER_TIME, self.ask(|reply| Request::ResourceOrder(resource_order, reply))).await {
            Ok(answer) => answer.map_err(|message| RequestError { kind: ErrorKind::Refused, message }),
            Err(_late) => Err(late()),
        }
    }

    async fn restart(&self, within: Nanos, exit: bool) -> Result<String, RequestError> {
        let (reply, answer) = oneshot::channel();
        if self.restarts.send(RestartRequest { within, exit, reply: Some(reply) }).is_ok()
            && let Ok(answer) = answer.await
        {
            return answer;
        }
        // The process is about to end.
        std::future::pending().await
    }

    async fn dry_run(&self, order: AdminRequest) -> Result<String, RequestError> {
        self.refuse_arbiter(&order)?;
        if let Some(text) = self.already_there(&order).await {
            return Ok(text);
        }
        let plan = self.ask_plan(order.clone()).await?;
        let AdminRequest::Move { group, to, .. } = order else { return Ok("the command would be accepted".to_owned()) };
        let to = self.config.shared.name_of(to);
        let open = connections(&plan);
        let stops_first = self.config.shared.groups.get(&group).is_some_and(|group| group.stop_limit().is_some());
        let outlook = match &plan.breaks {
            None if stops_first => will_break(open, "the resources must stop before they can start on the target"),
            None if plan.forwards => "conntrackd keeps the forwarded connections open".to_owned(),
            None => format!("{} would stay on the old owner until they close", counted(open)),
            Some(why) => will_break(open, why.why),
        };
        Ok(format!("{group} would move to {to}; {outlook}"))
    }
}

/// How many connections to the group's VIPs are open, if it is served on this machine and they can be counted.
fn connections(plan: &Plan) -> Option<usize> {
    let vips = plan.here.as_ref().filter(|_| !plan.forwards)?;
    let local = TcpSockets::open().and_then(|mut sockets| sockets.count_connections(vips)).ok()?;
    Some(local + conntrack::count_translated(vips).unwrap_or(0))
}

/// The precondition of every order that moves a group: no connection breaks.
fn refuse_breaking(plan: &Plan, subject: &str) -> Result<(), RequestError> {
    let Some(obstacle) = plan.breaks else { return Ok(()) };
    let open = connections(plan);
    if open == Some(0) {
        return Ok(());
    }
    let message = format!("{subject}{}; add --force to move the group anyway", will_break(open, obstacle.why));
    Err(RequestError { kind: ErrorKind::Refused, message })
}

fn counted(open: Option<usize>) -> String {
    open.map_or_else(|| "open connections".to_owned(), |open| format!("{open} open connections"))
}

fn will_break(open: Option<usize>, why: &str) -> String {
    format!("{} would break: {why}", counted(open))
}

fn late() -> RequestError {
    RequestError {
        kind: ErrorKind::Timeout,
        message: "the agent did not respond within 3 s; it is still connecting to the other members, or is hung \
             (see the agent log)"
            .to_owned(),
    }
}
