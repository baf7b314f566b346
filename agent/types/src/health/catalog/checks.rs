//! The conditions of health checks and of readiness. A node publishes them, and the status also
//! builds them from the report of an older agent.

use super::{CHECK_FAILED, CHECKS_FLAPPING, NOT_READY, SERVICE_OVERLOADED, WEIGHTED_CHECK_FAILED};
use crate::health::{Condition, Subject};

pub fn check_failed(group: &str, node: &str, reason: &str) -> Condition {
    let cause = format!("a health check of {group} fails on {node}: {reason}");
    let next = format!("Fix the checked service; {node} is eligible again when the check passes");
    CHECK_FAILED.about(Subject::Group(group.to_owned()), cause).on(node).reason(reason).next(next)
}

pub fn overloaded(group: &str, node: &str, reason: &str) -> Condition {
    let cause = format!("{group} seems overloaded on {node}: it serves clients, but a health check fails ({reason})");
    let next = "Check the service's connection limit, its CPU load and its backends";
    let condition =
        SERVICE_OVERLOADED.about(Subject::Group(group.to_owned()), cause).on(node).reason(reason).next(next);
    Condition { is_overload: true, ..condition }
}

pub fn not_ready(group: &str, node: &str, reason: &str) -> Condition {
    let cause = format!("{group} is not ready on {node}: {reason}");
    let next = format!("Run `baton group show {group}`");
    NOT_READY.about(Subject::Group(group.to_owned()), cause).on(node).reason(reason).next(next)
}

pub fn weighted_check_failed(group: &str, node: &str, check: &str, weight: i64, error: &str) -> Condition {
    let cause = format!("weighted check {group}/{check} fails on {node} (score -{weight}): {error}");
    let condition = WEIGHTED_CHECK_FAILED.about(Subject::Group(group.to_owned()), cause);
    condition.on(node).item(check).score(-weight).next("Fix the checked service")
}

pub fn checks_flapping(group: &str, node: &str, checks: &str) -> Condition {
    let cause = format!("checks of {group} are flapping on {node} ({checks}), so each failback is delayed longer");
    let next = "Fix the checked service, or increase `fall`";
    CHECKS_FLAPPING.about(Subject::Group(group.to_owned()), cause).on(node).reason(checks).next(next)
}
