//! Translates the operations of a primitive into timeouts, a monitor interval and a failure policy.

use baton_config::duration;
use baton_joining::writer::Section;

use super::{document::Element, resources::Primitive, values::is_true};
use crate::report::Outcome;

/// The valid range of durations in `[[group.resource]]`, in milliseconds.
const TIMEOUT_RANGE: (u64, u64) = (100, 86_400_000);

/// Parses a duration, and reports an invalid one at `element`.
fn parse(element: Element<'_>, text: &str) -> Option<u64> {
    let parsed = duration::parse_pacemaker_ms(text);
    if parsed.is_none() {
        element.note(Outcome::Changed, format!("invalid duration \"{text}\"; Baton's default applies"));
    }
    parsed.filter(|ms| *ms > 0)
}

/// Returns the enabled operations with one of these names.
fn named<'c>(primitive: &Primitive<'c>, names: &[&str]) -> Vec<Element<'c>> {
    let is_wanted = |op: &Element<'c>| op.get("name").is_some_and(|name| names.contains(&name));
    let (enabled, disabled): (Vec<_>, Vec<_>) =
        primitive.operations.iter().copied().filter(is_wanted).partition(|op| op.get("enabled").is_none_or(is_true));
    disabled.iter().for_each(|op| op.note_tree(Outcome::NotNeeded, "the operation is disabled"));
    enabled
}

/// Adds the keys that follow from the operations and their defaults.
pub(super) fn add_keys(primitive: &Primitive<'_>, section: &mut Section) {
    let defaults = &primitive.operation_defaults;
    let default = |name| defaults.find(&[name]).and_then(|pair| parse(pair.element, pair.value));
    let default_timeout = default("timeout").or(primitive.default_timeout);
    let own = |op: Element<'_>, name| parse(op, op.get(name)?);
    let mut intervals = Vec::new();
    for (key, names) in [
        ("start_timeout", ["start", "promote"]),
        ("stop_timeout", ["stop", "demote"]),
        ("monitor_timeout", ["monitor", "status"]),
    ] {
        let operations = named(primitive, &names);
        let mut timeouts: Vec<u64> =
            operations.iter().filter_map(|op| own(*op, "timeout").or(default_timeout)).collect();
        if !operations.iter().any(|op| op.peek("name") == Some(names[0])) {
            timeouts.extend(default_timeout);
        }
        if let Some(longest) = timeouts.into_iter().max() {
            section.set(key, duration::setting(longest, TIMEOUT_RANGE));
        }
        for op in operations {
            if op.get("role") == Some("Stopped") {
                op.note_tree(Outcome::LeftOut, "a resource is monitored only where it runs");
            } else if let Some(interval) = own(op, "interval") {
                intervals.push(interval);
            }
        }
    }
    match intervals.into_iter().min() {
        Some(shortest) => section.set("monitor_interval", duration::setting(shortest, TIMEOUT_RANGE)),
        None => primitive
            .element
            .note(Outcome::Changed, "Pacemaker did not monitor this resource; Baton does, and restarts it if it fails"),
    }
    for op in named(primitive, &["notify", "reload", "reload-agent", "meta-data", "methods", "validate-all"]) {
        op.note_tree(Outcome::NotNeeded, "Baton sets the timeout of this action itself");
    }
    for op in named(primitive, &["migrate_to", "migrate_from"]) {
        op.note_tree(Outcome::Changed, "`stop_timeout` also limits a live migration");
    }
    if let Some(policy) = failure_policy(primitive) {
        section.set("on_failure", policy);
    }
    defaults.take(|pair| pair.name == "record-pending");
}

/// Returns `on_failure` unless it is the default, and reports every `on-fail` without an equivalent.
fn failure_policy(primitive: &Primitive<'_>) -> Option<&'static str> {
    let default = primitive.operation_defaults.find(&["on-fail"]).map(|pair| (pair.element, "monitor", pair.value));
    let enabled = primitive.operations.iter().filter(|op| op.peek("enabled").is_none_or(is_true));
    let mut settings: Vec<_> = enabled.filter_map(|op| Some((*op, op.peek("name")?, op.get("on-fail")?))).collect();
    if !settings.iter().any(|(_, action, _)| *action == "monitor") {
        settings.extend(default);
    }
    let mut policy = None;
    for (element, action, value) in settings {
        let text = match (action, value) {
            (_, "restart") | ("stop", "block") => continue,
            ("monitor", "ignore") => {
                policy = Some("ignore");
                continue;
            }
            ("monitor", "standby" | "fence") => {
                policy = Some("move");
                "a failure moves only this group, and the node stays online"
            }
            _ => "a failed resource is restarted, then moved, and a resource that fails to stop blocks its group",
        };
        element.note(Outcome::Changed, format!("on-fail={value} is not supported; {text}"));
    }
    policy
}

/// Reports the operations of a primitive that Baton replaces with its own monitoring.
pub(super) fn report_replaced(primitive: &Primitive<'_>, text: &str) {
    primitive.operation_defaults.take(|pair| ["timeout", "record-pending"].contains(&pair.name));
    for op in &primitive.operations {
        op.note_tree(Outcome::NotNeeded, text);
        if let Some(value) = op.get("on-fail").filter(|value| *value != "restart") {
            op.note(Outcome::Changed, format!("on-fail={value} is not supported; {text}"));
        }
    }
}
