//! Who owns what: what is wrong in full and first, and of a large cluster the rest by name under its owner.

use super::{html::Html, verdict::class};
use crate::{
    status::{GroupStatus, StatusReport},
    verdict::Severity,
};
use baton_telemetry::record::cause_sentence;

/// So many groups have a line each.
const LINES: usize = 40;
/// Addresses of one group that are named.
const ADDRESSES: usize = 4;

pub(super) fn render(report: &StatusReport) -> Html {
    let mut out = Html::default();
    let groups = report.by_gravity();
    let all_in_lines = groups.len() <= LINES;
    // That one failure would stop a group stands at the top of the page; here it has a colour.
    let has_more =
        |(severity, group): &&(Severity, &GroupStatus)| *severity == Severity::Down || !group.remarks().is_empty();
    let worth_a_line = groups.iter().take(LINES).filter(|group| all_in_lines || has_more(group)).count();
    let (lines, rest) = groups.split_at(worth_a_line);
    out.raw("<h2>Groups <span>").number(groups.len()).raw("</span></h2>");
    if !lines.is_empty() {
        out.raw("<table><tr><th>group<th>owner<th>next in line<th>addresses<th>why there</tr>");
        lines.iter().for_each(|(severity, g)| line(&mut out, *severity, g));
        out.raw("</table>");
    }
    by_owner(&mut out, rest);
    out
}

fn line(out: &mut Html, severity: Severity, g: &GroupStatus) {
    out.raw("<tr class=\"").raw(class(severity)).raw("\"><th>").text(&g.name);
    for remark in g.remarks() {
        out.raw(" <em>").text(&remark).raw("</em>");
    }
    out.raw("<td>").text(g.owner.as_deref().unwrap_or("nobody"));
    if let Some(target) = &g.moving_to {
        out.raw(" → ").text(target);
    }
    let next = if g.candidates.is_empty() { "nobody".to_owned() } else { g.candidates.join(", ") };
    out.raw("<td>").text(&next).raw("<td>");
    for (number, vip) in g.vips.iter().take(ADDRESSES).enumerate() {
        out.raw(if number > 0 { "<br>" } else { "" }).text(&vip.address);
    }
    if g.vips.len() > ADDRESSES {
        out.raw("<br>and ").number(g.vips.len() - ADDRESSES).raw(" more");
    }
    out.raw("<td>");
    let came = g.cause.filter(|_| g.owner.is_some()).map(|cause| cause_sentence(cause, g.reason));
    match came {
        // That its owner serves it is what the line says.
        Some(came) if severity != Severity::Down => {
            out.text(came);
        }
        Some(came) => {
            out.text(&g.why).raw("; it is there because ").text(came);
        }
        None => {
            out.text(&g.why);
        }
    }
    out.raw("</tr>");
}

fn by_owner(out: &mut Html, rest: &[(Severity, &GroupStatus)]) {
    let mut owners: Vec<Option<&str>> = rest.iter().map(|(_, g)| g.owner.as_deref()).collect();
    owners.sort_unstable();
    owners.dedup();
    for owner in owners {
        let theirs = || rest.iter().filter(|(_, g)| g.owner.as_deref() == owner);
        out.raw("<h3>").text(owner.unwrap_or("nobody")).raw(" <span>").number(theirs().count()).raw("</span></h3>");
        out.raw("<ul class=\"many\">");
        theirs().for_each(|(severity, g)| {
            out.raw(if *severity == Severity::Well { "<li>" } else { "<li class=\"risk\">" }).text(&g.name);
        });
        out.raw("</ul>");
    }
}
