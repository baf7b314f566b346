//! Renders one change of owner as an SVG that combines the records of all members.
//!
//! The members' clocks differ, so their records are aligned at the instant when each applied the
//! Raft log entry that changed the owner.

use super::html::Html;
use baton_telemetry::{
    record::{FailoverRecord, PhaseName},
    timeline::{Bar, Stage, ticks},
    timestamp,
};
use baton_types::ids::Nanos;

/// Dimensions, in pixels.
const WIDTH: usize = 1_000;
const LABEL_WIDTH: usize = 280;
const TIME_WIDTH: usize = 80;
const CHART_WIDTH: usize = WIDTH - LABEL_WIDTH - TIME_WIDTH;
const LINE_HEIGHT: usize = 19;
const HEADER_HEIGHT: usize = 86;
/// The maximum number of characters in a label.
const LABEL_MAX: usize = 40;
/// The color of a failed start.
const FAILED_COLOR: &str = "#b01e17";

/// One member's part of the picture.
struct Lane<'a> {
    machine: &'a str,
    bars: Vec<Bar<'a>>,
    /// The time from the start of the picture to the first phase that this member recorded.
    shift: Nanos,
}

/// Renders the SVG. All records must describe the same change, and the first provides the title.
pub fn svg(records: &[&FailoverRecord]) -> String {
    let Some(subject) = records.first() else { return String::new() };
    let lanes = lanes(records);
    let end = |lane: &Lane<'_>| lane.bars.last().map_or(0, |bar| lane.shift + bar.to_ns);
    let total = lanes.iter().map(end).max().unwrap_or(0);
    let lines: usize = lanes.iter().map(|lane| lane.bars.len() + 2).sum();
    let height = HEADER_HEIGHT + lines * LINE_HEIGHT;
    let mut out = Html::default();
    out.raw("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 ").number(WIDTH).raw(" ").number(height);
    out.raw("\" width=\"").number(WIDTH).raw("\" height=\"").number(height);
    out.raw("\" font-family=\"system-ui,sans-serif\" font-size=\"13\" fill=\"#15201e\"><rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>");
    title(&mut out, subject);
    out.raw("<svg x=\"").number(LABEL_WIDTH).raw("\" width=\"").number(CHART_WIDTH).raw("\" height=\"").number(height);
    out.raw("\" overflow=\"visible\" fill=\"#56645f\">");
    for tick in ticks(total) {
        out.raw("<line stroke=\"#c3ccc8\" y1=\"")
            .number(HEADER_HEIGHT - 6)
            .raw("\" y2=\"")
            .number(height - LINE_HEIGHT);
        out.raw("\" x1=\"").percent(tick, total).raw("\" x2=\"").percent(tick, total).raw("\"/><text y=\"");
        out.number(HEADER_HEIGHT - 10).raw("\" x=\"").percent(tick, total).raw("\">").duration(tick).raw("</text>");
    }
    out.raw("</svg>");
    let mut y = HEADER_HEIGHT + LINE_HEIGHT;
    for lane in &lanes {
        out.raw("<text font-weight=\"600\" x=\"16\" y=\"").number(y).raw("\">").text(lane.machine).raw("</text>");
        y += LINE_HEIGHT;
        for bar in &lane.bars {
            line(&mut out, lane, bar, y, total);
            y += LINE_HEIGHT;
        }
        y += LINE_HEIGHT;
    }
    out.raw("</svg>\n");
    out.as_str().to_owned()
}

fn title(out: &mut Html, subject: &FailoverRecord) {
    let (from, to) = subject.owners();
    out.raw("<text x=\"16\" y=\"30\" font-size=\"20\" font-weight=\"600\">");
    out.text(subject.group.as_deref().unwrap_or("no group")).raw(": ").text(from).raw(" → ").text(to);
    out.raw(", ").text(&subject.outcome()).raw("</text><text x=\"16\" y=\"50\" fill=\"#56645f\">");
    out.text(&timestamp::format_millis(subject.wall_ns))
        .raw(", ")
        .raw(subject.kind())
        .raw(" ")
        .text(&subject.id().unwrap_or_default());
    out.raw(", because ").text(&subject.explanation()).raw("</text>");
}

fn lanes<'a>(records: &[&'a FailoverRecord]) -> Vec<Lane<'a>> {
    // Find when the entry was applied. A record without that phase is aligned at its start.
    let entry = |bars: &[Bar<'_>]| {
        let changed = |bar: &&Bar<'_>| matches!(bar.phase, PhaseName::Committed | PhaseName::Released);
        bars.iter().rfind(changed).map_or(0, |bar| bar.to_ns)
    };
    let of = |record: &&'a FailoverRecord| Lane { machine: &record.recorded_by, bars: record.bars(), shift: 0 };
    let mut lanes: Vec<Lane<'a>> = records.iter().map(of).collect();
    let latest = lanes.iter().map(|lane| entry(&lane.bars)).max().unwrap_or(0);
    for lane in &mut lanes {
        lane.shift = latest - entry(&lane.bars);
    }
    lanes
}

fn line(out: &mut Html, lane: &Lane<'_>, bar: &Bar<'_>, y: usize, total: Nanos) {
    let fill = if bar.phase == PhaseName::StartFailed { FAILED_COLOR } else { color(bar.phase.stage()) };
    let mut label = bar.label();
    if label.chars().count() > LABEL_MAX {
        label = label.chars().take(LABEL_MAX - 1).chain(['…']).collect();
    }
    out.raw("<text x=\"28\" y=\"").number(y).raw("\">").text(&label).raw("</text>");
    out.raw("<svg x=\"").number(LABEL_WIDTH).raw("\" y=\"").number(y - 10).raw("\" width=\"").number(CHART_WIDTH);
    // A bar without width would not be drawn. The minimum width and the outline keep short bars
    // visible.
    let length = (bar.to_ns - bar.from_ns).max(total / 1_000 + 1);
    out.raw("\" height=\"12\" overflow=\"visible\"><rect height=\"11\" x=\"").percent(lane.shift + bar.from_ns, total);
    out.raw("\" width=\"").percent(length, total).raw("\" fill=\"").raw(fill);
    out.raw("\" stroke=\"").raw(fill).raw("\"/></svg>");
    if let Some(took) = bar.took() {
        out.raw("<text text-anchor=\"end\" x=\"").number(WIDTH - 16).raw("\" y=\"").number(y).raw("\">");
        out.duration(took).raw("</text>");
    }
}

/// Returns the color of a stage, as in the light theme of the status page.
const fn color(stage: Stage) -> &'static str {
    match stage {
        Stage::Detection => "#9fadaa",
        Stage::Agreement => "#4f6fb5",
        Stage::Handover => "#9580bd",
        Stage::Fencing => "#8a5a3c",
        Stage::Addresses => "#00828a",
        Stage::Resources => "#7db56a",
        Stage::Client => "#b9c4c0",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(by: &str, phases: &str) -> FailoverRecord {
        let line = format!(
            r#"{{"seq":4,"recorded_by":"{by}","group":"<web>","epoch":8,"cause":"silent","from":"lb1","to":"lb2","wall_ns":0,"total_ns":1,"phases":[{phases}]}}"#
        );
        serde_json::from_str(&line).unwrap()
    }

    #[test]
    fn lanes_are_aligned_at_the_commit() {
        let phase = |name: &str, at: u64| format!(r#"{{"phase":"{name}","at_ns":{at},"took_ns":0}}"#);
        let here = record("lb2", &[phase("silent", 500), phase("committed", 700), phase("announced", 900)].join(","));
        // The arbiter has a different clock and saw only the last phases.
        let there = record("arbiter", &[phase("committed", 9_000), phase("first_packet", 9_100)].join(","));
        let lanes = lanes(&[&here, &there]);
        assert_eq!(lanes.iter().map(|lane| lane.shift).collect::<Vec<_>>(), [0, 200]);
        let picture = svg(&[&here, &there]);
        assert!(picture.contains("&lt;web&gt;: lb1 → lb2") && !picture.contains("<web>"), "{picture}");
        assert!(picture.contains(">arbiter<"), "{picture}");
    }
}
