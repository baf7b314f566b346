//! Handles cluster properties, alerts and access control lists.

use baton_config::duration;
use baton_joining::writer::{Section, Value};

use super::{
    document::{Element, Nvpair, Nvpairs},
    values::{self, is_true},
};
use crate::{
    names,
    report::Outcome::{self, Changed, Converted, LeftOut, NotNeeded},
};

const FENCES: &str = "`fence` in [[group]] sets how storage is protected from a failed owner (docs/how-to/fencing.md)";
const ACLS: &str = "only root can make changes; `status_group` in [this] grants read-only access";
/// The prefixes of properties that only tune or describe Pacemaker's own daemons.
const INTERNAL: [&str; 17] = [
    "cluster-delay",
    "cluster-infrastructure",
    "cluster-ipc-limit",
    "cluster-recheck-interval",
    "crmd-",
    "dc-",
    "election-timeout",
    "expected-quorum-votes",
    "join-",
    "last-lrm-refresh",
    "load-threshold",
    "node-pending-timeout",
    "pe-",
    "remove-after-stop",
    "shutdown-escalation",
    "stop-orphan-",
    "transition-",
];

/// The cluster properties that affect the translation.
#[derive(Default)]
pub(super) struct Properties<'c> {
    pub name: Option<&'c str>,
    /// Whether resources run only on the nodes that a location constraint enables.
    pub opt_in: bool,
    pub uses_utilization: bool,
    pub uses_watchdog: bool,
    pub disables_fencing: bool,

    pub default_stickiness: Option<i64>,
    /// In milliseconds.
    pub default_timeout: Option<u64>,
}

/// Reads the cluster properties and reports the outcome of each.
pub(super) fn read(configuration: Element<'_>) -> Properties<'_> {
    if let Some(acls) = configuration.child("acls").filter(|acls| acls.peek_children().next().is_some()) {
        acls.note_tree(LeftOut, ACLS);
    }
    let mut properties = Properties::default();
    let Some(config) = configuration.child("crm_config") else { return properties };
    // Resource agents keep their state in further sets.
    let sets = config.children(&["cluster_property_set"]);
    let options = sets.iter().find(|set| set.id() == "cib-bootstrap-options").or(sets.first());
    for pair in Nvpairs::of(config, "cluster_property_set").take(|_| true) {
        let is_option = options.is_some_and(|set| (set.span().0..=set.span().1).contains(&pair.element.span().0));
        match properties.apply(pair) {
            Some((outcome, text)) => pair.element.note(outcome, text),
            None if is_option => pair.element.note(LeftOut, format!("the property `{}` is not translated", pair.name)),
            None => pair.element.note(NotNeeded, "state stored by a resource agent"),
        }
    }
    properties
}

impl<'c> Properties<'c> {
    /// Applies one property and returns its outcome, or `None` if it is unknown.
    fn apply(&mut self, Nvpair { name, value, .. }: Nvpair<'c>) -> Option<(Outcome, &'static str)> {
        const DEFAULT: (Outcome, &str) = (NotNeeded, "this value has no effect");
        let if_enabled = |outcome, text| if is_true(value) { (outcome, text) } else { DEFAULT };
        let unless = |default: &str, outcome, text| if value == default { DEFAULT } else { (outcome, text) };
        Some(match name.replace('_', "-").as_str() {
            "cluster-name" => {
                self.name = Some(value).filter(|name| !name.is_empty());
                (Converted, "`name` in [cluster]")
            }
            "symmetric-cluster" => {
                self.opt_in = !is_true(value);
                (Converted, "`nodes` in [[group]]")
            }
            "placement-strategy" => {
                self.uses_utilization = value != "default";
                match value {
                    "default" => DEFAULT,
                    "utilization" => (Converted, "`needs` in [[group]] and `capacity` in [[voter]]"),
                    _ => (Changed, "capacities are respected, but groups are spread by count"),
                }
            }
            "default-resource-stickiness" => {
                self.default_stickiness = Some(values::score(value)?);
                (Converted, "`stickiness` in [[group]]")
            }
            "default-action-timeout" => {
                self.default_timeout = Some(duration::parse_pacemaker_ms(value)?);
                (Converted, "the timeouts of all resources")
            }
            "have-watchdog" => {
                self.uses_watchdog |= is_true(value);
                if_enabled(Changed, super::fencing::WATCHDOG)
            }
            "stonith-watchdog-timeout" | "fencing-watchdog-timeout" => {
                let enabled = duration::parse_pacemaker_ms(value) != Some(0);
                self.uses_watchdog |= enabled;
                if enabled { (Changed, super::fencing::WATCHDOG) } else { DEFAULT }
            }
            "no-quorum-policy" if ["stop", "demote"].contains(&value) => (Converted, "Baton always requires a quorum"),
            "no-quorum-policy" => (Changed, "a node without a quorum always stops its groups"),
            "stonith-enabled" | "fencing-enabled" => {
                self.disables_fencing = !is_true(value);
                (Changed, FENCES)
            }
            "stonith-action" | "fencing-action" if value == "reboot" => (Changed, "a fenced node stays powered off"),
            "stonith-action" | "fencing-action" => (Converted, "a fenced node stays powered off"),
            "stonith-timeout" | "fencing-timeout" => (LeftOut, "set `timeout` in [[fence_device]]"),
            "stonith-max-attempts" | "fencing-max-attempts" => (LeftOut, "set `retries` in [[fence_device]]"),
            "startup-fencing" | "concurrent-fencing" | "fence-reaction" => (NotNeeded, FENCES),
            "priority-fencing-delay" => unless("0", LeftOut, "two-node clusters use `fence_delay` in [cluster]"),
            "maintenance-mode" => if_enabled(LeftOut, "run `baton maintenance on` when the cluster is up"),
            "stop-all-resources" => if_enabled(LeftOut, "run `baton cluster stop` when the cluster is up"),
            "is-managed-default" if is_true(value) => DEFAULT,
            "is-managed-default" => (LeftOut, "all resources are managed; see `baton resource unmanage`"),
            "shutdown-lock" => if_enabled(LeftOut, "groups fail over when their node shuts down"),
            "enable-acl" => if_enabled(LeftOut, ACLS),
            "start-failure-is-fatal" => {
                if_enabled(Changed, "a failed start is retried on the same node, up to `migration_threshold` times")
            }
            "node-health-strategy" => unless("none", LeftOut, "use a [[group.track]] to check the health of a node"),
            "migration-limit" => unless("-1", Changed, "a node migrates at most two guests at a time"),
            "batch-limit" | "node-action-limit" => unless("0", LeftOut, "see `max_concurrent_starts` in [this]"),
            name if INTERNAL.iter().any(|prefix| name.starts_with(prefix)) => (NotNeeded, "internal to Pacemaker"),
            _ => return None,
        })
    }
}

/// Translates alert agents into `[[group.notify]]` sections.
pub(super) fn alerts(configuration: Element<'_>) -> Vec<Section> {
    let mut scripts: Vec<Section> = Vec::new();
    for alert in configuration.child("alerts").map(|alerts| alerts.children(&["alert"])).unwrap_or_default() {
        let Some(path) = alert.get("path").filter(|path| path.starts_with('/')) else {
            alert.note_tree(LeftOut, "the alert agent's path is not absolute");
            continue;
        };
        let text = "a [[group.notify]] in every group calls the agent when the group's state changes, but not for \
                    node, fencing or individual resource events";
        alert.note(Changed, text);
        let shared = Nvpairs::of(alert, "instance_attributes");
        let mut recipients: Vec<_> = alert.children(&["recipient"]).into_iter().map(Some).collect();
        recipients.resize(recipients.len().max(1), None);
        for recipient in recipients {
            let own = recipient.map(|recipient| Nvpairs::of(recipient, "instance_attributes")).unwrap_or_default();
            let is_variable =
                |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            let variables = own.or(&shared).take(|pair| is_variable(pair.name));
            let mut environment: Vec<(String, Value)> =
                variables.iter().map(|pair| (pair.name.to_owned(), pair.value.into())).collect();
            let address = recipient.and_then(|recipient| recipient.get("value"));
            environment.extend(address.map(|address| ("CRM_alert_recipient".to_owned(), address.into())));
            let name = names::unique(alert.id(), |name| scripts.iter().any(|other| other.text("name") == Some(name)));
            let mut script = Section::default().with("name", name).with("command", [path]);
            if !environment.is_empty() {
                script.set("environment", Value::Table(environment));
            }
            scripts.push(script);
        }
    }
    scripts
}
