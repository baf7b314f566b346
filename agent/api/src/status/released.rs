//! The JSON form of the status. Its keys `health`, `warnings` and `advisories` are computed during
//! serialization, so they always match the other fields.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::StatusReport;
use crate::health::{Health, Problem, ProblemKind, Severity, Subject};
use baton_types::health::{Condition, catalog};

impl StatusReport {
    /// Returns the text of every problem, as in the JSON key `warnings`.
    pub fn warnings(&self) -> Vec<String> {
        released_problems(&Health::evaluate(self)).map(ToString::to_string).collect()
    }
}

/// Scripts take an empty list for a healthy cluster, so it omits the two notes that many healthy
/// clusters have.
fn released_problems(health: &Health) -> impl Iterator<Item = &Problem> {
    health.all_problems().filter(|it| !it.is(&catalog::SINGLE_LINK) && !it.is(&catalog::NETWORK_TIE_BREAKER))
}

#[derive(Serialize)]
struct ListedProblem<'a> {
    #[serde(flatten)]
    problem: Problem,
    /// The code of the problem that lists this one as a consequence.
    #[serde(skip_serializing_if = "Option::is_none")]
    caused_by: Option<&'a str>,
}

/// Scripts search `problems` for a kind, so the list repeats each consequence after the causes. The
/// copy is a note, because its cause already accounts for its severity.
pub(crate) fn serialize_problems<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
    let mut listed: Vec<_> = problems.iter().map(|it| ListedProblem { problem: it.clone(), caused_by: None }).collect();
    for cause in problems {
        for mut problem in cause.consequences.iter().cloned() {
            problem.condition.severity = Severity::Info;
            listed.push(ListedProblem { problem, caused_by: Some(&cause.code) });
        }
    }
    listed.serialize(serializer)
}

#[derive(Serialize)]
struct Written<'a> {
    #[serde(flatten, serialize_with = "StatusReport::serialize")]
    report: &'a StatusReport,
    warnings: Vec<String>,
    /// The warnings that only give advice about the setup.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    advisories: Vec<String>,
    health: &'a Health,
}

impl Serialize for StatusReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let health = Health::evaluate(self);
        let is_advice = |problem: &&Problem| problem.severity == Severity::Info && problem.kind == ProblemKind::Other;
        let warnings = released_problems(&health).map(ToString::to_string).collect();
        let advisories = released_problems(&health).filter(is_advice).map(ToString::to_string).collect();
        Written { report: self, warnings, advisories, health: &health }.serialize(serializer)
    }
}

/// A status from an agent of any version. After a package upgrade, the new command line reads the
/// status of the old agent until that is reloaded.
#[derive(Deserialize)]
struct Read {
    #[serde(flatten, deserialize_with = "StatusReport::deserialize")]
    report: StatusReport,
    #[serde(default)]
    warnings: Vec<String>,
    /// The first release has no such key.
    health: Option<ReadHealth>,
}

#[derive(Deserialize)]
struct ReadHealth {
    problems: Vec<ReadProblem>,
}

#[derive(Deserialize)]
struct ReadProblem {
    /// Version 0.3 and earlier have no codes.
    code: Option<String>,
    kind: ProblemKind,
    severity: Severity,
    cause: String,
}

impl<'de> Deserialize<'de> for StatusReport {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Read { mut report, warnings, health } = Read::deserialize(deserializer)?;
        let Some(health) = health else {
            report.findings.extend(warnings.into_iter().map(|text| catalog::OLDER_AGENT.about(Subject::Cluster, text)));
            return Ok(report);
        };
        // Problems of all other kinds follow from the fields of the report.
        for ReadProblem { code, kind, severity, cause } in health.problems {
            if code.is_none() && kind == ProblemKind::Other {
                report.findings.push(Condition { severity, ..catalog::OLDER_AGENT.about(Subject::Cluster, cause) });
            }
        }
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture::healthy;

    #[test]
    fn the_untyped_warnings_of_older_agents_are_kept() {
        let mut json = serde_json::to_value(healthy()).unwrap();
        json["warnings"] = json!(["the disk is full"]);
        json["health"]["problems"] = json!([{"kind": "other", "severity": "warning", "cause": "the disk is full"}]);
        assert_eq!(serde_json::from_value::<StatusReport>(json.clone()).unwrap().warnings(), ["the disk is full"]);
        json.as_object_mut().unwrap().remove("health");
        assert_eq!(serde_json::from_value::<StatusReport>(json).unwrap().warnings(), ["the disk is full"]);
    }
}
