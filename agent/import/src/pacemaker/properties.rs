//! Handles cluster properties, alerts and the other sections that have no resources.

use roxmltree::Node;

use baton_joining::writer::{Section, Value};

use super::{
    super::{
        names,
        report::{Outcome, Report},
    },
    document::{Lines, attribute, child, children, nvpairs},
};

const MAJORITY: &str = "Baton always requires a quorum";
const FENCES: &str = "`fence` in [[group]] sets how storage is protected from a failed owner (docs/how-to/fencing.md)";
const TIMING: &str = "`profile` in [cluster] sets the timing";
const INTERNAL: &str = "internal Pacemaker value";

/// The outcome and explanation for each known property. An entry that ends in `-` is a prefix.
const PROPERTIES: &[(&str, Outcome, &str)] = &[
    ("cluster-name", Outcome::Converted, "`name` in [cluster]"),
    ("no-quorum-policy", Outcome::NotNeeded, MAJORITY),
    ("expected-quorum-votes", Outcome::NotNeeded, MAJORITY),
    ("stonith-enabled", Outcome::Changed, FENCES),
    ("fencing-enabled", Outcome::Changed, FENCES),
    ("stonith-", Outcome::NotNeeded, FENCES),
    ("fencing-", Outcome::NotNeeded, FENCES),
    ("startup-fencing", Outcome::NotNeeded, FENCES),
    ("concurrent-fencing", Outcome::NotNeeded, FENCES),
    ("priority-fencing-delay", Outcome::NotNeeded, MAJORITY),
    ("have-watchdog", Outcome::NotNeeded, INTERNAL),
    ("dc-version", Outcome::NotNeeded, INTERNAL),
    ("cluster-infrastructure", Outcome::NotNeeded, INTERNAL),
    ("last-lrm-refresh", Outcome::NotNeeded, INTERNAL),
    ("symmetric-cluster", Outcome::Converted, "`nodes` in [[group]]"),
    ("maintenance-mode", Outcome::LeftOut, "run `baton maintenance on` when the cluster is up"),
    ("stop-all-resources", Outcome::LeftOut, "run `baton cluster stop` when the cluster is up"),
    ("placement-strategy", Outcome::NotNeeded, "`needs` in [[group]] applies whenever a [[voter]] has a `capacity`"),
    ("enable-acl", Outcome::NotNeeded, "only root can make changes; `status_group` in [this] grants read-only access"),
    ("start-failure-is-fatal", Outcome::NotNeeded, "see `migration_threshold` in [[group]]"),
    ("default-resource-stickiness", Outcome::Converted, "`stickiness` in [[group]]"),
    ("node-health-", Outcome::LeftOut, "use a [[group.track]] to check the health of a node"),
    ("migration-limit", Outcome::NotNeeded, "see `max_concurrent_starts` in [this]"),
    ("batch-limit", Outcome::NotNeeded, "see `max_concurrent_starts` in [this]"),
    ("pe-", Outcome::NotNeeded, "`baton events` shows the history"),
    ("cluster-", Outcome::NotNeeded, TIMING),
    ("dc-deadtime", Outcome::NotNeeded, TIMING),
    ("election-timeout", Outcome::NotNeeded, TIMING),
    ("shutdown-escalation", Outcome::NotNeeded, TIMING),
    ("transition-", Outcome::NotNeeded, TIMING),
    ("crmd-", Outcome::NotNeeded, TIMING),
    ("join-", Outcome::NotNeeded, TIMING),
    ("load-threshold", Outcome::NotNeeded, TIMING),
    ("node-action-limit", Outcome::NotNeeded, TIMING),
    ("remove-after-stop", Outcome::NotNeeded, INTERNAL),
];

/// Returns the cluster properties and reports the outcome of each. Resource agents store their
/// state in additional sets.
pub(super) fn read(config: Node<'_, '_>, lines: &Lines, report: &mut Report) -> Vec<(String, String)> {
    lines.note(config, Outcome::Converted, "", report);
    let mut found: Vec<(String, String)> = Vec::new();
    for set in children(config, "cluster_property_set") {
        lines.note(set, Outcome::Converted, "", report);
        for rule in children(set, "rule") {
            lines.note_tree(
                rule,
                Outcome::LeftOut,
                "properties that depend on a time or an attribute are not supported",
                report,
            );
        }
        for pair in children(set, "nvpair") {
            let (name, value) = (attribute(pair, "name"), attribute(pair, "value"));
            let exact = PROPERTIES.iter().find(|(known, ..)| *known == name);
            let begins = |known: &str| known.ends_with('-') && name.starts_with(known);
            let known = exact.or_else(|| PROPERTIES.iter().find(|(known, ..)| begins(known)));
            let (outcome, text) = known
                .map_or((Outcome::NotNeeded, "state stored by a resource agent"), |(_, outcome, text)| {
                    (*outcome, *text)
                });
            lines.note(pair, outcome, text, report);
            if !found.iter().any(|(known, _)| known == name) {
                found.push((name.to_owned(), value.to_owned()));
            }
        }
    }
    found
}

/// Translates alert agents into `[[group.notify]]` sections.
pub(super) fn alerts(configuration: Node<'_, '_>, lines: &Lines, report: &mut Report) -> Vec<Section> {
    let Some(alerts) = child(configuration, "alerts") else { return Vec::new() };
    lines.note_tree(alerts, Outcome::Converted, "[[group.notify]] in every group", report);
    let mut commands: Vec<Section> = Vec::new();
    for alert in children(alerts, "alert") {
        let path = attribute(alert, "path");
        if !path.starts_with('/') {
            lines.note_tree(alert, Outcome::LeftOut, "the alert agent's path is not absolute", report);
            continue;
        }
        let recipients: Vec<&str> = children(alert, "recipient").map(|r| attribute(r, "value")).collect();
        let plain = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let own = nvpairs(alert, "instance_attributes").into_iter().filter(|(name, _)| plain(name));
        let own: Vec<(String, Value)> = own.map(|(name, value)| (name, value.into())).collect();
        for recipient in if recipients.is_empty() { vec![""] } else { recipients } {
            let taken = |name: &str| commands.iter().any(|other| other.text("name") == Some(name));
            let command =
                Section::default().with("name", names::unique(attribute(alert, "id"), taken)).with("command", [path]);
            let mut environment = own.clone();
            if !recipient.is_empty() {
                environment.push(("CRM_alert_recipient".to_owned(), recipient.into()));
            }
            commands.push(if environment.is_empty() {
                command
            } else {
                command.with("environment", Value::Table(environment))
            });
        }
    }
    commands
}

/// Reports the sections that have neither resources nor constraints.
pub(super) fn report_other_sections(
    cib: Node<'_, '_>,
    configuration: Node<'_, '_>,
    lines: &Lines,
    report: &mut Report,
) {
    for (section, outcome, text) in [
        ("acls", Outcome::NotNeeded, "only root can make changes; `status_group` in [this] grants read-only access"),
        ("tags", Outcome::NotNeeded, "groups are identified by name"),
    ] {
        if let Some(node) = child(configuration, section) {
            lines.note_tree(node, outcome, text, report);
        }
    }
    for node in cib.ancestors().filter(Node::is_element) {
        lines.note(node, Outcome::Converted, "", report);
    }
    lines.note(configuration, Outcome::Converted, "", report);
    if let Some(status) = child(cib, "status") {
        lines.note_tree(status, Outcome::NotNeeded, "runtime status", report);
    }
}
