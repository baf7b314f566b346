//! The raw results of a section.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Everything that is needed to render a section again.
#[derive(Deserialize, Serialize)]
pub struct Results {
    pub environment: String,
    pub runs: Vec<Run>,
}

/// One run of a benchmark.
#[derive(Clone, Deserialize, Serialize)]
pub struct Run {
    pub arguments: String,
    pub has_succeeded: bool,
    /// The output of `--json`, or `null` if there was none.
    pub output: Value,
}

impl Run {
    /// Describes what has failed, if anything.
    pub fn failure(&self) -> Option<String> {
        if !self.has_succeeded {
            return Some("this command failed".to_owned());
        }
        // The benchmarks without this key stop at their first failed trial.
        let count = self.output["failed_trials"].as_u64().filter(|count| *count > 0)?;
        Some(format!("{count} of this command's trials failed"))
    }
}

impl Results {
    pub fn is_complete(&self) -> bool {
        self.runs.iter().all(|run| run.failure().is_none())
    }

    /// Returns a top-level field of the output, or `null`.
    pub fn field(&self, key: &str) -> &Value {
        self.runs.iter().find_map(|run| run.output.get(key)).unwrap_or(&Value::Null)
    }

    /// Returns the row that has all fields of the object `wanted`, or `null`.
    pub fn row(&self, wanted: &Value) -> &Value {
        let matches = |row: &&Value| wanted.as_object().into_iter().flatten().all(|(key, value)| row[key] == *value);
        let mut rows = self.runs.iter().filter_map(|run| run.output["rows"].as_array()).flatten();
        rows.find(matches).unwrap_or(&Value::Null)
    }

    /// Returns the row with this `name`, or `null`.
    pub fn named(&self, name: &str) -> &Value {
        self.row(&json!({ "name": name }))
    }
}
