//! Keeps one receiver informed.
//!
//! All members evaluate the alerts for a receiver of the cluster, and take turns. Each sends only what no
//! other has delivered, so a person gets one message, even if the first member is down or cannot deliver.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use super::{
    Fired, Firing, Message, POLL_INTERVAL, Receiver,
    ledger::{self, Ledger, News},
};
use baton_cluster::{backoff::Backoff, ids::VoterId};
use baton_config::{Alert, AlertKind, Config};
use baton_host::{clock, files::AtomicFile, tasks::spawn_blocking};
use baton_rollout::protocol::{MemberReply, MemberRequest};
use baton_serving::node::NodeHandle;

/// How often active alerts are posted again. Alertmanager resolves an alert that is not repeated.
const REPEAT: Duration = Duration::from_secs(60);
/// The delay before the first retry. It doubles with each failure, up to `min_interval`.
const FIRST_RETRY: Duration = Duration::from_secs(5);
/// The time that each member has to notice an alert and to deliver it.
const TURN: Duration = POLL_INTERVAL.saturating_mul(3);

pub(super) struct AlertSender {
    config: Arc<Config>,
    settings: Alert,
    pub receiver: Receiver,
    pub ledger: Ledger,
    /// The way to the other members, if they have this receiver too.
    members: Option<NodeHandle>,
    /// Why the last delivery has failed.
    pub error: watch::Sender<Option<String>>,
}

impl AlertSender {
    pub fn new(config: &Arc<Config>, settings: &Alert, members: Option<NodeHandle>) -> Self {
        let stored = Ledger::read(&ledger::file(config, settings.id()));
        Self {
            config: Arc::clone(config),
            settings: settings.clone(),
            receiver: Receiver::new(config, settings, "alert"),
            ledger: stored.or_else(|| Ledger::read_released(config, settings)).unwrap_or_default(),
            members,
            error: watch::Sender::new(None),
        }
    }

    pub async fn run(mut self, mut active: watch::Receiver<Arc<Vec<(AlertKind, Fired)>>>) {
        let min_interval = Duration::from_nanos(self.settings.min_interval_ns);
        let backoff = Backoff { first: FIRST_RETRY, longest: min_interval };
        let mut retry_delay = Duration::ZERO;
        let mut last_delivery = Instant::now();
        while active.changed().await.is_ok() {
            let firing = self.select(&active.borrow_and_update());
            let mut news = self.ledger.news(&firing);
            let is_repetition_due = self.is_alertmanager() && !firing.is_empty() && last_delivery.elapsed() >= REPEAT;
            if news.is_empty() && !is_repetition_due {
                self.error.send_replace(None);
                continue;
            }
            self.remove_needless(&mut news).await;
            if news.is_empty() && !is_repetition_due {
                self.record(&firing).await;
            } else if self.deliver(&firing, &news, 4 * min_interval.max(REPEAT)).await {
                last_delivery = Instant::now();
                retry_delay = Duration::ZERO;
                self.record(&firing).await;
                // Changes during this time are combined into the next message.
                sleep(min_interval).await;
            } else {
                retry_delay = backoff.after(retry_delay);
                sleep(retry_delay).await;
            }
        }
    }

    const fn is_alertmanager(&self) -> bool {
        matches!(self.receiver, Receiver::Alertmanager(_))
    }

    fn select(&self, found: &[(AlertKind, Fired)]) -> Firing {
        let mut firing = Firing::new();
        // Of several failovers with the same labels, the newest comes first.
        for (_, fired) in found.iter().filter(|(kind, _)| self.settings.on.contains(kind)) {
            firing.entry(fired.alert.labels.clone()).or_insert_with(|| fired.clone());
        }
        firing
    }

    /// Waits for this member's turn, and removes what a person does not need to read.
    async fn remove_needless(&self, news: &mut News) {
        if matches!(self.receiver, Receiver::Mail(_) | Receiver::Chat(_)) {
            // An event is not resolved; its alert only expires.
            news.resolved.retain(|fired| fired.occurrence.is_none());
        }
        // Alertmanager removes duplicates itself.
        if self.is_alertmanager() || news.is_empty() {
            return;
        }
        let Some(node) = &self.members else { return };
        let Some(snapshot) = node.latest() else { return };
        let online: Vec<VoterId> = snapshot.peers().filter(|peer| snapshot.receives_heartbeats(*peer)).collect();
        for _ in online.iter().filter(|peer| **peer < snapshot.me()) {
            sleep(TURN).await;
        }
        let request = MemberRequest::DeliveredAlerts(self.settings.id());
        let ask = |peer| timeout(POLL_INTERVAL, node.exchange.call(node, peer, request.clone()));
        for reply in join_all(online.into_iter().map(ask)).await {
            // Without a reply, a second message is better than none.
            if let Ok(Ok(MemberReply::Delivered(delivered))) = reply {
                delivered.iter().for_each(|sent| self.ledger.remove_delivered(news, sent, clock::wall()));
            }
        }
    }

    /// Returns whether the receiver has accepted the message.
    async fn deliver(&mut self, firing: &Firing, news: &News, lifetime: Duration) -> bool {
        let firing: Vec<Fired> = firing.values().cloned().collect();
        let cluster = &self.config.shared.name;
        let node = &self.config.this.name;
        let message = Message { cluster, node, firing: &firing, new: &news.new, resolved: &news.resolved, lifetime };
        let receiver = self.settings.receiver.describe();
        let sent = self.receiver.send(&message).await;
        if let Ok(Some(error)) = &sent {
            warn!(receiver, error, "an alert has not reached every recipient; check `mail_to`");
        }
        let Err(error) = sent else {
            if self.error.send_replace(None).is_some() || !news.is_empty() {
                info!(receiver, firing = firing.len(), resolved = news.resolved.len(), "alerts sent");
            }
            return true;
        };
        let problem = Some(format!("cannot deliver alerts to {receiver}: {error}"));
        if self.error.send_replace(problem.clone()) != problem {
            warn!(receiver, error, "alert delivery failed; retrying");
        }
        false
    }

    async fn record(&mut self, firing: &Firing) {
        if self.ledger.news(firing).is_empty() {
            return;
        }
        self.ledger.record(firing, clock::wall());
        let file = ledger::file(&self.config, self.settings.id());
        let ledger = self.ledger.clone();
        let written = spawn_blocking(move || AtomicFile::durable(&file).write(serde_json::to_vec(&ledger)?)).await;
        if let Ok(Err(error)) = written {
            warn!(%error, "cannot record the delivered alerts in `data_dir`; they may be sent again");
        }
    }
}
