//! The form in which a measurement is published: the median of its trials, and the worst one.

use serde_json::{Value, json};

use super::markdown::{MISSING, number, quantity};
use crate::stats::estimate;

/// A value is `None` if it was not measured, and infinite if the measured event never occurred.
pub struct Figure {
    median: Option<f64>,
    worst: Option<f64>,
}

impl Figure {
    pub fn new(median: &Value, worst: &Value) -> Self {
        Self { median: median.as_f64(), worst: worst.as_f64() }
    }

    /// Reads an object with the keys `median` and `max`.
    pub fn of_statistics(statistics: &Value) -> Self {
        Self::new(&statistics["median"], &statistics["max"])
    }

    /// Summarizes one key of the objects in a row's `trials`.
    pub fn of_trials(row: &Value, key: &str) -> Self {
        Self::of_values(row["trials"].as_array().into_iter().flatten().filter_map(|trial| trial.get(key)))
    }

    /// Summarizes values of which the highest is the worst, and in which `null` means never.
    pub fn of_values<'a>(values: impl Iterator<Item = &'a Value>) -> Self {
        let values: Vec<f64> = values.map(|value| value.as_f64().unwrap_or(f64::INFINITY)).collect();
        let worst = values.iter().copied().reduce(f64::max);
        Self { median: estimate(values).map(|estimate| estimate.median), worst }
    }

    /// Formats the median, followed by the worst trial in parentheses.
    pub fn show(&self, decimals: usize, unit: &str) -> String {
        let (Some(median), Some(worst)) = (self.median, self.worst) else { return MISSING.to_owned() };
        let text =
            |value: f64| if value.is_finite() { quantity(&json!(value), decimals, unit) } else { "never".to_owned() };
        if median.is_finite() { format!("{} ({})", text(median), text(worst)) } else { text(median) }
    }
}

/// Returns the number of a row's trials, which the row either lists or counts.
pub fn count_trials(row: &Value) -> Option<u64> {
    match &row["trials"] {
        Value::Array(trials) => Some(trials.len() as u64),
        count => count.as_u64(),
    }
}

/// Formats the number of a row's trials.
pub fn trials(row: &Value) -> String {
    number(&json!(count_trials(row)), 0)
}
