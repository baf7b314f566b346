//! Renders the timeline of a failover as text bars for a terminal.

use std::fmt::Write as _;

use clap::builder::styling::AnsiColor;

use super::terminal::Terminal;
use baton_config::duration::brief;
use baton_telemetry::{
    record::FailoverRecord,
    timeline::{Bar, Stage},
};

/// The width of the duration column.
const TIME_WIDTH: usize = 9;
/// Bars are omitted if fewer columns than this are available.
const BAR_WIDTH_MIN: usize = 12;

/// The line that shows one phase.
pub(super) struct Line {
    /// The duration and the label of the phase.
    pub text: String,
    /// The offset and the length of the bar, in columns. `None` if the phase has no duration or the
    /// terminal is too narrow.
    pub bar: Option<(usize, usize)>,
    /// The stage that the phase belongs to, which determines its color.
    pub stage: Stage,
}

/// Lays out the phases of a failover in `width` columns.
pub(super) fn lines(record: &FailoverRecord, width: usize) -> Vec<Line> {
    let bars = record.bars();
    let total_ns = bars.last().map_or(0, |bar| bar.to_ns);
    let labels: Vec<String> = bars.iter().map(Bar::label).collect();
    let label_width_max = width.saturating_sub(TIME_WIDTH + 4);
    let longest = labels.iter().map(|label| label.chars().count()).max().unwrap_or(0);
    let free_columns = width.saturating_sub(TIME_WIDTH + longest.min(label_width_max / 2) + 5);
    let (label_width, columns) = if free_columns >= BAR_WIDTH_MIN && total_ns > 0 {
        (longest.min(label_width_max / 2), free_columns)
    } else {
        (label_width_max, 0)
    };
    let line = |(bar, label): (&Bar<'_>, &String)| {
        let duration = bar.took().map_or_else(String::new, brief);
        let stage = bar.phase.stage();
        if columns == 0 || bar.took().is_none() {
            return Line {
                text: format!("{duration:>TIME_WIDTH$}  {}", truncate(label, label_width_max)),
                bar: None,
                stage,
            };
        }
        let label = truncate(label, label_width);
        Line {
            text: format!("{duration:>TIME_WIDTH$}  {label:<label_width$}  "),
            bar: Some(bar_position(bar, total_ns, columns)),
            stage,
        }
    };
    bars.iter().zip(&labels).map(line).collect()
}

/// Renders a headline and one line per phase, with its duration, label and bar.
pub(super) fn render(record: &FailoverRecord, terminal: Terminal) -> String {
    let mut out = terminal.wrap(&record.headline(), 2);
    for Line { text, bar, stage } in lines(record, terminal.width) {
        // Writing to a String cannot fail.
        _ = write!(out, "\n{text}");
        if let Some((before, length)) = bar {
            _ = write!(out, "{:before$}{}", "", terminal.paint(&"█".repeat(length), color(stage)));
        }
    }
    out
}

/// Shortens a text to `width` characters, ending with an ellipsis.
pub(super) fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Returns the offset and the length of a bar, in columns. The length is at least 1.
fn bar_position(bar: &Bar<'_>, total_ns: u64, columns: usize) -> (usize, usize) {
    let column = |nanos: u64| (nanos as f64 / total_ns as f64 * columns as f64).round() as usize;
    let before = column(bar.from_ns).min(columns - 1);
    (before, column(bar.to_ns).saturating_sub(before).max(1))
}

/// Returns the terminal color that is closest to the stage's color on the web page.
pub(super) const fn color(stage: Stage) -> AnsiColor {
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

    fn record() -> FailoverRecord {
        let line = r#"{"seq":4,"recorded_by":"lb2","group":"web","epoch":8,"cause":"silent","from":"lb1","to":"lb2","wall_ns":0,
            "total_ns":80000000,"phases":[{"phase":"last_beat","at_ns":10000000,"took_ns":0},{"phase":"silent","at_ns":70000000,"took_ns":60000000},
            {"phase":"resource_started","at_ns":90000000,"took_ns":20000000,"detail":"web/a-resource-with-a-very-long-name-indeed"},
            {"phase":"unseen","at_ns":900000000,"took_ns":810000000}]}"#;
        serde_json::from_str(line).expect("a record")
    }

    #[test]
    fn bars_share_one_scale_and_fit_the_width() {
        for width in [50, 80, 200] {
            let text = render(&record(), Terminal { width, color: false });
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}:\n{text}");
        }
        let text = render(&record(), Terminal { width: 80, color: false });
        let lines: Vec<&str> = text.lines().collect();
        let line_with = |needle: &str| *lines.iter().find(|line| line.contains(needle)).expect("a line of the phase");
        let count = |line: &str| line.matches('█').count();
        let three_times = 3 * count(line_with("resource started"));
        assert!(count(line_with("failure detected")).abs_diff(three_times) <= 2, "{text}");
        assert!(line_with("NOT reachable").ends_with("from another member"), "{text}");
    }

    #[test]
    fn a_narrow_terminal_gets_no_bars() {
        let text = render(&record(), Terminal { width: 30, color: true });
        assert!(!text.contains('█') && text.contains("failure detected"), "{text}");
    }
}
