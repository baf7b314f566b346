//! Renders failover timelines as bars on a common scale, and the list of other events.

use std::sync::Arc;

use crate::html::Html;
use baton_telemetry::{
    event::Event,
    record::{FailoverRecord, PhaseName},
    timeline::{RecordBatch, Stage, batch_records, ticks},
    timestamp,
};
use baton_types::ids::Nanos;

const FAILOVERS_MAX: usize = 6;
const OTHER_EVENTS_MAX: usize = 12;
/// The maximum number of phases shown per failover. If a group with many resources has more, the
/// longest are shown.
const PHASES_MAX: usize = 24;
/// The style of time during which the group had failed.
const FAILED_STYLE: &str = "background:var(--down,#b01e17);";

pub(super) fn render(events: &[Arc<Event>]) -> Html {
    let mut out = Html::default();
    out.raw("<h2>Failovers and switchovers</h2>");
    let records = events.iter().filter_map(|event| event.failover());
    let found = batch_records(records);
    if found.is_empty() {
        out.raw("<p class=\"key\">None recorded.</p>");
        return out;
    }
    let scale = found.iter().take(FAILOVERS_MAX).map(|t| length(t.record)).max().unwrap_or(0);
    found.iter().take(FAILOVERS_MAX).enumerate().for_each(|(number, t)| failover(&mut out, number, t, scale));
    out.raw("<p class=\"key\">");
    let used =
        |stage: &Stage| found.iter().take(FAILOVERS_MAX).any(|t| t.record.stages().iter().any(|(s, _)| s == stage));
    for stage in Stage::ALL.iter().filter(|stage| used(stage)) {
        out.raw("<i class=\"").raw(class(*stage)).raw("\"></i>").raw(stage.label()).raw(" ");
    }
    out.raw("</p>");
    out
}

/// The length of a record's summary bar. An unknown downtime has no bar.
fn length(record: &FailoverRecord) -> Nanos {
    match (record.downtime_ns, record.downtime_bounds) {
        (Some(downtime), _) => downtime,
        // An earlier version recorded only the phases.
        (None, None) if record.from.is_some() && record.to.is_some() => record.total_ns,
        (None, _) => 0,
    }
}

/// Draws the downtime on the scale that all summaries share.
fn summary_bar(out: &mut Html, record: &FailoverRecord, scale: Nanos) {
    let (stages, length) = (record.stages(), length(record));
    if !record.is_failure() && (stages.is_empty() || length == 0) {
        return;
    }
    // Clients were not served during the last `length` of the phases, and perhaps before the first
    // one.
    let (mut rest, mut segments) = (length, Vec::new());
    if !record.is_failure() {
        for (stage, spent) in stages.into_iter().rev() {
            let part = spent.min(rest);
            rest -= part;
            segments.extend((part > 0).then_some((stage, part)));
        }
    }
    out.raw("<span class=\"stack\">");
    if rest > length / 100 || record.is_failure() {
        out.raw("<i style=\"").raw(FAILED_STYLE).raw("width:").percent(rest, scale).raw("\"></i>");
    }
    for (stage, part) in segments.into_iter().rev() {
        out.raw("<i class=\"").raw(class(stage)).raw("\" style=\"width:").percent(part, scale).raw("\"></i>");
    }
    out.raw("</span>");
}

fn failover(out: &mut Html, number: usize, RecordBatch { record, count }: &RecordBatch<'_>, scale: Nanos) {
    out.raw("<details id=\"f").number(record.seq).raw(if number == 0 { "\" open>" } else { "\">" });
    out.raw("<summary>").raw("<b>");
    match &record.group {
        Some(group) => out.text(group),
        None => out.raw("member declared failed"),
    };
    if *count > 1 {
        out.raw(" and ").number(count - 1).raw(" more");
    }
    let (from, to) = record.owners();
    out.raw("</b> <span>").text(from);
    if record.group.is_some() {
        out.raw(" → ").text(to);
    }
    out.raw(if record.is_failure() { "</span> <strong style=\"color:var(--down)\">" } else { "</span> <strong>" });
    out.text(&record.outcome()).raw("</strong>");
    summary_bar(out, record, scale);
    out.raw("<small>").text(timestamp::format_millis(record.wall_ns).get(..19).unwrap_or_default()).raw(" UTC");
    if let Some(id) = record.id() {
        out.raw(", ").raw(record.kind()).raw(" ").text(&id).raw(", because ").text(&record.explanation());
    }
    out.raw("</small></summary>");
    phases(out, record);
    out.raw("</details>");
}

fn phases(out: &mut Html, record: &FailoverRecord) {
    let bars = record.bars();
    let total = bars.last().map_or(0, |bar| bar.to_ns);
    out.raw("<ol class=\"phases\"><li class=\"scale\"><span></span><span>");
    for tick in ticks(total) {
        out.raw("<i style=\"left:").percent(tick, total).raw("\">").duration(tick).raw("</i>");
    }
    out.raw("</span><span></span>");
    let mut lengths: Vec<Nanos> = bars.iter().map(|bar| bar.to_ns - bar.from_ns).collect();
    lengths.sort_unstable_by(|a, b| b.cmp(a));
    let least = lengths.get(PHASES_MAX).copied().unwrap_or(0);
    for bar in bars.iter().filter(|bar| bar.to_ns - bar.from_ns >= least).take(PHASES_MAX) {
        out.raw("<li><span>").raw(bar.phase.description());
        if !bar.detail.is_empty() {
            out.raw(" <em>").text(bar.detail).raw("</em>");
        }
        out.raw("</span><span><i class=\"")
            .raw(class(bar.phase.stage()))
            .raw("\" style=\"")
            .raw(if bar.phase == PhaseName::StartFailed { FAILED_STYLE } else { "" })
            .raw("left:")
            .percent(bar.from_ns, total);
        out.raw(";width:").percent(bar.to_ns - bar.from_ns, total).raw("\"></i></span><span>");
        if let Some(took) = bar.took() {
            out.duration(took);
        }
        out.raw("</span>");
    }
    out.raw("</ol>");
    if bars.len() > PHASES_MAX {
        out.raw("<p class=\"key\">and ")
            .number(bars.len() - PHASES_MAX)
            .raw(" shorter phases; see <code>baton events --phases</code></p>");
    }
}

const fn class(stage: Stage) -> &'static str {
    match stage {
        Stage::Detection => "s1",
        Stage::Agreement => "s2",
        Stage::Handover => "s3",
        Stage::Fencing => "s4",
        Stage::Addresses => "s5",
        Stage::Resources => "s6",
        Stage::Client => "s7",
    }
}

/// Renders the events that are not changes of owner.
pub(super) fn render_other_events(events: &[Arc<Event>]) -> Html {
    let mut out = Html::default();
    out.raw("<h2>Other events</h2>");
    let mut notices = events.iter().rev().filter(|event| event.failover().is_none()).peekable();
    if notices.peek().is_none() {
        out.raw("<p class=\"key\">None recorded.</p>");
        return out;
    }
    out.raw("<ul class=\"log\">");
    notices.take(OTHER_EVENTS_MAX).for_each(|event| {
        out.raw("<li>").text(&event.render());
    });
    out.raw("</ul>");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(epoch: u64, last_phase: &str, downtime_ns: Nanos) -> Arc<Event> {
        let line = format!(
            r#"{{"seq":{epoch},"recorded_by":"lb2","group":"web","epoch":{epoch},"cause":"silent","from":"lb1",
            "to":"lb2","wall_ns":{epoch}0000000000,"total_ns":4000,"downtime_ns":{downtime_ns},"phases":[
            {{"phase":"committed","at_ns":0,"took_ns":0}},{{"phase":"{last_phase}","at_ns":4000,"took_ns":4000}}]}}"#
        );
        Arc::new(serde_json::from_str(&line).unwrap())
    }

    #[test]
    fn summaries_show_downtime_on_one_scale_and_a_failed_start_as_a_failure() {
        let page = render(&[event(1, "started", 0), event(2, "started", 1_000), event(3, "start_failed", 4_000)]);
        let page = page.as_str();
        assert!(page.contains("no downtime</strong><small>"), "{page}");
        assert!(page.contains("downtime 1 µs</strong><span class=\"stack\"><i class=\"s6\" style=\"width:25.0%"));
        assert!(
            page.contains(&format!("start failed</strong><span class=\"stack\"><i style=\"{FAILED_STYLE}width:100.0%"))
        );
    }
}
