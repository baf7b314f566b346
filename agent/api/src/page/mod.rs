//! The status page: one HTML document that needs no script, and nothing from elsewhere. What is wrong comes first.
//!
//! It is made of parts that are rendered each for itself, so that an open page gets only those that have changed.

#[cfg(test)]
mod examples;
mod failovers;
mod groups;
pub(crate) mod html;
mod links;
mod machines;
mod verdict;

use std::sync::Arc;

use self::html::Html;
use super::{health::Health, status::StatusReport};
use baton_host::clock;
use baton_telemetry::{event::Event, metrics::Snapshot, wall};

/// The script that keeps an open page up to date.
pub(super) const SCRIPT: &str = include_str!("live.js");
const STYLE: &str = include_str!("style.css");

/// What the page is made of.
#[derive(Debug)]
pub(super) struct Scene {
    /// The state.
    pub report: StatusReport,
    /// The numbers of the same instant.
    pub numbers: Snapshot,
    /// What was recorded, oldest first.
    pub events: Vec<Arc<Event>>,
}

/// How many parts there are.
pub(super) const PARTS: usize = 8;
/// The parts in their order on the page, by the `id` of their element.
pub(super) type Parts = [(&'static str, Html); PARTS];

/// Renders all parts.
pub(super) fn parts(scene: &Scene) -> Parts {
    let Scene { report, numbers, events } = scene;
    let health = Health::of(report);
    [
        ("now", now(report)),
        ("verdict", verdict::render(&health)),
        ("groups", groups::render(report, &health)),
        ("resources", groups::resources(report)),
        ("machines", machines::render(report)),
        ("failovers", failovers::render(events)),
        ("events", failovers::others(events)),
        ("links", links::render(report, numbers)),
    ]
}

/// The whole document. It carries the number of its edition, so that the script asks for what comes after it.
pub(super) fn document(edition: u64, report: &StatusReport, parts: &Parts) -> String {
    let mut out = Html::default();
    out.raw("<!doctype html><html lang=\"en\" data-edition=\"")
        .number(edition)
        .raw("\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">");
    out.raw("<meta name=\"color-scheme\" content=\"light dark\"><title>").text(&report.cluster).raw(" on ");
    out.text(&report.node).raw("</title><noscript><meta http-equiv=\"refresh\" content=\"5\"></noscript><style>");
    out.raw(STYLE).raw("</style><script src=\"live.js\" defer></script><header><h1>").text(&report.cluster);
    out.raw("</h1><p>seen from ").text(&report.node).raw("</p><p id=\"now\">");
    for (number, (id, part)) in parts.iter().enumerate() {
        match number {
            0 => out.add(part).raw("</p></header><main>"),
            _ => out.raw("<section id=\"").raw(id).raw("\">").add(part).raw("</section>"),
        };
    }
    out.raw("</main><footer><a href=\"status\">JSON</a> <a href=\"metrics\">Metrics</a> <span>Baton ");
    out.text(&report.full_version()).raw("</span></footer></html>\n");
    out.as_str().to_owned()
}

fn now(report: &StatusReport) -> Html {
    let mut out = Html::default();
    let time = wall::wall(clock::today().saturating_mul(1_000_000_000));
    let (date, time) = time.split_once(' ').unwrap_or_default();
    out.raw("<time title=\"").text(date).raw("\">").text(time.get(..8).unwrap_or_default()).raw(" UTC</time>");
    out.raw(" <span>Leader: ").text(report.live_leader().unwrap_or("none")).raw("</span>");
    out
}

#[cfg(test)]
mod tests;
