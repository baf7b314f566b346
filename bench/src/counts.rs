//! Figures that hardly depend on the test machine, with their targets, so that a change cannot raise them unnoticed.

use std::fmt;

use comfy_table::{Table, presets::UTF8_FULL_CONDENSED};
use serde::Serialize;

#[derive(Default, Serialize)]
pub struct Counts(Vec<Count>);

#[derive(Serialize)]
struct Count {
    name: String,
    value: f64,
    target: f64,
}

impl Counts {
    /// `target` is the largest acceptable value.
    pub fn add(&mut self, name: impl Into<String>, value: f64, target: f64) {
        self.0.push(Count { name: name.into(), value, target });
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header(["count", "measured", "at most", ""]);
        for Count { name, value, target } in &self.0 {
            let verdict = if value > target { "MISSED" } else { "met" };
            table.add_row([name, &format!("{value:.1}"), &target.to_string(), verdict]);
        }
        write!(f, "{table}")
    }
}
