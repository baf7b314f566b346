//! The time line of a failover as bars of text, for a terminal.

use std::fmt::Write as _;

use clap::builder::styling::AnsiColor;

use super::terminal::Terminal;
use baton_config::duration::brief;
use baton_telemetry::{
    record::Record,
    timeline::{Bar, Stage},
};

/// Columns of the time that a phase took.
const TIME: usize = 9;
/// Bars of fewer columns say nothing.
const LEAST: usize = 12;

/// A phase in one line.
pub(super) struct Line {
    /// How long it took, and what it is.
    pub text: String,
    /// The columns between the text and its bar, and those of the bar: none where it has no length, or the terminal no room.
    pub bar: Option<(usize, usize)>,
    /// What the time was spent on.
    pub stage: Stage,
}

/// The phases of a change of owner, which fit so many columns.
pub(super) fn lines(record: &Record, width: usize) -> Vec<Line> {
    let bars = record.bars();
    let whole = bars.last().map_or(0, |bar| bar.to_ns);
    let labels: Vec<String> = bars.iter().map(Bar::label).collect();
    let most = width.saturating_sub(TIME + 4);
    let longest = labels.iter().map(|label| label.chars().count()).max().unwrap_or(0);
    let room = width.saturating_sub(TIME + longest.min(most / 2) + 5);
    let (label_width, columns) = if room >= LEAST && whole > 0 { (longest.min(most / 2), room) } else { (most, 0) };
    let line = |(bar, label): (&Bar<'_>, &String)| {
        let took = bar.took().map_or_else(String::new, brief);
        let stage = bar.phase.stage();
        if columns == 0 || bar.took().is_none() {
            return Line { text: format!("{took:>TIME$}  {}", cut(label, most)), bar: None, stage };
        }
        let label = cut(label, label_width);
        Line { text: format!("{took:>TIME$}  {label:<label_width$}  "), bar: Some(place(bar, whole, columns)), stage }
    };
    bars.iter().zip(&labels).map(line).collect()
}

/// A head line, then a line a phase: how long it took, what it is, and where it lies in the whole.
pub(super) fn render(record: &Record, terminal: Terminal) -> String {
    let mut out = terminal.fold(&record.head(), 2);
    for Line { text, bar, stage } in lines(record, terminal.width) {
        // Writing to a String cannot fail.
        _ = write!(out, "\n{text}");
        if let Some((before, length)) = bar {
            _ = write!(out, "{:before$}{}", "", terminal.paint(&"█".repeat(length), colour(stage)));
        }
    }
    out
}

/// A text in so many columns.
pub(super) fn cut(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// The columns before a bar, and its own: at least one, however short it was.
fn place(bar: &Bar<'_>, whole: u64, columns: usize) -> (usize, usize) {
    let column = |nanos: u64| (nanos as f64 / whole as f64 * columns as f64).round() as usize;
    let before = column(bar.from_ns).min(columns - 1);
    (before, column(bar.to_ns).saturating_sub(before).max(1))
}

/// As on the page, as far as terminals have the colours.
pub(super) const fn colour(stage: Stage) -> AnsiColor {
    match stage {
        Stage::Detection => AnsiColor::BrightBlack,
        Stage::Agreement => AnsiColor::Blue,
        Stage::Handover => AnsiColor::Magenta,
        Stage::Fencing => AnsiColor::Yellow,
        Stage::Addresses => AnsiColor::Cyan,
        Stage::Resources => AnsiColor::Green,
        Stage::Client => AnsiColor::White,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        let line = r#"{"seq":4,"recorded_by":"lb2","group":"web","epoch":8,"cause":"silent","from":"lb1","to":"lb2","wall_ns":0,
            "total_ns":80000000,"phases":[{"phase":"last_beat","at_ns":10000000,"took_ns":0},{"phase":"silent","at_ns":70000000,"took_ns":60000000},
            {"phase":"resource_started","at_ns":90000000,"took_ns":20000000,"detail":"web/a-resource-with-a-very-long-name-indeed"},
            {"phase":"unseen","at_ns":900000000,"took_ns":810000000}]}"#;
        serde_json::from_str(line).expect("a record")
    }

    #[test]
    fn bars_are_on_one_scale_and_every_line_fits() {
        for width in [50, 80, 200] {
            let text = render(&record(), Terminal { width, colour: false });
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}:\n{text}");
        }
        let text = render(&record(), Terminal { width: 80, colour: false });
        let lines: Vec<&str> = text.lines().collect();
        let of = |words: &str| *lines.iter().find(|line| line.contains(words)).expect("a line of the phase");
        let count = |line: &str| line.matches('█').count();
        let three_times = 3 * count(of("resource started"));
        assert!(count(of("failure detected")).abs_diff(three_times) <= 2, "{text}");
        assert!(of("NOT reachable").ends_with("from another member"), "{text}");
    }

    #[test]
    fn a_narrow_terminal_gets_no_bars() {
        let text = render(&record(), Terminal { width: 30, colour: true });
        assert!(!text.contains('█') && text.contains("failure detected"), "{text}");
    }
}
