//! Evaluates location rules for given node attributes.

use std::{cmp::Ordering, collections::BTreeSet};

use super::{document::Element, values};

const NESTING_MAX: usize = 16;

/// Returns the value of a node attribute.
pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the node attributes that a rule refers to.
pub(super) fn attributes(rule: Element<'_>) -> BTreeSet<&str> {
    rule.peek_tree()
        .flat_map(|element| [element.peek("attribute"), element.peek("score-attribute")])
        .flatten()
        .collect()
}

/// Returns the score that a rule gives a node, or `None` if it does not match.
///
/// # Errors
/// Fails with the reason if the rule depends on anything but node attributes.
pub(super) fn score(rule: Element<'_>, lookup: Lookup<'_>) -> Result<Option<i64>, String> {
    let score = match (rule.get("score"), rule.get("score-attribute")) {
        (Some(score), _) => values::score(score).ok_or("the score is not a number")?,
        // Pacemaker bans a node that lacks the attribute.
        (None, Some(name)) => lookup(name).map_or(-values::INFINITY, |value| values::score(&value).unwrap_or(0)),
        (None, None) => 0,
    };
    Ok(matches(rule, lookup, 0)?.then_some(score))
}

fn matches(rule: Element<'_>, lookup: Lookup<'_>, depth: usize) -> Result<bool, String> {
    if depth > NESTING_MAX || rule.peek("id-ref").is_some() {
        return Err("the rule is nested too deeply, or refers to another rule".to_owned());
    }
    if let Some(other) = rule.peek_children().find(|child| !["rule", "expression"].contains(&child.tag())) {
        return Err(format!("`{}` is not supported in a rule", other.tag()));
    }
    let mut results = Vec::new();
    for child in rule.children(&["rule", "expression"]) {
        results.push(if child.tag() == "rule" {
            // The score of a nested rule has no effect.
            child.get("score");
            matches(child, lookup, depth + 1)?
        } else {
            expression(child, lookup)?
        });
    }
    Ok(if rule.get("boolean-op") == Some("or") { results.contains(&true) } else { !results.contains(&false) })
}

fn expression(element: Element<'_>, lookup: Lookup<'_>) -> Result<bool, String> {
    if element.get("value-source").is_some_and(|source| source != "literal") {
        return Err("`value-source` is not supported in a rule".to_owned());
    }
    let actual = lookup(element.get("attribute").unwrap_or_default());
    let (operation, expected) = (element.get("operation").unwrap_or_default(), element.get("value"));
    let kind = element.get("type").unwrap_or(if ["eq", "ne"].contains(&operation) { "string" } else { "number" });
    let order = actual.as_deref().zip(expected).map(|(actual, expected)| compare(actual, expected, kind));
    Ok(match operation {
        "defined" => actual.is_some(),
        "not_defined" => actual.is_none(),
        "eq" => order.is_some_and(Ordering::is_eq),
        "ne" => !order.is_some_and(Ordering::is_eq),
        "lt" => order.is_some_and(Ordering::is_lt),
        "lte" => order.is_some_and(Ordering::is_le),
        "gt" => order.is_some_and(Ordering::is_gt),
        "gte" => order.is_some_and(Ordering::is_ge),
        other => return Err(format!("unknown operation \"{other}\"")),
    })
}

fn compare(a: &str, b: &str, kind: &str) -> Ordering {
    let version = |text: &str| {
        let mut parts: Vec<u64> = text.split('.').map(|part| part.parse().unwrap_or(0)).collect();
        while parts.pop_if(|part| *part == 0).is_some() {}
        parts
    };
    match (kind, a.parse::<f64>(), b.parse::<f64>()) {
        ("version", ..) => version(a).cmp(&version(b)),
        ("number" | "integer", Ok(a), Ok(b)) => a.total_cmp(&b),
        _ => a.to_ascii_lowercase().cmp(&b.to_ascii_lowercase()),
    }
}
