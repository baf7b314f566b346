//! Derives alerts from a status report and the event history.
//!
//! The alerts have the same names as in `config/alerts.yml`. Members that detect the same condition
//! use the same labels, so Alertmanager deduplicates their alerts.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    health::{self, Health, Problem, ProblemKind, Severity, Subject},
    risks::Outcome,
    status::StatusReport,
};
use baton_config::AlertKind;
use baton_protocol::entry::Cause;
use baton_telemetry::{
    event::Event,
    notice::NoticeKind,
    record::{FailoverRecord, cause_label},
    timeline::{BATCH_WINDOW_NS, batch_records},
    timestamp,
};
use baton_types::health::catalog;

/// How long the alert for a failover stays active.
const FAILOVER_ALERT_DURATION: Duration = Duration::from_secs(300);
/// A group is flapping after this many failovers within [`FLAP_WINDOW`].
const FLAP_THRESHOLD: usize = 4;
const FLAP_WINDOW: Duration = Duration::from_secs(900);
/// The maximum number of active alerts.
const ALERTS_MAX: usize = 100;
/// The maximum number of groups or problems that one alert lists.
const LISTED_MAX: usize = 8;

/// An alert in the format of Alertmanager's API, version 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The identity of the alert. Alerts with equal labels are the same alert.
    pub labels: BTreeMap<String, String>,
    /// The `summary` and `description` texts.
    pub annotations: BTreeMap<String, String>,
}

/// An alert whose condition is currently true, with the data that decides whether to send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveAlert {
    /// The kind by which the configuration selects the alert.
    pub kind: AlertKind,
    /// How long the condition must last before the alert is sent. This suppresses transient
    /// problems.
    pub pending_for: Duration,
    /// Identifies the event, if the alert reports one instead of a lasting condition.
    pub occurrence: Option<String>,
    pub alert: Alert,
}

/// The kind, name, severity and pending time (seconds) of an alert, as in `config/alerts.yml`.
struct Rule(AlertKind, &'static str, &'static str, u64);

const NO_QUORUM: Rule = Rule(AlertKind::Outage, "BatonNoQuorum", "critical", 5);
const NOT_SERVED: Rule = Rule(AlertKind::Outage, "BatonGroupNotServed", "critical", 10);
const SPLIT_BRAIN: Rule = Rule(AlertKind::Outage, "BatonSplitBrain", "critical", 0);
const FAILED_OVER: Rule = Rule(AlertKind::Failover, "BatonFailover", "info", 0);
const ONE_FAILURE: Rule = Rule(AlertKind::NoStandby, "BatonOneFailureFromOutage", "warning", 60);
const FENCE_DEVICE: Rule = Rule(AlertKind::FenceDevice, "BatonFenceDeviceUnusable", "warning", 60);
const ANNOUNCEMENT: Rule = Rule(AlertKind::NoStandby, "BatonAnnouncementUnverified", "warning", 60);
const UNREACHABLE: Rule = Rule(AlertKind::NoStandby, "BatonNodeCutOff", "warning", 60);
const NODE_PROBLEM: Rule = Rule(AlertKind::Problem, "BatonNodeProblem", "warning", 60);
const CONFIGURATION: Rule = Rule(AlertKind::Configuration, "BatonConfigurationDiffers", "warning", 60);
const FLAPPING_RULE: Rule = Rule(AlertKind::Flapping, "BatonFlapping", "warning", 0);
const FALSE_ALARMS: Rule = Rule(AlertKind::Flapping, "BatonFalseAlarms", "warning", 0);

/// Returns the active alerts, most severe first. `now_ns` is the wall-clock time, as in the
/// records.
pub fn evaluate(report: &StatusReport, events: &[Arc<Event>], now_ns: u64) -> Vec<ActiveAlert> {
    let mut found = evaluate_all(report, events, now_ns);
    // The failovers of a trial have not happened to any client.
    if report.trial().is_some_and(|trial| trial.progress.is_finished()) {
        found.retain(|it| it.alert.labels.get("code").is_some_and(|code| code == catalog::CUTOVER_UNDONE.code));
    }
    found
}

fn evaluate_all(report: &StatusReport, events: &[Arc<Event>], now_ns: u64) -> Vec<ActiveAlert> {
    let is_cutover =
        |event: &Arc<Event>| matches!(&**event, Event::Notice(notice) if notice.kind == NoticeKind::Cutover);
    let events = &events[events.iter().rposition(is_cutover).unwrap_or(0)..];
    let make = |rule: &Rule, labels: &[(&str, &str)], summary: String, description: String| {
        let Rule(kind, name, severity, pending_for) = *rule;
        let own = [("alertname", name), ("severity", severity), ("cluster", &*report.cluster)];
        let labels = own.iter().chain(labels).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let annotations = [("summary".to_owned(), summary), ("description".to_owned(), description)];
        let alert = Alert { labels: labels.collect(), annotations: annotations.into() };
        ActiveAlert { kind, pending_for: Duration::from_secs(pending_for), occurrence: None, alert }
    };
    let health = Health::evaluate(report);
    let of_kind =
        |kinds: &'static [ProblemKind]| health.all_problems().filter(move |problem| kinds.contains(&problem.kind));
    let mut found = Vec::new();
    if !report.quorum {
        let text = describe(of_kind(&[ProblemKind::NoQuorum, ProblemKind::NoLeader, ProblemKind::PeerMissing]));
        found.push(make(&NO_QUORUM, &[("node", &report.node)], format!("{} has no quorum", report.node), text));
    }
    found.extend(health.outages().take(ALERTS_MAX).map(|g| {
        let text = describe(health.problems_of(&g.name).filter(|problem| problem.severity == Severity::Critical));
        let owner = report.group(&g.name).and_then(|group| group.owner.as_deref()).unwrap_or("any node");
        make(&NOT_SERVED, &[("group", &g.name)], format!("Group {} is not served on {owner}", g.name), text)
    }));
    found.extend(
        of_kind(&[ProblemKind::SplitBrain])
            .map(|problem| make(&SPLIT_BRAIN, &[], "Both nodes have run alone".to_owned(), problem.to_string())),
    );
    found.extend(report.risks.iter().map(|risk| {
        let verb = if risk.outcome == Outcome::Stops { "stop" } else { "degrade" };
        let summary = format!("One more failure would {verb} {}", health::join_names(&risk.groups, LISTED_MAX));
        make(&ONE_FAILURE, &[("failure", &risk.failure)], summary, risk.to_string())
    }));
    for problem in of_kind(&[ProblemKind::FenceDevice, ProblemKind::ConfigurationMismatch]) {
        match &problem.subject {
            Subject::FenceDevice(device) => {
                let node = problem.reported_by.as_deref().unwrap_or(&report.node);
                let summary = format!("{node} cannot use fence device {device}");
                let labels = [("node", node), ("device", device)];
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
    for problem in of_kind(&[ProblemKind::Announcement]) {
        found.extend(problem.subject.group().map(|group| {
            let summary = format!("The announcement of {group} cannot be verified");
            make(&ANNOUNCEMENT, &[("group", group)], summary, problem.to_string())
        }));
    }
    for node in report.voters.iter().map(|member| &member.name) {
        let cut_off = report.groups.iter().find_map(|group| group.cut_off(node));
        found.extend(cut_off.map(|it| {
            make(&UNREACHABLE, &[("node", node)], format!("Clients cannot reach {node}"), it.reason.clone())
        }));
    }
    for problem in of_kind(&[ProblemKind::FalseAlarms]) {
        found.push(make(&FALSE_ALARMS, &[], "Pauses cause repeated failovers".to_owned(), problem.to_string()));
    }
    let since = |time: Duration| now_ns.saturating_sub(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    let failovers = |time: Duration| {
        let from = since(time);
        events.iter().filter_map(|e| e.failover()).filter(move |r| r.wall_ns >= from && is_failure(r))
    };
    found.extend(flapping_groups(failovers(FLAP_WINDOW)).into_iter().map(|(group, count)| {
        let summary = format!("Group {group} is flapping");
        let text = format!("{count} failovers in 15 minutes. Run `baton events --group {group}` for the causes.");
        make(&FLAPPING_RULE, &[("group", group)], summary, text)
    }));
    found.extend(batch_records(failovers(FAILOVER_ALERT_DURATION)).into_iter().map(|t| {
        let FailoverRecord { group, wall_ns, .. } = t.record;
        let (from, to) = t.record.owners();
        let more = if t.count > 1 { format!(" and {} more", t.count - 1) } else { String::new() };
        let summary = format!("{}{more} {}", group.as_deref().unwrap_or_default(), describe_change(t.record));
        let text = format!(
            "Time: {}. Cause: {}. Result: {}. Run `baton events --phases` for the timeline.",
            timestamp::format_millis(*wall_ns),
            baton_host::secrets::strip_quoted_output(&t.record.explanation()),
            t.record.outcome()
        );
        let labels = [("from", from), ("to", to), ("cause", cause_label(t.record.underlying_cause()))];
        // The record that represents a batch depends on measurements, which differ between members.
        let is_in_batch = |other: &&FailoverRecord| {
            other.owners() == (from, to) && other.wall_ns.abs_diff(*wall_ns) < BATCH_WINDOW_NS
        };
        let occurrence = failovers(FLAP_WINDOW).filter(is_in_batch).filter_map(FailoverRecord::id).min();
        ActiveAlert { occurrence, ..make(&FAILED_OVER, &labels, summary, text) }
    }));
    for (node, problem) in node_problems(&health) {
        let mut labels = vec![("node", node), ("code", &*problem.code)];
        labels.extend(problem.subject.group().map(|group| ("group", group)));
        found.push(make(&NODE_PROBLEM, &labels, problem.cause.clone(), describe(problem.with_consequences())));
    }
    found.truncate(ALERTS_MAX);
    found
}

/// Returns the problems that members have found on themselves, each with its member. Those that
/// have a known cause or an alert of their own are omitted.
pub fn node_problems(health: &Health) -> Vec<(&str, &Problem)> {
    const WITH_OWN_ALERT: [ProblemKind; 3] =
        [ProblemKind::FenceDevice, ProblemKind::Announcement, ProblemKind::SplitBrain];
    let mut found = Vec::new();
    for problem in &health.problems {
        if let Some(node) = &problem.reported_by
            && problem.is_on(node)
            && problem.severity > Severity::Info
            && !WITH_OWN_ALERT.contains(&problem.kind)
        {
            found.push((node.as_str(), problem));
        }
    }
    found
}

fn describe_change(record: &FailoverRecord) -> String {
    let (from, to) = record.owners();
    if record.to.is_none() {
        format!("stopped on {from}, and no node took over")
    } else if from == to {
        format!("restarted on {to}")
    } else if record.is_failure() {
        format!("left {from}, and failed to start on {to}")
    } else {
        format!("failed over from {from} to {to}")
    }
}

/// Returns whether a group changed its owner because of a failure, as opposed to a planned move.
fn is_failure(record: &FailoverRecord) -> bool {
    let failed = matches!(
        record.underlying_cause(),
        Cause::Unreachable | Cause::NoLease | Cause::Hung | Cause::InterfaceDown | Cause::Resource | Cause::Restart
    );
    failed && record.group.is_some() && record.from.is_some()
}

fn flapping_groups<'a>(records: impl Iterator<Item = &'a FailoverRecord>) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    for group in records.filter_map(|record| record.group.as_deref()) {
        *counts.entry(group).or_default() += 1;
    }
    counts.retain(|_, count| *count >= FLAP_THRESHOLD);
    counts
}

/// The causes and next steps of several problems as one paragraph.
fn describe<'a>(problems: impl Iterator<Item = &'a Problem>) -> String {
    problems.take(LISTED_MAX).map(|problem| format!("{problem}.")).collect::<Vec<_>>().join(" ")
}

/// Encodes the request body for Alertmanager. Each item is an alert with its start time and, if it
/// is resolved, its end time, in nanoseconds since the Unix epoch.
pub fn request_body<'a>(alerts: impl Iterator<Item = (&'a Alert, u64, Option<u64>)>) -> String {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct PostableAlert<'a> {
        #[serde(flatten)]
        alert: &'a Alert,
        starts_at: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        ends_at: Option<String>,
    }
    let date = |nanos: u64| timestamp::format_millis(nanos).replace(' ', "T");
    let sent = alerts.map(|(alert, from, to)| PostableAlert { alert, starts_at: date(from), ends_at: to.map(date) });
    serde_json::to_string(&sent.collect::<Vec<_>>()).unwrap_or_else(|_| "[]".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixture::healthy,
        status::{FenceDeviceStatus, Liveness},
    };

    fn record(group: &str, cause: &str, wall_ns: u64) -> Arc<Event> {
        let line = format!(
            r#"{{"seq":4,"recorded_by":"v1","group":"{group}","epoch":8,"cause":"{cause}","from":"v1","to":"v2","wall_ns":{wall_ns},"total_ns":70,"phases":[]}}"#
        );
        Arc::new(serde_json::from_str::<FailoverRecord>(&line).unwrap().into())
    }

    fn names(found: &[ActiveAlert]) -> Vec<&str> {
        found.iter().map(|f| &*f.alert.labels["alertname"]).collect()
    }

    #[test]
    fn healthy_cluster_and_operator_moves_raise_no_alerts() {
        let now = 10_000_000_000_000;
        assert_eq!(evaluate(&healthy(), &[record("web", "order", now)], now), []);
    }

    #[test]
    fn a_group_that_stays_on_its_node_has_not_failed_over() {
        let now = 10_000_000_000_000;
        for (to, expected) in [(Some("v1"), "web restarted on v1"), (None, "web stopped on v1, and no node took over")]
        {
            let record = FailoverRecord {
                to: to.map(str::to_owned),
                ..record("web", "silent", now).failover().unwrap().clone()
            };
            assert_eq!(evaluate(&healthy(), &[Arc::new(record.into())], now)[0].alert.annotations["summary"], expected);
        }
    }

    #[test]
    fn each_problem_raises_its_alert() {
        let mut report = healthy();
        report.quorum = false;
        report.groups[0].owner = None;
        report.voters[1].same_configuration = Some(false);
        report.voters[2].liveness = Liveness::Unreachable;
        let error = Some("no answer".to_owned());
        report.fence_devices = vec![FenceDeviceStatus { name: "ipmi".into(), error, ..FenceDeviceStatus::default() }];
        let (minute, now) = (60_000_000_000, 10_000_000_000_000);
        let mut events: Vec<_> = (1..=4).map(|n| record("web", "silent", now - n * 2 * minute)).collect();
        events.push(record("db", "silent", now - 2 * minute));
        let found = evaluate(&report, &events, now);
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
    fn request_body_matches_alertmanager_api() {
        let mut report = healthy();
        report.groups[0].owner = None;
        let found = evaluate(&report, &[], 0);
        let request_body = request_body(found.iter().map(|f| (&f.alert, 1_000_000_000, Some(2_000_000_000))));
        let read: serde_json::Value = serde_json::from_str(&request_body).unwrap();
        assert_eq!(read[0]["labels"]["group"], "web");
        assert_eq!(read[0]["startsAt"], "1970-01-01T00:00:01.000Z");
        assert_eq!(read[0]["endsAt"], "1970-01-01T00:00:02.000Z");
    }
}
