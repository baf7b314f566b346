//! What needs a person, as alerts: those of config/alerts.yml that follow from a status and the events, by the same names. Two machines
//! that find the same give it the same labels, so that Alertmanager tells of it once.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    health::{self, Health, Kind, Problem, Severity, Subject},
    outlook::Outcome,
    status::StatusReport,
};
use baton_cluster::entry::Cause;
use baton_config::AlertKind;
use baton_telemetry::{
    event::Event,
    record::{Record, cause_label, cause_sentence},
    timeline::together,
    wall,
};

/// For how long a failover is told.
const FAILOVER: Duration = Duration::from_secs(300);
/// So many changes of owner of one group within this time are too many.
const FLAPS: usize = 4;
const FLAPPING: Duration = Duration::from_secs(900);
/// Alerts at once: a cluster that has lost everything has no more to say.
const ALERTS_MAX: usize = 100;
/// Groups that are named.
const NAMED: usize = 8;

/// An alert as Alertmanager's API has it, version 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// What it is: alerts with the same labels are the same.
    pub labels: BTreeMap<String, String>,
    /// `summary` and `description`.
    pub annotations: BTreeMap<String, String>,
}

/// An alert with what decides whether it is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its kind in the configuration.
    pub kind: AlertKind,
    /// How long it must have been so: what mends itself needs nobody.
    pub lasts: Duration,
    /// The alert.
    pub alert: Alert,
}

/// Name, severity, and how long it lasts before it is told; as in config/alerts.yml.
struct Rule(AlertKind, &'static str, &'static str, u64);

const NO_QUORUM: Rule = Rule(AlertKind::Outage, "BatonNoQuorum", "critical", 5);
const NOT_SERVED: Rule = Rule(AlertKind::Outage, "BatonGroupNotServed", "critical", 10);
const FAILED_OVER: Rule = Rule(AlertKind::Failover, "BatonFailover", "info", 0);
const ONE_FAILURE: Rule = Rule(AlertKind::NoStandby, "BatonOneFailureFromOutage", "warning", 60);
const FENCE_DEVICE: Rule = Rule(AlertKind::FenceDevice, "BatonFenceDeviceUnusable", "warning", 60);
const CONFIGURATION: Rule = Rule(AlertKind::Configuration, "BatonConfigurationDiffers", "warning", 60);
const FLAPS_RULE: Rule = Rule(AlertKind::Flapping, "BatonFlapping", "warning", 0);

/// All that needs a person now, the gravest first. `now_ns` is the wall clock, as in the records.
pub fn find(report: &StatusReport, events: &[Arc<Event>], now_ns: u64) -> Vec<Found> {
    let make = |rule: &Rule, labels: &[(&str, &str)], summary: String, description: String| {
        let Rule(kind, name, severity, lasts) = *rule;
        let own = [("alertname", name), ("severity", severity), ("cluster", &*report.cluster)];
        let labels = own.iter().chain(labels).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let annotations = [("summary".to_owned(), summary), ("description".to_owned(), description)];
        let alert = Alert { labels: labels.collect(), annotations: annotations.into() };
        Found { kind, lasts: Duration::from_secs(lasts), alert }
    };
    let health = Health::of(report);
    let of_kind = |kinds: &'static [Kind]| health.problems.iter().filter(move |problem| kinds.contains(&problem.kind));
    let mut found = Vec::new();
    if !report.quorum {
        let text = describe(of_kind(&[Kind::NoQuorum, Kind::NoLeader, Kind::PeerMissing]));
        found.push(make(&NO_QUORUM, &[("node", &report.node)], format!("{} has no quorum", report.node), text));
    }
    found.extend(health.outages().take(ALERTS_MAX).map(|g| {
        let text = describe(health.problems_of(&g.name).filter(|problem| problem.severity == Severity::Critical));
        make(&NOT_SERVED, &[("group", &g.name)], format!("Group {} is not served", g.name), text)
    }));
    found.extend(report.risks.iter().map(|risk| {
        let verb = if risk.then == Outcome::Stops { "stop" } else { "degrade" };
        let summary = format!("One more failure would {verb} {}", health::list(&risk.groups, NAMED));
        make(&ONE_FAILURE, &[("failure", &risk.failure)], summary, risk.to_string())
    }));
    for problem in of_kind(&[Kind::FenceDevice, Kind::ConfigurationMismatch]) {
        match &problem.subject {
            Subject::FenceDevice(device) => {
                let summary = format!("{} cannot use fence device {device}", report.node);
                let labels = [("node", &*report.node), ("device", device)];
                found.push(make(&FENCE_DEVICE, &labels, summary, problem.to_string()));
            }
            Subject::Member(peer) => {
                // Both members raise this alert, and must use the same labels.
                let (first, second) = if *peer < report.node { (peer, &report.node) } else { (&report.node, peer) };
                let summary = format!("Configuration mismatch between {first} and {second}");
                found.push(make(&CONFIGURATION, &[("node", first), ("peer", second)], summary, problem.to_string()));
            }
            Subject::Cluster | Subject::Group(_) => {}
        }
    }
    let since = |time: Duration| now_ns.saturating_sub(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    let failovers = |time: Duration| {
        let from = since(time);
        events.iter().filter_map(|e| e.failover()).filter(move |r| r.wall_ns >= from && is_failure(r))
    };
    found.extend(flapping(failovers(FLAPPING)).into_iter().map(|(group, count)| {
        let summary = format!("Group {group} is flapping");
        let text = format!("{count} failovers in 15 minutes. Run `baton events --group {group}` for the causes.");
        make(&FLAPS_RULE, &[("group", group)], summary, text)
    }));
    found.extend(together(failovers(FAILOVER)).into_iter().map(|t| {
        let Record { group, cause, reason, wall_ns, .. } = t.record;
        let (from, to) = t.record.owners();
        let more = if t.count > 1 { format!(" and {} more", t.count - 1) } else { String::new() };
        let summary = format!("{}{more} failed over from {from} to {to}", group.as_deref().unwrap_or_default());
        let text = format!(
            "Time: {}. Cause: {}. Run `baton events` for the timeline.",
            wall::wall(*wall_ns),
            cause_sentence(*cause, *reason)
        );
        make(&FAILED_OVER, &[("from", from), ("to", to), ("cause", cause_label(*cause))], summary, text)
    }));
    found.truncate(ALERTS_MAX);
    found
}

/// Whether a group changed hands because something failed, and not because somebody wanted it.
fn is_failure(record: &Record) -> bool {
    let failed = matches!(
        record.cause,
        Cause::Silent | Cause::NoLease | Cause::Wedged | Cause::FrontDown | Cause::Resource | Cause::Restart
    );
    failed && record.group.is_some() && record.from.is_some()
}

fn flapping<'a>(records: impl Iterator<Item = &'a Record>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for group in records.filter_map(|record| record.group.as_deref()) {
        *counts.entry(group).or_default() += 1;
    }
    counts.retain(|_, count| *count >= FLAPS);
    counts
}

/// The causes and next steps of several problems as one paragraph.
fn describe<'a>(problems: impl Iterator<Item = &'a Problem>) -> String {
    problems.take(NAMED).map(|problem| format!("{problem}.")).collect::<Vec<_>>().join(" ")
}

/// The body of a message: what goes on, and what is over, each with since when.
pub fn body<'a>(alerts: impl Iterator<Item = (&'a Alert, u64, Option<u64>)>) -> String {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Sent<'a> {
        #[serde(flatten)]
        alert: &'a Alert,
        starts_at: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        ends_at: Option<String>,
    }
    let date = |nanos: u64| wall::wall(nanos).replace(' ', "T");
    let sent = alerts.map(|(alert, from, to)| Sent { alert, starts_at: date(from), ends_at: to.map(date) });
    serde_json::to_string(&sent.collect::<Vec<_>>()).unwrap_or_else(|_| "[]".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fence_devices::FenceDeviceStatus, fixture::healthy, status::Life};

    fn record(group: &str, cause: &str, wall_ns: u64) -> Arc<Event> {
        let line = format!(
            r#"{{"seq":4,"recorded_by":"v1","group":"{group}","epoch":8,"cause":"{cause}","from":"v1","to":"v2","wall_ns":{wall_ns},"total_ns":70,"phases":[]}}"#
        );
        Arc::new(serde_json::from_str::<Record>(&line).unwrap().into())
    }

    fn names(found: &[Found]) -> Vec<&str> {
        found.iter().map(|f| &*f.alert.labels["alertname"]).collect()
    }

    #[test]
    fn a_healthy_cluster_needs_nobody_and_orders_are_no_failures() {
        let now = 10_000_000_000_000;
        assert_eq!(find(&healthy(), &[record("web", "order", now)], now), []);
    }

    #[test]
    fn each_matter_has_its_alert() {
        let mut report = healthy();
        report.quorum = false;
        report.groups[0].owner = None;
        report.voters[1].same_configuration = Some(false);
        report.voters[2].life = Life::Silent;
        let error = Some("no answer".to_owned());
        report.fence_devices = vec![FenceDeviceStatus { name: "ipmi".into(), error, ..FenceDeviceStatus::default() }];
        let (minute, now) = (60_000_000_000, 10_000_000_000_000);
        let mut events: Vec<_> = (1..=4).map(|n| record("web", "silent", now - n * 2 * minute)).collect();
        events.push(record("db", "silent", now - 2 * minute));
        let found = find(&report, &events, now);
        let expected = [
            "BatonNoQuorum",
            "BatonGroupNotServed",
            "BatonConfigurationDiffers",
            "BatonFenceDeviceUnusable",
            "BatonFlapping",
            "BatonFailover",
            "BatonFailover",
        ];
        assert_eq!(names(&found), expected);
        assert_eq!(found[2].alert.labels["node"], "v1");
        assert!(found[1].alert.annotations["description"].starts_with("web has no owner: no node is eligible"));
        assert!(found[5].alert.annotations["summary"].contains("and 1 more failed over from v1 to v2"), "{found:?}");
    }

    #[test]
    fn the_body_is_what_alertmanager_reads() {
        let mut report = healthy();
        report.groups[0].owner = None;
        let found = find(&report, &[], 0);
        let body = body(found.iter().map(|f| (&f.alert, 1_000_000_000, Some(2_000_000_000))));
        let read: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(read[0]["labels"]["group"], "web");
        assert_eq!(read[0]["startsAt"], "1970-01-01T00:00:01.000Z");
        assert_eq!(read[0]["endsAt"], "1970-01-01T00:00:02.000Z");
    }
}
