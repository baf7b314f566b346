//! The cluster's own properties, and other sections without resources.

use roxmltree::Node;

use super::{
    super::{
        draft::{Section, Value},
        ledger::{Fate, Ledger},
        names,
    },
    document::{Lines, attribute, child, children, pairs},
};

const MAJORITY: &str = "Baton always requires a quorum";
const FENCES: &str = "`fence` in [[group]] sets how storage is protected from a failed owner (docs/how-to/fencing.md)";
const TIMING: &str = "`profile` in [cluster] sets the timing";
const OWN: &str = "internal Pacemaker value";

/// What becomes of the properties that are known.
const PROPERTIES: &[(&str, Fate, &str)] = &[
    ("cluster-name", Fate::Taken, "`name` in [cluster]"),
    ("no-quorum-policy", Fate::Needless, MAJORITY),
    ("expected-quorum-votes", Fate::Needless, MAJORITY),
    ("stonith-enabled", Fate::Changed, FENCES),
    ("fencing-enabled", Fate::Changed, FENCES),
    ("stonith-", Fate::Needless, FENCES),
    ("fencing-", Fate::Needless, FENCES),
    ("startup-fencing", Fate::Needless, FENCES),
    ("concurrent-fencing", Fate::Needless, FENCES),
    ("priority-fencing-delay", Fate::Needless, MAJORITY),
    ("have-watchdog", Fate::Needless, OWN),
    ("dc-version", Fate::Needless, OWN),
    ("cluster-infrastructure", Fate::Needless, OWN),
    ("last-lrm-refresh", Fate::Needless, OWN),
    ("symmetric-cluster", Fate::Taken, "`nodes` in [[group]]"),
    ("maintenance-mode", Fate::Left, "run `baton maintenance on` when the cluster is up"),
    ("stop-all-resources", Fate::Left, "run `baton cluster stop` when the cluster is up"),
    ("placement-strategy", Fate::Needless, "`needs` in [[group]] applies whenever a [[voter]] has a `capacity`"),
    ("enable-acl", Fate::Needless, "only root can make changes; `status_group` in [this] grants read-only access"),
    ("start-failure-is-fatal", Fate::Needless, "see `migration_threshold` in [[group]]"),
    ("default-resource-stickiness", Fate::Taken, "`stickiness` in [[group]]"),
    ("node-health-", Fate::Left, "use a [[group.track]] to check the health of a node"),
    ("migration-limit", Fate::Needless, "see `max_concurrent_starts` in [this]"),
    ("batch-limit", Fate::Needless, "see `max_concurrent_starts` in [this]"),
    ("pe-", Fate::Needless, "`baton events` shows the history"),
    ("cluster-", Fate::Needless, TIMING),
    ("dc-deadtime", Fate::Needless, TIMING),
    ("election-timeout", Fate::Needless, TIMING),
    ("shutdown-escalation", Fate::Needless, TIMING),
    ("transition-", Fate::Needless, TIMING),
    ("crmd-", Fate::Needless, TIMING),
    ("join-", Fate::Needless, TIMING),
    ("load-threshold", Fate::Needless, TIMING),
    ("node-action-limit", Fate::Needless, TIMING),
    ("remove-after-stop", Fate::Needless, OWN),
];

/// The properties that count, with notes of what becomes of all of them. Sets behind the first keep the state of agents.
pub(super) fn read(config: Node<'_, '_>, lines: &Lines, ledger: &mut Ledger) -> Vec<(String, String)> {
    lines.note(config, Fate::Taken, "", ledger);
    let mut found: Vec<(String, String)> = Vec::new();
    for set in children(config, "cluster_property_set") {
        lines.note(set, Fate::Taken, "", ledger);
        for rule in children(set, "rule") {
            lines.all(rule, Fate::Left, "properties that depend on a time or an attribute are not supported", ledger);
        }
        for pair in children(set, "nvpair") {
            let (name, value) = (attribute(pair, "name"), attribute(pair, "value"));
            let exact = PROPERTIES.iter().find(|(known, ..)| *known == name);
            let begins = |known: &str| known.ends_with('-') && name.starts_with(known);
            let known = exact.or_else(|| PROPERTIES.iter().find(|(known, ..)| begins(known)));
            let (fate, text) =
                known.map_or((Fate::Needless, "state stored by a resource agent"), |(_, fate, text)| (*fate, *text));
            lines.note(pair, fate, text, ledger);
            if !found.iter().any(|(known, _)| known == name) {
                found.push((name.to_owned(), value.to_owned()));
            }
        }
    }
    found
}

/// The programs that are called at every change, as each group has them.
pub(super) fn alerts(configuration: Node<'_, '_>, lines: &Lines, ledger: &mut Ledger) -> Vec<Section> {
    let Some(alerts) = child(configuration, "alerts") else { return Vec::new() };
    lines.all(alerts, Fate::Taken, "[[group.notify]] in every group", ledger);
    let mut programs: Vec<Section> = Vec::new();
    for alert in children(alerts, "alert") {
        let path = attribute(alert, "path");
        if !path.starts_with('/') {
            lines.all(alert, Fate::Left, "the alert agent's path is not absolute", ledger);
            continue;
        }
        let recipients: Vec<&str> = children(alert, "recipient").map(|r| attribute(r, "value")).collect();
        let plain = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let own = pairs(alert, "instance_attributes").into_iter().filter(|(name, _)| plain(name));
        let own: Vec<(String, Value)> = own.map(|(name, value)| (name, value.into())).collect();
        for recipient in if recipients.is_empty() { vec![""] } else { recipients } {
            let taken = |name: &str| programs.iter().any(|other| other.text("name") == Some(name));
            let program =
                Section::default().with("name", names::free(attribute(alert, "id"), taken)).with("command", [path]);
            let mut environment = own.clone();
            if !recipient.is_empty() {
                environment.push(("CRM_alert_recipient".to_owned(), recipient.into()));
            }
            programs.push(if environment.is_empty() {
                program
            } else {
                program.with("environment", Value::Table(environment))
            });
        }
    }
    programs
}

/// Notes what becomes of the sections that have neither resources nor constraints.
pub(super) fn others(cib: Node<'_, '_>, configuration: Node<'_, '_>, lines: &Lines, ledger: &mut Ledger) {
    for (section, fate, text) in [
        ("acls", Fate::Needless, "only root can make changes; `status_group` in [this] grants read-only access"),
        ("tags", Fate::Needless, "groups are identified by name"),
    ] {
        if let Some(node) = child(configuration, section) {
            lines.all(node, fate, text, ledger);
        }
    }
    for node in cib.ancestors().filter(Node::is_element) {
        lines.note(node, Fate::Taken, "", ledger);
    }
    lines.note(configuration, Fate::Taken, "", ledger);
    if let Some(status) = child(cib, "status") {
        lines.all(status, Fate::Needless, "runtime status", ledger);
    }
}
