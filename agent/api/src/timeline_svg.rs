//! A change of owner as a picture for a report: the records of all machines laid over one another. Their clocks differ, so they are aligned
//! where each applied the log's entry that changed the owner.

use super::page::html::Html;
use baton_cluster::ids::Nanos;
use baton_telemetry::{
    record::{PhaseName, Record},
    timeline::{Bar, Stage, ticks},
    wall,
};

/// Measures, in pixels.
const WIDTH: usize = 1_000;
const LABELS: usize = 280;
const TIMES: usize = 80;
const CHART: usize = WIDTH - LABELS - TIMES;
const LINE: usize = 19;
const TOP: usize = 86;
/// Characters of a label that fit.
const LABEL_MAX: usize = 40;
/// The color of a failed start.
const FAILED: &str = "#b01e17";

/// A machine's part of the picture.
struct Lane<'a> {
    machine: &'a str,
    bars: Vec<Bar<'a>>,
    /// From the first instant of the picture to the first phase that this machine recorded.
    shift: Nanos,
}

/// The picture as SVG. The first record says what it is about; the others are those of other machines about the same change.
pub fn svg(records: &[&Record]) -> String {
    let Some(about) = records.first() else { return String::new() };
    let lanes = lanes(records);
    let end = |lane: &Lane<'_>| lane.bars.last().map_or(0, |bar| lane.shift + bar.to_ns);
    let whole = lanes.iter().map(end).max().unwrap_or(0);
    let lines: usize = lanes.iter().map(|lane| lane.bars.len() + 2).sum();
    let height = TOP + lines * LINE;
    let mut out = Html::default();
    out.raw("<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 ").number(WIDTH).raw(" ").number(height);
    out.raw("\" width=\"").number(WIDTH).raw("\" height=\"").number(height);
    out.raw("\" font-family=\"system-ui,sans-serif\" font-size=\"13\" fill=\"#15201e\"><rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>");
    title(&mut out, about);
    out.raw("<svg x=\"").number(LABELS).raw("\" width=\"").number(CHART).raw("\" height=\"").number(height);
    out.raw("\" overflow=\"visible\" fill=\"#56645f\">");
    for tick in ticks(whole) {
        out.raw("<line stroke=\"#c3ccc8\" y1=\"").number(TOP - 6).raw("\" y2=\"").number(height - LINE);
        out.raw("\" x1=\"").share(tick, whole).raw("\" x2=\"").share(tick, whole).raw("\"/><text y=\"");
        out.number(TOP - 10).raw("\" x=\"").share(tick, whole).raw("\">").time(tick).raw("</text>");
    }
    out.raw("</svg>");
    let mut y = TOP + LINE;
    for lane in &lanes {
        out.raw("<text font-weight=\"600\" x=\"16\" y=\"").number(y).raw("\">").text(lane.machine).raw("</text>");
        y += LINE;
        for bar in &lane.bars {
            line(&mut out, lane, bar, y, whole);
            y += LINE;
        }
        y += LINE;
    }
    out.raw("</svg>\n");
    out.as_str().to_owned()
}

fn title(out: &mut Html, about: &Record) {
    let (from, to) = about.owners();
    out.raw("<text x=\"16\" y=\"30\" font-size=\"20\" font-weight=\"600\">");
    out.text(about.group.as_deref().unwrap_or("no group")).raw(": ").text(from).raw(" → ").text(to);
    out.raw(", ").text(&about.outcome()).raw("</text><text x=\"16\" y=\"50\" fill=\"#56645f\">");
    out.text(&wall::wall(about.wall_ns)).raw(", ").raw(about.kind()).raw(" ").text(&about.id().unwrap_or_default());
    out.raw(", because ").text(&about.explanation()).raw("</text>");
}

fn lanes<'a>(records: &[&'a Record]) -> Vec<Lane<'a>> {
    // Where the log's entry is applied; a record without it begins with what it has.
    let entry = |bars: &[Bar<'_>]| {
        let changed = |bar: &&Bar<'_>| matches!(bar.phase, PhaseName::Committed | PhaseName::Released);
        bars.iter().rfind(changed).map_or(0, |bar| bar.to_ns)
    };
    let of = |record: &&'a Record| Lane { machine: &record.recorded_by, bars: record.bars(), shift: 0 };
    let mut lanes: Vec<Lane<'a>> = records.iter().map(of).collect();
    let latest = lanes.iter().map(|lane| entry(&lane.bars)).max().unwrap_or(0);
    for lane in &mut lanes {
        lane.shift = latest - entry(&lane.bars);
    }
    lanes
}

fn line(out: &mut Html, lane: &Lane<'_>, bar: &Bar<'_>, y: usize, whole: Nanos) {
    let fill = if bar.phase == PhaseName::StartFailed { FAILED } else { colour(bar.phase.stage()) };
    let mut label = bar.label();
    if label.chars().count() > LABEL_MAX {
        label = label.chars().take(LABEL_MAX - 1).chain(['…']).collect();
    }
    out.raw("<text x=\"28\" y=\"").number(y).raw("\">").text(&label).raw("</text>");
    out.raw("<svg x=\"").number(LABELS).raw("\" y=\"").number(y - 10).raw("\" width=\"").number(CHART);
    // What has no width is not drawn; with its outline the shortest can be seen.
    let length = (bar.to_ns - bar.from_ns).max(whole / 1_000 + 1);
    out.raw("\" height=\"12\" overflow=\"visible\"><rect height=\"11\" x=\"").share(lane.shift + bar.from_ns, whole);
    out.raw("\" width=\"").share(length, whole).raw("\" fill=\"").raw(fill);
    out.raw("\" stroke=\"").raw(fill).raw("\"/></svg>");
    if let Some(took) = bar.took() {
        out.raw("<text text-anchor=\"end\" x=\"").number(WIDTH - 16).raw("\" y=\"").number(y).raw("\">");
        out.time(took).raw("</text>");
    }
}

/// As on the page in daylight.
const fn colour(stage: Stage) -> &'static str {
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

    fn record(by: &str, phases: &str) -> Record {
        let line = format!(
            r#"{{"seq":4,"recorded_by":"{by}","group":"<web>","epoch":8,"cause":"silent","from":"lb1","to":"lb2","wall_ns":0,"total_ns":1,"phases":[{phases}]}}"#
        );
        serde_json::from_str(&line).unwrap()
    }

    #[test]
    fn machines_are_aligned_where_they_applied_the_entry() {
        let phase = |name: &str, at: u64| format!(r#"{{"phase":"{name}","at_ns":{at},"took_ns":0}}"#);
        let here = record("lb2", &[phase("silent", 500), phase("committed", 700), phase("announced", 900)].join(","));
        // Its clock is another, and it saw only the end.
        let there = record("arbiter", &[phase("committed", 9_000), phase("first_packet", 9_100)].join(","));
        let lanes = lanes(&[&here, &there]);
        assert_eq!(lanes.iter().map(|lane| lane.shift).collect::<Vec<_>>(), [0, 200]);
        let picture = svg(&[&here, &there]);
        assert!(picture.contains("&lt;web&gt;: lb1 → lb2") && !picture.contains("<web>"), "{picture}");
        assert!(picture.contains(">arbiter<"), "{picture}");
    }
}
