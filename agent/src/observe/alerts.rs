//! Sends the agent's own alerts to the receivers in `[[this.alert]]`.
//!
//! The status is evaluated every few seconds on the main thread, so a failover never waits for an
//! alert. Delivered alerts are recorded in the run directory, so that a reload does not send them
//! again.

#[cfg(test)]
mod tests;
mod tls;
mod webhook;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};
use ureq::Proxy;

use self::webhook::Webhook;
use crate::admin::AdminService;
use baton_api::{
    Backend as _,
    alerts::{self, Alert},
};
use baton_cluster::backoff::Backoff;
use baton_config::{self as config, AlertKind, AlertReceiver};
use baton_host::process::ExitReason;
use baton_resources::command_runner::CommandRunner;

/// The delay before the first evaluation. An agent that has just started knows little about the
/// other members.
const INITIAL_DELAY: Duration = Duration::from_secs(5);
/// How often the status is evaluated, and how long collecting it may take.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often active alerts are posted again. Alertmanager resolves an alert that is not repeated.
const REPEAT: Duration = Duration::from_secs(60);
/// How long one request or command may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before the first retry. It doubles with each failure, up to `min_interval`.
const FIRST_RETRY: Duration = Duration::from_secs(5);

/// Active alerts, by their labels.
type Firing = BTreeMap<BTreeMap<String, String>, Fired>;

/// An alert with its start time on this machine's wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fired {
    #[serde(flatten)]
    alert: Alert,
    since_ns: u64,
}

/// Evaluates the status for as long as the agent runs. Returns immediately if no receiver is
/// configured.
pub async fn run(service: Arc<AdminService>) {
    let config = service.config();
    let this = &config.this;
    if this.alerts.is_empty() {
        return;
    }
    let (sender, _) = watch::channel(Arc::new(Vec::<(AlertKind, Fired)>::new()));
    // When each alert was first found, by the monotonic clock (`None` if it predates a reload) and
    // the wall clock.
    let mut known: BTreeMap<BTreeMap<String, String>, (Option<Instant>, u64)> = BTreeMap::new();
    for (number, alert) in this.alerts.iter().enumerate() {
        let file = |ending: &str| this.run_dir.join(format!("alert-{}.{ending}", number + 1));
        let receiver = match &alert.receiver {
            AlertReceiver::Url { url, ca_file } => {
                Receiver::Webhook(Webhook::new(url.clone(), ca_file.clone(), Proxy::try_from_env()))
            }
            AlertReceiver::Command { words, user } => {
                Receiver::Command(words.clone(), CommandRunner::new(file("log"), file("process")).as_user(user.clone()))
            }
        };
        let names = (config.shared.name.clone(), this.name.to_string());
        let alert_sender =
            AlertSender { number: number + 1, config: alert.clone(), receiver, record: file("told"), names };
        let sent = alert_sender.read_delivered();
        known.extend(sent.iter().map(|(labels, fired)| (labels.clone(), (None, fired.since_ns))));
        tokio::spawn(alert_sender.run(sent, sender.subscribe()));
    }
    sleep(INITIAL_DELAY).await;
    loop {
        if let Ok(report) = timeout(POLL_INTERVAL, service.status()).await {
            let now = wall_now();
            let found = alerts::evaluate(&report, &service.history().since(0), now);
            known.retain(|labels, _| found.iter().any(|f| f.alert.labels == *labels));
            let firing = found.into_iter().filter_map(|f| {
                let (since, since_ns) =
                    *known.entry(f.alert.labels.clone()).or_insert_with(|| (Some(Instant::now()), now));
                since
                    .is_none_or(|since| since.elapsed() >= f.pending_for)
                    .then_some((f.kind, Fired { alert: f.alert, since_ns }))
            });
            sender.send_replace(Arc::new(firing.collect()));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The content of one notification.
struct Message<'a> {
    firing: &'a Firing,
    resolved: &'a [Fired],
    /// How long the receiver keeps a firing alert that is not repeated, for example because this
    /// agent has died.
    lifetime: Duration,
}

impl Message<'_> {
    /// Encodes the message as JSON for a receiver whose wall clock shows `now_ns`.
    fn body(&self, now_ns: u64) -> String {
        let local_now = wall_now();
        let start = |fired: &Fired| now_ns.saturating_sub(local_now.saturating_sub(fired.since_ns));
        let expiry = now_ns.saturating_add(nanos(self.lifetime));
        let firing = self.firing.values().map(|f| (&f.alert, start(f), Some(expiry)));
        alerts::request_body(firing.chain(self.resolved.iter().map(|f| (&f.alert, start(f), Some(now_ns)))))
    }

    /// The environment of an alert command.
    fn environment(&self, (cluster, node): &(String, String)) -> Vec<(String, String)> {
        let (state, shown): (_, Vec<&Fired>) = if self.firing.is_empty() {
            ("resolved", self.resolved.iter().collect())
        } else {
            ("firing", self.firing.values().collect())
        };
        let summaries = shown.iter().filter_map(|f| f.alert.annotations.get("summary")).map(String::as_str);
        [
            ("CLUSTER", cluster.clone()),
            ("NODE", node.clone()),
            ("STATE", state.to_owned()),
            ("SUMMARY", summaries.collect::<Vec<_>>().join("\n")),
            ("ALERTS", self.body(wall_now())),
        ]
        .map(|(name, value)| (format!("BATON_{name}"), value))
        .into()
    }
}

/// Where alerts are sent.
enum Receiver {
    Webhook(Webhook),
    Command(Vec<String>, CommandRunner),
}

/// Delivers alerts to one receiver.
struct AlertSender {
    /// The position of the `[[this.alert]]` section, from 1. Logs use it because the URL may
    /// contain secrets.
    number: usize,
    config: config::Alert,
    receiver: Receiver,
    record: PathBuf,
    /// The names of the cluster and of this member.
    names: (String, String),
}

impl AlertSender {
    async fn run(mut self, mut sent: Firing, mut active: watch::Receiver<Arc<Vec<(AlertKind, Fired)>>>) {
        let min_interval = Duration::from_nanos(self.config.min_interval_ns);
        let lifetime = 4 * min_interval.max(REPEAT);
        let mut last_delivery = Instant::now();
        let backoff = Backoff { first: FIRST_RETRY, longest: min_interval };
        let (mut last_error, mut retry_delay) = (None, Duration::ZERO);
        while active.changed().await.is_ok() {
            let firing = select(&active.borrow_and_update(), &self.config.on);
            let resolved: Vec<Fired> =
                sent.iter().filter(|(labels, _)| !firing.contains_key(*labels)).map(|(_, f)| f.clone()).collect();
            let changed = !resolved.is_empty() || firing.keys().any(|labels| !sent.contains_key(labels));
            let repeats = matches!(self.receiver, Receiver::Webhook(_))
                && !firing.is_empty()
                && last_delivery.elapsed() >= REPEAT;
            if !changed && !repeats {
                continue;
            }
            match self.send(&Message { firing: &firing, resolved: &resolved, lifetime }).await {
                Ok(()) => {
                    if changed || last_error.is_some() {
                        info!(alert = self.number, firing = firing.len(), resolved = resolved.len(), "alerts sent");
                    }
                    (last_delivery, last_error, retry_delay) = (Instant::now(), None, Duration::ZERO);
                    sent = firing;
                    self.record_delivered(&sent);
                    // Changes during this time are combined into the next message.
                    sleep(min_interval).await;
                }
                Err(error) => {
                    if last_error.as_ref() != Some(&error) {
                        warn!(alert = self.number, error, "alert delivery failed; retrying");
                    }
                    last_error = Some(error);
                    retry_delay = backoff.after(retry_delay);
                    sleep(retry_delay).await;
                }
            }
        }
    }

    /// Succeeds only if the receiver accepted the message, with a 2xx status or exit code 0.
    async fn send(&mut self, message: &Message<'_>) -> Result<(), String> {
        match &mut self.receiver {
            Receiver::Webhook(webhook) => webhook.send(message).await,
            Receiver::Command(words, caller) => {
                match timeout(SEND_TIMEOUT, caller.call(words.clone(), message.environment(&self.names))).await {
                    Ok(Ok(answer)) if answer.ended == ExitReason::Code(0) => Ok(()),
                    Ok(Ok(answer)) => Err(answer.describe()),
                    Ok(Err(error)) => Err(error.to_string()),
                    Err(_elapsed) => Err(format!("the command timed out after {} s", SEND_TIMEOUT.as_secs())),
                }
            }
        }
    }

    fn read_delivered(&self) -> Firing {
        let known = fs::read(&self.record).ok().and_then(|text| serde_json::from_slice::<Vec<Fired>>(&text).ok());
        known.unwrap_or_default().into_iter().map(|f| (f.alert.labels.clone(), f)).collect()
    }

    fn record_delivered(&self, sent: &Firing) {
        let text = serde_json::to_vec(&sent.values().collect::<Vec<_>>()).unwrap_or_default();
        if let Err(error) = fs::write(&self.record, text) {
            warn!(file = %self.record.display(), %error, "cannot record delivered alerts; a reload will resend them");
        }
    }
}

fn select(found: &[(AlertKind, Fired)], on: &BTreeSet<AlertKind>) -> Firing {
    found.iter().filter(|(kind, _)| on.contains(kind)).map(|(_, f)| (f.alert.labels.clone(), f.clone())).collect()
}

fn wall_now() -> u64 {
    nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
