//! Reads the published conditions, for the status and for the event history.

use std::sync::Arc;

use baton_api::health::Problem;
use baton_cluster::{
    health::{Condition, Held, Severity, Subject, catalog},
    ids::VoterId,
    time::nanos,
};
use baton_serving::{
    components::{Action, Component, Context},
    health::findings,
    node::Snapshot,
};
use baton_telemetry::notice::{Notice, NoticeKind};

#[cfg(test)]
mod tests;

/// Returns the conditions of this member and of the members whose reports arrive.
pub(super) fn published(snapshot: &Snapshot) -> Vec<Problem> {
    let outdated = snapshot.core.unreachable_mask() | snapshot.core.disconnected_mask();
    let members = snapshot.config().shared.voters.keys().filter(|member| outdated & member.bit() == 0);
    members.flat_map(|member| published_by(snapshot, *member)).collect()
}

fn published_by(snapshot: &Snapshot, member: VoterId) -> Vec<Problem> {
    let name = snapshot.name(member);
    let mut problems = Vec::new();
    for (held, age) in snapshot.core.conditions_of(member) {
        // The status finds these again, so it needs no copy that may be a second old.
        let is_own_finding = member == snapshot.me() && &*held.source == findings::SOURCE;
        // A note with an effect is a normal state, such as that of a replica.
        let is_normal = held.condition.severity == Severity::Info && held.condition.always_affects_placement();
        if !is_own_finding && !is_normal {
            let problem = Problem::reported(Condition::clone(&held.condition), &name);
            problems.push(Problem { age_ns: Some(nanos(age)), ..problem });
        }
    }
    if let Some(report) = snapshot.core.report_of(member)
        && report.conditions.is_empty()
    {
        for (number, text) in report.warnings.iter().enumerate() {
            let condition = catalog::OLDER_AGENT.about(Subject::Cluster, text).on(&name).item(number.to_string());
            problems.push(Problem::reported(condition, &name));
        }
    }
    problems
}

/// Records an event when a condition of this member begins, and when it ends.
#[derive(Debug, Default)]
pub struct ConditionLog {
    /// The conditions of the last snapshot.
    known: Vec<Arc<Condition>>,
}

impl Component for ConditionLog {
    fn update(&mut self, context: &mut Context<'_>) {
        let snapshot = context.snapshot;
        let own = snapshot.core.conditions_of(snapshot.me());
        let current: Vec<_> = own.into_iter().map(|(Held { condition, .. }, _)| Arc::clone(condition)).collect();
        if current == self.known {
            return;
        }
        record_difference(NoticeKind::ProblemEnded, &self.known, &current, context);
        record_difference(NoticeKind::ProblemBegan, &current, &self.known, context);
        self.known = current;
    }
}

/// Records an event for each of `conditions` that is not among `except`.
fn record_difference(
    kind: NoticeKind,
    conditions: &[Arc<Condition>],
    except: &[Arc<Condition>],
    context: &mut Context<'_>,
) {
    for condition in conditions {
        if condition.severity == Severity::Info
            || except.iter().any(|other| other.is_same_as(condition))
            || condition.declaration().has_own_event
        {
            continue;
        }
        context.act(Action::Notice(Notice {
            group: condition.subject.group().map(str::to_owned),
            code: Some(condition.code.to_string()),
            ..Notice::new(kind, condition.cause.clone())
        }));
    }
}
