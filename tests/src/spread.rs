//! The median and the maximum of a set of measured times.

use baton_types::ids::Nanos;
use serde::Serialize;

/// The median and the maximum, in milliseconds.
#[derive(Debug, PartialEq, Serialize)]
pub struct Spread {
    pub median: f64,
    pub worst: f64,
}

impl Spread {
    /// Summarizes times in nanoseconds. Returns `None` if there are none.
    pub fn of(mut values: Vec<Nanos>) -> Option<Self> {
        values.sort_unstable();
        let (median, worst) = (values.get(values.len() / 2)?, values.last()?);
        Some(Self { median: ms(*median), worst: ms(*worst) })
    }
}

/// Converts to milliseconds, rounded to one decimal place.
pub fn ms(ns: Nanos) -> f64 {
    (ns as f64 / 1e5).round() / 10.0
}
