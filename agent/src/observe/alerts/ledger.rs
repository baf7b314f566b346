//! The alerts that were sent to one receiver. They are stored on disk, so a reboot repeats nothing.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::{Fired, Firing, Labels};
use baton_config::Config;
use baton_rollout::protocol::DeliveredAlert;

/// The number of resolved alerts that are remembered for members that were down.
const RESOLVED_MAX: usize = 100;
const SUMMARY: &str = "summary";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    pub firing: Vec<Fired>,
    resolved: Vec<Resolved>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Resolved {
    labels: Labels,
    occurrence: Option<String>,
    at_ns: u64,
}

/// The changes that have not been sent to a receiver yet.
#[derive(Debug)]
pub(super) struct News {
    pub new: Vec<Fired>,
    pub resolved: Vec<Fired>,
}

pub(super) fn file(config: &Config, receiver: u64) -> PathBuf {
    config.this.data_dir.join(format!("alerts-{receiver:016x}.json"))
}

impl Ledger {
    pub fn read(file: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    /// Reads what version 0.3 has recorded in the run directory.
    pub fn read_released(config: &Config, alert: &baton_config::Alert) -> Option<Self> {
        let number = config.this.alerts.iter().position(|other| other == alert)? + 1;
        let bytes = fs::read(config.this.run_dir.join(format!("alert-{number}.told"))).ok()?;
        Some(Self { firing: serde_json::from_slice(&bytes).ok()?, resolved: Vec::new() })
    }

    fn find(&self, fired: &Fired) -> Option<&Fired> {
        self.firing.iter().find(|sent| sent.alert.labels == fired.alert.labels && sent.occurrence == fired.occurrence)
    }

    pub fn news(&self, active: &Firing) -> News {
        News {
            new: active.values().filter(|fired| self.find(fired).is_none()).cloned().collect(),
            resolved: self.firing.iter().filter(|sent| !active.contains_key(&sent.alert.labels)).cloned().collect(),
        }
    }

    pub fn record(&mut self, active: &Firing, now_ns: u64) {
        for fired in self.news(active).resolved {
            self.resolved.push(Resolved { labels: fired.alert.labels, occurrence: fired.occurrence, at_ns: now_ns });
        }
        self.resolved.drain(..self.resolved.len().saturating_sub(RESOLVED_MAX));
        // The text of an alert can change, but a person recognizes its end by the title that was sent.
        self.firing = active.values().map(|fired| self.find(fired).unwrap_or(fired).clone()).collect();
    }

    /// Removes from the news what another member has delivered about the same incident.
    pub fn remove_delivered(&self, news: &mut News, sent: &DeliveredAlert, now_ns: u64) {
        let is_same = |fired: &Fired| fired.alert.labels == sent.labels && fired.occurrence == sent.occurrence;
        let sent_at = now_ns.saturating_sub(sent.ago_ns);
        let has_ended_since = self.resolved.iter().any(|own| own.labels == sent.labels && own.at_ns > sent_at);
        if sent.occurrence.is_some() || !(sent.is_resolved || has_ended_since) {
            news.new.retain(|fired| !is_same(fired));
        }
        if sent.is_resolved {
            news.resolved.retain(|fired| !is_same(fired) || sent_at < fired.since_ns);
        } else if let Some(summary) = &sent.summary
            && let Some(fired) = news.resolved.iter_mut().find(|fired| is_same(fired) && sent_at < fired.since_ns)
        {
            fired.alert.annotations.insert(SUMMARY.to_owned(), summary.clone());
        }
    }

    /// Describes the ledger to another member, without times on this member's clock.
    pub fn summary(self, now_ns: u64) -> Vec<DeliveredAlert> {
        let mut all = Vec::new();
        for Fired { mut alert, occurrence, since_ns } in self.firing {
            all.push(DeliveredAlert {
                summary: alert.annotations.remove(SUMMARY),
                labels: alert.labels,
                occurrence,
                is_resolved: false,
                ago_ns: now_ns.saturating_sub(since_ns),
            });
        }
        for Resolved { labels, occurrence, at_ns } in self.resolved {
            let ago_ns = now_ns.saturating_sub(at_ns);
            all.push(DeliveredAlert { labels, occurrence, is_resolved: true, ago_ns, summary: None });
        }
        all
    }
}

impl News {
    pub fn is_empty(&self) -> bool {
        self.new.is_empty() && self.resolved.is_empty()
    }
}
