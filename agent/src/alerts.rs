//! Tells people when something needs one, by the ways of `[[this.alert]]`.
//!
//! It looks at the agent's own status every few seconds, on the main thread: no failover waits for it. What it told outlives the agent in its
//! run directory, so that a restart tells nobody again.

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

use super::backend::Handle;
use baton_api::{
    Backend as _,
    alerts::{self, Alert},
};
use baton_config::{self as config, AlertKind, AlertTo};
use baton_host::process::Ended;
use baton_resources::program_call::Caller;

/// An agent that has only just started knows little of the others.
const SETTLING: Duration = Duration::from_secs(5);
/// How often the status is looked at, and how long it may take.
const LOOK: Duration = Duration::from_secs(2);
/// Alertmanager forgets what is not repeated.
const REPEAT: Duration = Duration::from_secs(60);
/// How long a message may take.
const SENDING: Duration = Duration::from_secs(30);

/// An alert that goes on, by its labels.
type Firing = BTreeMap<BTreeMap<String, String>, Fired>;

/// Since when it goes on, by the wall clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fired {
    #[serde(flatten)]
    alert: Alert,
    since_ns: u64,
}

/// Follows the status for as long as the agent runs. Ends at once where nobody is to be told.
pub(super) async fn follow(handle: Arc<Handle>) {
    let this = &handle.config.this;
    if this.alerts.is_empty() {
        return;
    }
    let (sender, _) = watch::channel(Arc::new(Vec::<(AlertKind, Fired)>::new()));
    // Since when each has been found, by both clocks; without the first one it was told before a restart.
    let mut known: BTreeMap<BTreeMap<String, String>, (Option<Instant>, u64)> = BTreeMap::new();
    for (number, alert) in this.alerts.iter().enumerate() {
        let file = |ending: &str| this.run_dir.join(format!("alert-{}.{ending}", number + 1));
        let way = match &alert.to {
            AlertTo::Url(url) => Way::Post(url.clone()),
            AlertTo::Command { words, user } => {
                Way::Call(words.clone(), Caller::new(file("log"), file("process")).as_user(user.clone()))
            }
        };
        let names = (handle.config.shared.name.clone(), this.name.to_string());
        let alert_sender = AlertSender { number: number + 1, config: alert.clone(), way, record: file("told"), names };
        let sent = alert_sender.recorded();
        known.extend(sent.iter().map(|(labels, fired)| (labels.clone(), (None, fired.since_ns))));
        tokio::spawn(alert_sender.run(sent, sender.subscribe()));
    }
    sleep(SETTLING).await;
    loop {
        if let Ok(report) = timeout(LOOK, handle.status()).await {
            let now = wall_now();
            let found = alerts::find(&report, &handle.history().since(0), now);
            known.retain(|labels, _| found.iter().any(|f| f.alert.labels == *labels));
            let firing = found.into_iter().filter_map(|f| {
                let (since, since_ns) =
                    *known.entry(f.alert.labels.clone()).or_insert_with(|| (Some(Instant::now()), now));
                since
                    .is_none_or(|since| since.elapsed() >= f.lasts)
                    .then_some((f.kind, Fired { alert: f.alert, since_ns }))
            });
            sender.send_replace(Arc::new(firing.collect()));
        }
        sleep(LOOK).await;
    }
}

/// How one is told.
enum Way {
    Post(String),
    Call(Vec<String>, Caller),
}

/// One who is told.
struct AlertSender {
    number: usize,
    config: config::Alert,
    way: Way,
    record: PathBuf,
    /// The cluster's and the node's.
    names: (String, String),
}

impl AlertSender {
    async fn run(self, mut sent: Firing, mut news: watch::Receiver<Arc<Vec<(AlertKind, Fired)>>>) {
        let mut last = Instant::now();
        while news.changed().await.is_ok() {
            let mine = wanted(&news.borrow_and_update(), &self.config.on);
            let over: Vec<Fired> =
                sent.iter().filter(|(labels, _)| !mine.contains_key(*labels)).map(|(_, f)| f.clone()).collect();
            let new = mine.keys().any(|labels| !sent.contains_key(labels));
            let repeats = matches!(self.way, Way::Post(_)) && !mine.is_empty() && last.elapsed() >= REPEAT;
            if !new && over.is_empty() && !repeats {
                continue;
            }
            last = Instant::now();
            match timeout(SENDING, self.send(&mine, &over)).await {
                Ok(Ok(())) => {
                    if new || !over.is_empty() {
                        info!(alert = self.number, goes_on = mine.len(), over = over.len(), "sent");
                    }
                    sent = mine;
                    self.remember(&sent);
                }
                Ok(Err(error)) => warn!(alert = self.number, error, "it could not be sent, and is tried again"),
                Err(_late) => warn!(alert = self.number, "it took longer than 30 s, and is tried again"),
            }
            // Whatever happens meanwhile goes into the next message.
            sleep(Duration::from_nanos(self.config.pause_ns)).await;
        }
    }

    async fn send(&self, goes_on: &Firing, over: &[Fired]) -> Result<(), String> {
        let now = wall_now();
        // It ends by itself if this agent dies and nobody repeats it.
        let patience = 4 * self.config.pause_ns.max(u64::try_from(REPEAT.as_nanos()).unwrap_or(u64::MAX));
        let going = goes_on.values().map(|f| (&f.alert, f.since_ns, Some(now.saturating_add(patience))));
        let body = alerts::body(going.chain(over.iter().map(|f| (&f.alert, f.since_ns, Some(now)))));
        match &self.way {
            Way::Post(url) => {
                let url = url.clone();
                tokio::task::spawn_blocking(move || post(&url, &body)).await.map_err(|error| error.to_string())?
            }
            Way::Call(words, caller) => {
                let answer = caller.call(words.clone(), self.environment(goes_on, over, body)).await;
                match answer {
                    Ok(answer) if answer.ended == Ended::Code(0) => Ok(()),
                    Ok(answer) => Err(answer.words()),
                    Err(error) => Err(error.to_string()),
                }
            }
        }
    }

    fn environment(&self, goes_on: &Firing, over: &[Fired], body: String) -> Vec<(String, String)> {
        let shown: Vec<&Fired> = if goes_on.is_empty() { over.iter().collect() } else { goes_on.values().collect() };
        let summaries = shown.iter().filter_map(|f| f.alert.annotations.get("summary")).map(String::as_str);
        let state = if goes_on.is_empty() { "resolved" } else { "firing" };
        let (cluster, node) = &self.names;
        let summary = summaries.collect::<Vec<_>>().join("\n");
        [
            ("CLUSTER", cluster.clone()),
            ("NODE", node.clone()),
            ("STATE", state.to_owned()),
            ("SUMMARY", summary),
            ("ALERTS", body),
        ]
        .map(|(name, value)| (format!("BATON_{name}"), value))
        .into()
    }

    fn recorded(&self) -> Firing {
        let known = fs::read(&self.record).ok().and_then(|text| serde_json::from_slice::<Vec<Fired>>(&text).ok());
        known.unwrap_or_default().into_iter().map(|f| (f.alert.labels.clone(), f)).collect()
    }

    fn remember(&self, sent: &Firing) {
        let text = serde_json::to_vec(&sent.values().collect::<Vec<_>>()).unwrap_or_default();
        if let Err(error) = fs::write(&self.record, text) {
            warn!(record = %self.record.display(), %error, "what was told cannot be remembered: a restart tells it again");
        }
    }
}

fn wanted(found: &[(AlertKind, Fired)], on: &BTreeSet<AlertKind>) -> Firing {
    found.iter().filter(|(kind, _)| on.contains(kind)).map(|(_, f)| (f.alert.labels.clone(), f.clone())).collect()
}

fn post(url: &str, body: &str) -> Result<(), String> {
    let agent = ureq::Agent::config_builder().timeout_global(Some(SENDING)).build().new_agent();
    let sent = agent.post(url).content_type("application/json").send(body);
    sent.map(drop).map_err(|error| error.to_string())
}

fn wall_now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
