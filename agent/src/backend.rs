//! The agent as the control socket and HTTP see it: requests go to the driver, and its answers come back.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, error::Elapsed, sleep, timeout},
};

use super::{
    fence_devices::Trials,
    inputs::{Input, Plan, Request},
    restart::Wanted,
};
use baton_api::{
    Backend, OrderError, outlook,
    protocol::ErrorKind,
    resource_order::ResourceOrder,
    status::{NodeRun, StatusReport},
};
use baton_cluster::{
    core::OrderRefused,
    entry::{Attribute, Scope, StandingOrder, Switch},
    ids::{GroupId, Nanos, VoterId},
    message::Order,
    storage_questions::{Ask, AskRefused},
};
use baton_config::{Config, Shared};
use baton_host::causes::causes;
use baton_netlink::{conntrack, sockets::Sockets};
use baton_resources::ocf::peers::Peers;
use baton_telemetry::{history::History, metrics::Snapshot};

/// How long the driver may take to answer an order.
const ANSWER_TIME: Duration = Duration::from_secs(3);
/// How long an obstacle that passes by itself is waited for, before a move is refused for it.
const PASSING_TIME: Duration = Duration::from_secs(3);
const PASSING_LOOK: Duration = Duration::from_millis(50);
/// How long the log may take to answer a question. The core itself gives up earlier, unless it is stuck.
const LOG_TIME: Duration = Duration::from_secs(5);

/// The handle of the servers.
pub struct Handle {
    pub(super) config: Arc<Config>,
    pub(super) history: History,
    pub(super) driver: mpsc::UnboundedSender<Input>,
    pub(super) restarts: mpsc::UnboundedSender<Wanted>,
    pub(super) trials: Arc<Trials>,
    pub(super) kept_off: baton_resources::fencing::device::KeptOff,
    pub(super) routers: Arc<crate::forwarded_flows::Sampler>,
    pub(super) health: Arc<crate::local_health::LocalHealth>,
}

impl Handle {
    /// Adds the parts of the status that are computed off the real-time thread.
    fn complete(&self, status: &mut StatusReport) {
        outlook::add(&self.config.shared, status);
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

    /// What switching something does, in words.
    fn switching(&self, what: &Switch, on: bool) -> String {
        let of = |scope: &Scope| match scope {
            Scope::Cluster => "the cluster".to_owned(),
            Scope::Node(node) => self.config.shared.name_of(*node).to_string(),
            Scope::Group(group) => group.to_string(),
        };
        match (what, on) {
            (Switch::Maintenance(scope), true) => format!("{} goes into maintenance", of(scope)),
            (Switch::Maintenance(scope), false) => format!("the maintenance of {} ends", of(scope)),
            (Switch::Stopped(group), true) => format!("stopping {group}"),
            (Switch::Stopped(group), false) => format!("{group} may be started"),
            (Switch::Unmanaged(group, resource), true) => format!("{resource} of {group} is left alone"),
            (Switch::Unmanaged(group, resource), false) => format!("{resource} of {group} is managed again"),
        }
    }

    /// What a standing order does, in words.
    fn standing(&self, what: &StandingOrder) -> String {
        let name = |node: &VoterId| self.config.shared.name_of(*node);
        match what {
            StandingOrder::Ban { group, node, .. } => format!("{group} leaves {}, and does not come back", name(node)),
            StandingOrder::Allow { group, node } => format!("{group} may be on {} again", name(node)),
            StandingOrder::Lend { group, .. } => format!("{group} will come back"),
            StandingOrder::Keep { group } => format!("{group} may stay where it is"),
            StandingOrder::Clear { group } => format!("{group} may be anywhere again, and stays where it is"),
            StandingOrder::Halt(true) => "stopping all groups".to_owned(),
            StandingOrder::Halt(false) => "all groups may be started".to_owned(),
        }
    }

    /// The answer to a move to the present owner, which succeeds and does nothing.
    async fn already_there(&self, order: &Order) -> Option<String> {
        let Order::Move { group, to, .. } = order else { return None };
        let planned = timeout(ANSWER_TIME, self.ask(|reply| Request::Plan(order.clone(), reply))).await;
        let name = self.config.shared.name_of(*to);
        matches!(planned, Ok(Err(OrderRefused::AlreadyThere(..)))).then(|| format!("{group} is already on {name}"))
    }

    /// What an order would do. What passes by itself gets time to: a lease that has lapsed for a stall, an agent that has just started and
    /// cannot steer yet.
    async fn ask_plan(&self, order: Order) -> Result<Plan, OrderError> {
        self.routers.refresh().await;
        let deadline = Instant::now() + PASSING_TIME;
        loop {
            let order = order.clone();
            let answer = timeout(ANSWER_TIME, self.ask(|reply| Request::Plan(order, reply))).await;
            let passes = match &answer {
                Ok(Ok(plan)) => plan.breaks.is_some_and(|obstacle| !obstacle.lasts),
                Ok(Err(OrderRefused::NotFit { passes, .. })) => *passes,
                _ => false,
            };
            if !passes || Instant::now() >= deadline {
                return self.settled(answer).await;
            }
            sleep(PASSING_LOOK).await;
        }
    }

    /// The driver's answer, as the servers pass it on.
    async fn settled<T>(&self, answer: Result<Result<T, OrderRefused>, Elapsed>) -> Result<T, OrderError> {
        let refused = match answer {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(refused)) => refused,
            Err(_late) => return Err(late()),
        };
        let kind = if refused == OrderRefused::NoLeader { ErrorKind::NoQuorum } else { ErrorKind::Refused };
        let OrderRefused::NotFit { group, node, reason, refuses, .. } = &refused else {
            return Err(OrderError { kind, message: refused.to_string() });
        };
        let name = self.config.shared.name_of(*node);
        let next = if *refuses {
            // The node itself knows what failed.
            let runs = self.runs(group.clone()).await;
            let failure = runs.iter().find(|r| r.node == *name).and_then(|r| r.run.failure());
            let failure = failure.map_or_else(String::new, |why| format!(" ({why})"));
            format!("{failure}; mend that, and `baton group cleanup {group}` lets it try again")
        } else {
            "; mend that, or name another node".to_owned()
        };
        Err(OrderError { kind, message: format!("{name} cannot take {group}: {reason}{next}") })
    }
}

impl Backend for Handle {
    fn shared(&self) -> &Shared {
        &self.config.shared
    }

    fn me(&self) -> VoterId {
        self.config.this.id
    }

    fn history(&self) -> &History {
        &self.history
    }

    async fn status(&self) -> StatusReport {
        let mut status = self.ask(Request::Status).await;
        self.complete(&mut status);
        status
    }

    async fn runs(&self, group: GroupId) -> Vec<NodeRun> {
        self.ask(|reply| Request::Runs(group, reply)).await
    }

    async fn overview(&self) -> (StatusReport, Snapshot) {
        let (mut snapshot, mut status) = self.ask(Request::Metrics).await;
        self.complete(&mut status);
        let tried = status.fence_devices.iter().filter(|device| device.tried_at.is_some());
        snapshot.fence_devices = tried.map(|device| (device.name.clone(), device.error.is_none())).collect();
        for group in &mut snapshot.groups {
            group.at_risk = status.risks.iter().any(|risk| risk.groups.contains(&group.name));
        }
        (status, snapshot)
    }

    async fn metrics(&self) -> Snapshot {
        self.overview().await.1
    }

    async fn order(&self, order: Order) -> Result<String, OrderError> {
        let text = match &order {
            Order::Move { group, to, .. } => format!("moving {group} to {}", self.config.shared.name_of(*to)),
            Order::Standby { node, on: true } => {
                format!("moving everything off {}", self.config.shared.name_of(*node))
            }
            Order::Standby { node, on: false } => {
                format!("{} may own groups again", self.config.shared.name_of(*node))
            }
            Order::Off { group, node } => {
                format!("{} is off, and has nothing of {group} any more", self.config.shared.name_of(*node))
            }
            Order::Accept { group, node } => {
                format!("what {}'s replica of {group} lacks is given up", self.config.shared.name_of(*node))
            }
            Order::Standing(what) => self.standing(what),
            Order::Voter { voter, on: true } => format!("{} is to vote", self.config.shared.name_of(*voter)),
            Order::Voter { voter, on: false } => format!("{} is to vote no more", self.config.shared.name_of(*voter)),
            Order::Switch { what, on } => self.switching(what, *on),
        };
        if let Some(text) = self.already_there(&order).await {
            return Ok(text);
        }
        if let Order::Move { force: false, .. } = &order {
            refuse_breaking(&self.ask_plan(order.clone()).await?, "")?;
        }
        self.settled(timeout(ANSWER_TIME, self.ask(|reply| Request::Order(order, reply))).await).await?;
        Ok(text)
    }

    async fn check_leaving(&self, node: VoterId, group: Option<GroupId>) -> Result<(), OrderError> {
        self.routers.refresh().await;
        let deadline = Instant::now() + PASSING_TIME;
        loop {
            let asked = self.ask(|reply| Request::PlanLeaving(node, group.clone(), reply));
            let plans = timeout(ANSWER_TIME, asked).await.map_err(|_late| late())?;
            if plans.iter().all(|(_, plan)| plan.breaks.is_some_and(|why| why.lasts)) || Instant::now() >= deadline {
                return plans.iter().try_for_each(|(group, plan)| refuse_breaking(plan, &format!("{group}: ")));
            }
            sleep(PASSING_LOOK).await;
        }
    }

    async fn ask_log(&self, group: GroupId, ask: Ask) -> Result<String, OrderError> {
        let text = match &ask {
            Ask::Outdate { replica } => {
                format!("{} cannot have {group} until it has caught up", self.config.shared.name_of(*replica))
            }
            Ask::Claim { client, .. } => format!("{client} may write to the storage of {group}"),
        };
        let answer = timeout(LOG_TIME, self.ask(|reply| Request::Ask(group, ask, reply))).await;
        answer.unwrap_or(Err(AskRefused::Late)).map_err(|refused| OrderError {
            kind: match refused {
                AskRefused::Late => ErrorKind::NoQuorum,
                AskRefused::Busy => ErrorKind::Busy,
                AskRefused::NotHere(_) | AskRefused::NotListed(_) | AskRefused::Refused(_) => ErrorKind::Refused,
            },
            message: causes(&refused),
        })?;
        Ok(text)
    }

    async fn vouch(&self, node: VoterId, forget: bool) -> Result<String, OrderError> {
        self.keep_off(node).await?;
        let deadline = Instant::now() + PASSING_TIME;
        loop {
            match timeout(ANSWER_TIME, self.ask(|reply| Request::Vouch(node, forget, reply))).await {
                Ok(Ok(())) => return Ok(format!("{} is off", self.config.shared.name_of(node))),
                Ok(Err(refused)) if refused.transient && Instant::now() < deadline => sleep(PASSING_LOOK).await,
                Ok(Err(refused)) => return Err(OrderError { kind: ErrorKind::Refused, message: refused.message }),
                Err(_late) => return Err(late()),
            }
        }
    }

    async fn keep_off(&self, node: VoterId) -> Result<String, OrderError> {
        let name = self.config.shared.name_of(node);
        if !self.config.shared.fence_devices.is_empty() {
            let kept_off = self.kept_off.clone();
            let recorded = tokio::task::spawn_blocking(move || kept_off.add(node)).await.map_err(std::io::Error::other);
            if let Err(error) = recorded.flatten() {
                let message = format!("cannot record in `data_dir` that {name} must stay off: {error}");
                return Err(OrderError { kind: ErrorKind::Refused, message });
            }
            // The other members learn of it from the next report.
            drop(self.driver.send(Input::Wake));
        }
        Ok(format!("{name} stays off until an operator powers it on"))
    }

    async fn peers(&self) -> Peers {
        self.ask(Request::Peers).await
    }

    async fn remember(&self, what: Attribute) -> Result<String, OrderError> {
        match timeout(ANSWER_TIME, self.ask(|reply| Request::Remember(what, reply))).await {
            Ok(Ok(())) => Ok("it is remembered".to_owned()),
            Ok(Err(message)) => Err(OrderError { kind: ErrorKind::NoQuorum, message }),
            Err(_late) => Err(late()),
        }
    }

    async fn resource_order(&self, resource_order: ResourceOrder) -> Result<String, OrderError> {
        let limit = Duration::from_nanos(crate::driver::order_timeout(&self.config.shared, &resource_order));
        match timeout(limit + ANSWER_TIME, self.ask(|reply| Request::ResourceOrder(resource_order, reply))).await {
            Ok(answer) => answer.map_err(|message| OrderError { kind: ErrorKind::Refused, message }),
            Err(_late) => Err(late()),
        }
    }

    async fn restart(&self, within: Nanos, exit: bool) -> Result<String, OrderError> {
        let (reply, answer) = oneshot::channel();
        if self.restarts.send(Wanted { within, exit, reply: Some(reply) }).is_ok()
            && let Ok(answer) = answer.await
        {
            return answer;
        }
        // The process is about to end.
        std::future::pending().await
    }

    async fn plan(&self, order: Order) -> Result<String, OrderError> {
        if let Some(text) = self.already_there(&order).await {
            return Ok(text);
        }
        let plan = self.ask_plan(order.clone()).await?;
        let Order::Move { group, to, .. } = order else { return Ok("nothing stands against it".to_owned()) };
        let to = self.config.shared.name_of(to);
        let open = connections(&plan);
        let stops_first = self.config.shared.groups.get(&group).is_some_and(|group| group.stop_limit().is_some());
        let outlook = match &plan.breaks {
            None if stops_first => will_break(open, "its resources are stopped before they start there"),
            None if plan.forwards => "conntrackd carries the forwarded connections over".to_owned(),
            None => format!("{} go on where they are until they end", counted(open)),
            Some(why) => will_break(open, why.why),
        };
        Ok(format!("{group} would move to {to}; {outlook}"))
    }
}

/// How many connections to the group's VIPs are open, if it is served on this machine and they can be counted.
fn connections(plan: &Plan) -> Option<usize> {
    let vips = plan.here.as_ref().filter(|_| !plan.forwards)?;
    let local = Sockets::open().and_then(|mut sockets| sockets.alive(vips)).ok()?;
    Some(local + conntrack::translated(vips).unwrap_or(0))
}

/// The precondition of every order that moves a group: no connection breaks.
fn refuse_breaking(plan: &Plan, subject: &str) -> Result<(), OrderError> {
    let Some(obstacle) = plan.breaks else { return Ok(()) };
    let open = connections(plan);
    if open == Some(0) {
        return Ok(());
    }
    let message = format!("{subject}{}; add --force to move the group anyway", will_break(open, obstacle.why));
    Err(OrderError { kind: ErrorKind::Refused, message })
}

fn counted(open: Option<usize>) -> String {
    open.map_or_else(|| "open connections".to_owned(), |open| format!("{open} open connections"))
}

fn will_break(open: Option<usize>, why: &str) -> String {
    format!("{} would break: {why}", counted(open))
}

fn late() -> OrderError {
    OrderError {
        kind: ErrorKind::Timeout,
        message:
            "the agent's core gave no answer in 3 s: it is still looking for the other voters, or stuck; see its log"
                .to_owned(),
    }
}
