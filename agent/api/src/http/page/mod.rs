//! The status page: one self-contained HTML document that works without scripts and shows problems
//! first.
//!
//! The page consists of parts that are rendered separately, so that an open page receives only
//! those that have changed.

#[cfg(test)]
mod examples;
mod failovers;
mod groups;
mod links;
mod members;
mod verdict;

use std::sync::Arc;

use crate::{health::Health, html::Html, status::StatusReport};
use baton_host::clock;
use baton_telemetry::{event::Event, metrics::MetricsSnapshot, timestamp};

/// The script that keeps an open page up to date.
pub(super) const SCRIPT: &str = include_str!("live.js");
const STYLE: &str = include_str!("style.css");

/// The input for rendering the page.
#[derive(Debug)]
pub(super) struct PageData {
    pub report: StatusReport,
    /// The metrics of the same instant as the report.
    pub metrics: MetricsSnapshot,
    /// The event history, oldest first.
    pub events: Vec<Arc<Event>>,
}

pub(super) const PART_COUNT: usize = 8;
/// The parts in page order, each with the `id` of its element.
pub(super) type Parts = [(&'static str, Html); PART_COUNT];

/// Renders all parts.
pub(super) fn parts(data: &PageData) -> Parts {
    let PageData { report, metrics, events } = data;
    let health = Health::evaluate(report);
    [
        ("now", header_status(report)),
        ("verdict", verdict::render(&health)),
        ("groups", groups::render(report, &health)),
        ("resources", groups::resources(report)),
        ("machines", members::render(report)),
        ("failovers", failovers::render(events)),
        ("events", failovers::render_other_events(events)),
        ("links", links::render(report, metrics)),
    ]
}

/// Renders the whole document. It contains its revision, so that the script can request later
/// updates.
pub(super) fn document(revision: u64, report: &StatusReport, parts: &Parts) -> String {
    let mut out = Html::default();
    out.raw("<!doctype html><html lang=\"en\" data-edition=\"")
        .number(revision)
        .raw("\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">");
    out.raw("<meta name=\"color-scheme\" content=\"light dark\"><title>").text(&report.cluster).raw(" on ");
    out.text(&report.node).raw("</title><noscript><meta http-equiv=\"refresh\" content=\"5\"></noscript><style>");
    out.raw(STYLE).raw("</style><script src=\"live.js\" defer></script><header><h1>").text(&report.cluster);
    out.raw("</h1><p>seen from ").text(&report.node).raw("</p><p id=\"now\">");
    for (number, (id, part)) in parts.iter().enumerate() {
        match number {
            0 => out.append(part).raw("</p></header><main>"),
            _ => out.raw("<section id=\"").raw(id).raw("\">").append(part).raw("</section>"),
        };
    }
    out.raw("</main><footer><a href=\"status\">JSON</a> <a href=\"metrics\">Metrics</a> <span>Baton ");
    out.text(&report.full_version()).raw("</span></footer></html>\n");
    out.as_str().to_owned()
}

fn header_status(report: &StatusReport) -> Html {
    let mut out = Html::default();
    let time = timestamp::format_millis(clock::unix_time().as_unix_seconds().saturating_mul(1_000_000_000));
    let (date, time) = time.split_once(' ').unwrap_or_default();
    out.raw("<time title=\"").text(date).raw("\">").text(time.get(..8).unwrap_or_default()).raw(" UTC</time>");
    out.raw(" <span>Leader: ").text(report.live_leader().unwrap_or("none")).raw("</span>");
    out
}

#[cfg(test)]
mod tests;
