//! The top of the page: the cluster in one sentence, what needs a person, and what would be one failure too many.

use super::html::Html;
use crate::{
    outlook::{Outcome, Risk},
    status::StatusReport,
    verdict::{Concern, Severity},
};

/// Warnings that are shown at once; the rest is a click away.
const SHOWN: usize = 8;

pub(super) fn render(report: &StatusReport) -> Html {
    let mut out = Html::default();
    let (severity, sentence) = report.verdict();
    out.raw("<h2 class=\"").raw(class(severity)).raw("\">").text(&sentence).raw(".</h2>");
    let concerns = report.concerns();
    let (first, rest) = concerns.split_at(concerns.len().min(SHOWN));
    // What is down comes before what would be.
    let (down, others): (Vec<_>, Vec<_>) = first.iter().partition(|c| c.severity == Severity::Down);
    if concerns.is_empty() && report.risks.is_empty() {
        return out;
    }
    out.raw("<ul class=\"concerns\">");
    down.into_iter().for_each(|c| concern(&mut out, c));
    report.risks.iter().for_each(|r| risk(&mut out, r));
    others.into_iter().for_each(|c| concern(&mut out, c));
    out.raw("</ul>");
    if !rest.is_empty() {
        out.raw("<details id=\"more\"><summary>").number(rest.len()).raw(" more</summary><ul class=\"concerns\">");
        rest.iter().for_each(|c| concern(&mut out, c));
        out.raw("</ul></details>");
    }
    out
}

pub(super) const fn class(severity: Severity) -> &'static str {
    match severity {
        Severity::Down => "down",
        Severity::AtRisk => "risk",
        Severity::Well => "well",
    }
}

fn concern(out: &mut Html, concern: &Concern) {
    out.raw("<li class=\"").raw(class(concern.severity)).raw("\"><p>").prose(&concern.text).raw("</p>");
    if let Some(next) = &concern.next {
        out.raw("<p class=\"next\">").prose(&next.text()).raw(" <span>").text(&next.why).raw("</span></p>");
    }
}

fn risk(out: &mut Html, risk: &Risk) {
    /// Groups that are named; of more only the number is told.
    const NAMED: usize = 4;
    let Risk { failure, groups, then, why, next } = risk;
    out.raw("<li class=\"risk\"><p><b>If ").text(failure).raw(" fails</b>, ");
    out.text(&groups[..groups.len().min(NAMED)].join(", "));
    if groups.len() > NAMED {
        out.raw(" and ").number(groups.len() - NAMED).raw(" more");
    }
    out.raw(match (then, groups.len()) {
        (Outcome::Stops, 1) => " stops: ",
        (Outcome::Stops, _) => " stop: ",
        (Outcome::Limps, 1) => " limps: ",
        (Outcome::Limps, _) => " limp: ",
    });
    out.prose(why).raw("</p>");
    if !next.is_empty() {
        out.raw("<p class=\"next\">").prose(next).raw("</p>");
    }
}
