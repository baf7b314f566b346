//! The worker that builds the status. All readers that wait at the same time share one.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};
use tracing::error;

use super::{alerts, event_exchange::EventExchange, first_packet, metrics, observers::Observers, status};
use crate::{
    migration::Migration,
    reports::{Reports, Response},
};
use baton_api::{
    RequestError, forecast,
    protocol::{ErrorKind, MissingMember},
    risks::risks,
    status::StatusReport,
};
use baton_cluster::{ids::VoterId, time::nanos};
use baton_host::workers;
use baton_rollout::protocol::{AlertTest, DeliveredAlert};
use baton_serving::{
    components::{self, Action, Bulletin, Facts},
    configuration::active::ConfigStore,
    fencing::device_tests::DeviceTests,
    node::{NodeHandle, in_time},
};
use baton_telemetry::{event::Event, history::History, metrics::MetricsSnapshot, recorder::Recorder};

/// Further readers wait for a place, and may time out.
const READERS_MAX: usize = 1_024;
/// The shortest time between two builds, each of which asks the core for a snapshot.
const BUILD_INTERVAL: Duration = Duration::from_millis(20);
/// How soon the observers see a change that is not news.
const IDLE_INTERVAL: Duration = Duration::from_secs(4);
/// How long a status waits for an election.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// How long it waits for the end of a reload. A reader may have to wait for two builds, and gives up after 3 s.
const RELOAD_TIMEOUT: Duration = Duration::from_millis(1_400);
/// How long a status waits for the routing daemon.
const SESSIONS_TIMEOUT: Duration = Duration::from_millis(500);

/// Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    Cluster,
    Sessions,
    Metrics,
}

type Report = Arc<(StatusReport, MetricsSnapshot)>;

pub struct Reader {
    detail: Detail,
    reply: oneshot::Sender<Report>,
}

/// The readers' end.
pub struct Reporting {
    readers: mpsc::Sender<Reader>,
    store: ConfigStore,
    events: Arc<EventExchange>,
}

impl Reporting {
    pub fn new(store: ConfigStore, events: Arc<EventExchange>) -> (Self, mpsc::Receiver<Reader>) {
        let (readers, waiting) = mpsc::channel(READERS_MAX);
        (Self { readers, store, events }, waiting)
    }

    async fn read(&self, detail: Detail) -> Result<Report, RequestError> {
        let failure = |what: String| {
            RequestError::new(
                ErrorKind::Timeout,
                format!("cannot build the status, because {what}; ask another member, and see the agent log"),
            )
        };
        if let Some(hung) = workers::STATUS.blocked_by() {
            return Err(failure(format!("the agent's worker {} is hung", hung.name)));
        }
        let (reply, report) = oneshot::channel();
        // An error drops the sender of the reply.
        self.readers.send(Reader { detail, reply }).await.ok();
        report.await.map_err(|_| failure("its worker has ended".to_owned()))
    }
}

impl Reports for Reporting {
    fn status(&self) -> Response<'_, StatusReport> {
        Box::pin(async { Ok(self.read(Detail::Cluster).await?.0.clone()) })
    }

    fn complete_status(&self) -> Response<'_, StatusReport> {
        Box::pin(async { Ok(self.read(Detail::Sessions).await?.0.clone()) })
    }

    fn overview(&self) -> Response<'_, (StatusReport, MetricsSnapshot)> {
        Box::pin(async { self.read(Detail::Metrics).await.map(Arc::unwrap_or_clone) })
    }

    fn events_of(
        &self,
        members: Vec<(VoterId, Option<&'static str>)>,
    ) -> BoxFuture<'_, (Vec<Event>, Vec<MissingMember>)> {
        Box::pin(self.events.collect(members))
    }

    fn delivered_alerts(&self, receiver: u64) -> Vec<DeliveredAlert> {
        alerts::delivered(&self.store.config(), receiver)
    }

    fn test_alerts(&self) -> BoxFuture<'_, Vec<AlertTest>> {
        Box::pin(async { alerts::test(&self.store.config()).await })
    }
}

pub struct Reporter {
    pub node: NodeHandle,
    pub history: History,
    pub recorder: Recorder,
    pub device_tests: Arc<DeviceTests>,
    pub migration: Option<Arc<Migration>>,
    pub readers: mpsc::Receiver<Reader>,
    /// These outlast a restart of the worker.
    pub observers: Observers,
}

impl Reporter {
    pub async fn run(&mut self) {
        let mut news = self.node.board.news();
        let mut next_build = Instant::now();
        loop {
            self.catch_up();
            let mut readers = Vec::new();
            let asked = async {
                if Instant::now() < next_build {
                    sleep_until(next_build).await;
                }
                self.readers.recv_many(&mut readers, READERS_MAX).await
            };
            tokio::select! {
                1.. = asked => {}
                _ = news.changed() => {}
                () = workers::ticks(IDLE_INTERVAL) => {}
            }
            let Some(detail) = readers.iter().map(|reader| reader.detail).max() else { continue };
            // While the core does not respond, the readers wait, and time out by themselves.
            let mut report = self.build(detail).await;
            while report.is_none() && readers.iter().any(|reader| !reader.reply.is_closed()) {
                report = self.build(detail).await;
            }
            next_build = Instant::now() + BUILD_INTERVAL;
            let Some(report) = report else { continue };
            // A reader may have stopped waiting.
            readers.into_iter().for_each(|reader| drop(reader.reply.send(Arc::clone(&report))));
        }
    }

    /// Returns the facts that the observers have seen last.
    fn catch_up(&mut self) -> Option<Arc<Facts>> {
        let mut latest = None;
        for bulletin in self.node.board.take() {
            for action in self.observers.handle(&bulletin) {
                match action {
                    Action::Send(to, message) => self.node.send_message(to, &message),
                    Action::Notice(notice) => self.recorder.notice(notice),
                    action => error!(?action, "reporting must not influence the cluster"),
                }
            }
            self.await_first_packets(&bulletin);
            latest = Some(bulletin.facts);
        }
        latest
    }

    fn await_first_packets(&self, Bulletin { facts, events }: &Bulletin) {
        for (_, event) in events {
            if let components::Event::GroupStarted(group, epoch) = event
                && let Some(slot) = facts.snapshot.active.slots.of(group)
            {
                let tables = facts.sources.kernel.tables();
                workers::spawn(first_packet::record(tables, self.recorder.clone(), group.clone(), slot, *epoch));
            }
        }
    }

    /// Returns the present facts and their status, once what takes only a moment is over. That is an election, or
    /// the end of a reload.
    async fn settled_status(&mut self) -> Option<(Arc<Facts>, StatusReport)> {
        let began = Instant::now();
        loop {
            in_time(self.node.snapshot()).await.ok()?;
            let facts = self.catch_up()?;
            let status = status::report(&self.observers, &facts);
            let is_reloading =
                status.is_settling(|member| self.observers.reloads.has_just_reloaded(member, facts.snapshot.now()));
            let quorum = facts.snapshot.core.quorum();
            let is_electing = quorum.has_majority() && !quorum.is_held();
            let waited = began.elapsed();
            if !((is_electing && waited < ELECTION_TIMEOUT) || (is_reloading && waited < RELOAD_TIMEOUT)) {
                return Some((facts, status));
            }
            sleep_until(Instant::now() + BUILD_INTERVAL).await;
        }
    }

    async fn build(&mut self, detail: Detail) -> Option<Report> {
        let (facts, mut status) = self.settled_status().await?;
        let config = facts.snapshot.config();
        // Only the history knows about a change of owner from before this agent's start.
        for group in status.groups.iter_mut().filter(|group| group.since_ns.is_none()) {
            let Some(owner) = &group.owner else { continue };
            group.since_ns = self.history.age_of_epoch(&group.name, group.epoch, owner).map(nanos);
        }
        if let Some(settings) = &config.this.bgp
            && detail >= Detail::Sessions
        {
            // The `bgp` check reports a daemon that does not respond.
            let sessions = timeout(SESSIONS_TIMEOUT, baton_resources::bgp::sessions(settings)).await;
            status.bgp_sessions = sessions.ok().and_then(Result::ok).unwrap_or_default();
        }
        forecast::add_failbacks(&config.shared, &mut status);
        status.risks = risks(&config.shared, &status);
        status.fence_devices = self.device_tests.report();
        status.migration = self.migration.as_ref().map(|migration| migration.status(&status));
        let metrics = if detail == Detail::Metrics {
            metrics::collect(&self.observers, &facts, &status)
        } else {
            MetricsSnapshot::default()
        };
        Some(Arc::new((status, metrics)))
    }
}
