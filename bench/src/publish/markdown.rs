//! Formats Markdown, and replaces the generated parts of a page.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// What a cell shows if its value was not measured.
pub const MISSING: &str = "no result";
const WIDTH: usize = 100;

/// Returns the position of the text between the markers of `name`.
pub fn locate(page: &str, name: &str) -> Result<Range<usize>> {
    let begin = format!("<!-- bench:{name} -->");
    let end = format!("<!-- /bench:{name} -->");
    let start = page.find(&begin).with_context(|| format!("`{begin}` is missing"))? + begin.len();
    let length = page[start..].find(&end).with_context(|| format!("`{end}` is missing after `{begin}`"))?;
    ensure!(!page[start..].contains(&begin), "`{begin}` appears twice");
    Ok(start..start + length)
}

/// Replaces the text between the markers of `name`. `render` receives the previous text.
pub fn replace(page: &str, name: &str, render: impl FnOnce(&str) -> String) -> Result<String> {
    let Range { start, end } = locate(page, name)?;
    Ok(format!("{}\n\n{}\n\n{}", &page[..start], render(&page[start..end]).trim(), &page[end..]))
}

/// Formats a table. The first `labels` columns are aligned to the left, and the others to the right.
pub fn table<const N: usize>(labels: usize, header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rule: [&str; N] = std::array::from_fn(|column| if column < labels { "---" } else { "--:" });
    let lines = [header.join(" | "), rule.join(" | ")].into_iter().chain(rows.into_iter().map(|row| row.join(" | ")));
    lines.map(|line| format!("| {line} |\n")).collect()
}

/// Wraps words at the manual's width, and joins the lines with `separator`.
pub fn wrap(text: &str, separator: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() + separator.len() <= WIDTH => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join(separator)
}

/// Formats a number with separators between the thousands.
pub fn number(value: &Value, decimals: usize) -> String {
    let Some(value) = value.as_f64() else { return MISSING.to_owned() };
    let mut text = format!("{value:.decimals$}");
    let first_digit = usize::from(text.starts_with('-'));
    let mut position = text.find('.').unwrap_or(text.len());
    while position > first_digit + 3 {
        position -= 3;
        text.insert(position, ',');
    }
    text
}

/// Formats a number followed by `unit`.
pub fn quantity(value: &Value, decimals: usize, unit: &str) -> String {
    number(value, decimals) + if value.is_number() { unit } else { "" }
}

/// Formats a change in percent with its confidence interval.
pub fn change(estimate: &Value) -> String {
    match ["median", "low", "high"].map(|key| estimate[key].as_f64()) {
        [Some(median), Some(low), Some(high)] => format!("{median:+.1}% ({low:+.1} to {high:+.1})"),
        _ => MISSING.to_owned(),
    }
}
