//! Sends the agent's own alerts to the receivers in `[[alert]]` and `[[this.alert]]`.
//!
//! The status is evaluated every few seconds on the reporting thread, so a failover never waits for an alert.

mod ledger;
mod mail;
mod message;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;
mod tls;
mod webhook;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use self::{ledger::Ledger, message::Message, receiver::Receiver, sender::AlertSender};
use crate::admin::AdminService;
use baton_api::{
    Backend as _,
    alerts::{self, Alert},
};
use baton_cluster::health::catalog;
use baton_config::{AlertKind, Config};
use baton_host::{clock, workers};
use baton_rollout::protocol::{AlertTest, DeliveredAlert};

/// The delay before the first evaluation. An agent that has just started knows little about the
/// other members.
const INITIAL_DELAY: Duration = Duration::from_secs(5);
/// How often the status is evaluated, and how long collecting it may take.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long one request or command may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Alertmanager keeps a test alert. It waits 30 s by default before it notifies anyone.
const TEST_LIFETIME: Duration = Duration::from_secs(120);

type Labels = BTreeMap<String, String>;
/// Active alerts, by their labels.
type Firing = BTreeMap<Labels, Fired>;

/// An alert with its start time on this machine's wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fired {
    #[serde(flatten)]
    alert: Alert,
    since_ns: u64,
    /// Identifies the event, if the alert reports one.
    #[serde(default)]
    occurrence: Option<String>,
}

/// Sends alerts for as long as the agent runs.
pub async fn run(service: Arc<AdminService>) {
    let mut configs = service.store.subscribe();
    sleep(INITIAL_DELAY).await;
    loop {
        let config = service.config();
        let has_receivers = !config.this.alerts.is_empty() || !config.shared.alerts.is_empty();
        tokio::select! {
            () = evaluate(&service, &config), if has_receivers => {}
            _ = configs.wait_for(|new| new.shared.alerts != config.shared.alerts) => {}
        }
        service.health.set(&catalog::ALERT_DELIVERY, None);
    }
}

/// Passes the active alerts to one task per receiver. Dropping the future ends these tasks.
async fn evaluate(service: &AdminService, config: &Arc<Config>) {
    let active = watch::Sender::new(Arc::new(Vec::<(AlertKind, Fired)>::new()));
    // When each alert was first found, by the monotonic clock (`None` if it predates a restart) and
    // the wall clock.
    let mut known: BTreeMap<Labels, (Option<Instant>, u64)> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let mut errors = Vec::new();
    let local = config.this.alerts.iter().map(|alert| (alert, None));
    let shared = config.shared.alerts.iter().map(|alert| (alert, Some(service.node.clone())));
    for (alert, members) in local.chain(shared) {
        let sender = AlertSender::new(config, alert, members);
        known.extend(sender.ledger.firing.iter().map(|fired| (fired.alert.labels.clone(), (None, fired.since_ns))));
        errors.push(sender.error.subscribe());
        tasks.spawn(workers::part(sender.run(active.subscribe())));
    }
    loop {
        if let Ok(Ok(report)) = timeout(POLL_INTERVAL, service.status()).await {
            let now = clock::wall();
            let found = alerts::evaluate(&report, &service.history().since(0), now);
            known.retain(|labels, _| found.iter().any(|it| it.alert.labels == *labels));
            let mut firing = Vec::new();
            for it in found {
                let (since, since_ns) = *known.entry(it.alert.labels.clone()).or_insert((Some(Instant::now()), now));
                if since.is_none_or(|since| since.elapsed() >= it.pending_for) {
                    firing.push((it.kind, Fired { alert: it.alert, since_ns, occurrence: it.occurrence }));
                }
            }
            active.send_replace(Arc::new(firing));
        }
        service.health.set_all(&catalog::ALERT_DELIVERY, errors.iter().filter_map(|error| error.borrow().clone()));
        workers::ticks(POLL_INTERVAL).await;
    }
}

/// Returns what a receiver is known to have been told.
pub fn delivered(config: &Config, receiver: u64) -> Vec<DeliveredAlert> {
    Ledger::read(&ledger::file(config, receiver)).unwrap_or_default().summary(clock::wall())
}

/// Sends a test alert to each of this member's receivers.
pub async fn test(config: &Config) -> Vec<AlertTest> {
    let node = &*config.this.name;
    let cluster = &*config.shared.name;
    let labels = [("alertname", "BatonTest"), ("severity", "info"), ("cluster", cluster), ("node", node)];
    let summary = format!("Test alert from {node}");
    let annotations =
        [("summary", &*summary), ("description", "An operator ran `baton alert test`. Nothing is wrong.")];
    let owned = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    let alert = Alert { labels: labels.map(owned).into(), annotations: annotations.map(owned).into() };
    let fired = [Fired { alert, since_ns: clock::wall(), occurrence: None }];
    let message = Message { cluster, node, firing: &fired, new: &fired, resolved: &[], lifetime: TEST_LIFETIME };
    let send = async |alert: &baton_config::Alert| {
        let error = Receiver::new(config, alert, "alert-test").send(&message).await.unwrap_or_else(Some);
        AlertTest { receiver: alert.receiver.describe(), error }
    };
    let tests: Vec<_> = config.this.alerts.iter().chain(&config.shared.alerts).map(send).collect();
    join_all(tests).await
}
