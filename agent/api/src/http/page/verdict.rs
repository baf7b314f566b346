//! The top of the page: a banner with the verdict and the cause of an outage, followed by the other
//! problems.

use crate::{
    health::{Health, Level, Problem, Severity},
    html::Html,
};

/// The number of causes in the banner.
const IN_BANNER: usize = 4;
/// The number of problems that are visible below the banner. More are in a collapsed list.
const VISIBLE: usize = 6;
/// The length of the collapsed list.
const COLLAPSED: usize = 60;
/// The number of consequences that are listed under a problem.
const CONSEQUENCES: usize = 4;

pub(super) fn render(health: &Health) -> Html {
    let mut out = Html::default();
    let critical = health.problems.iter().take_while(|problem| problem.severity == Severity::Critical).count();
    let (causes, others) = health.problems.split_at(critical.min(IN_BANNER));
    out.raw("<div class=\"banner ").raw(class(health.level())).raw("\"><h2><b>").raw(health.level().as_str());
    out.raw("</b> ").text(&health.summary).raw("</h2>");
    list(&mut out, "causes", causes);
    out.raw("</div>");
    let (visible, rest) = others.split_at(others.len().min(VISIBLE));
    list(&mut out, "concerns", visible);
    if !rest.is_empty() {
        out.raw("<details id=\"more\"><summary>").number(rest.len()).raw(" more</summary>");
        list(&mut out, "concerns", &rest[..rest.len().min(COLLAPSED)]);
        if rest.len() > COLLAPSED {
            out.raw("<p class=\"key\">Run <code>baton status</code> for the complete list.</p>");
        }
        out.raw("</details>");
    }
    out
}

/// The CSS class of a level.
pub(super) const fn class(level: Level) -> &'static str {
    match level {
        Level::Down => "down",
        Level::Degraded => "risk",
        Level::Ok => "well",
    }
}

fn list(out: &mut Html, name: &'static str, problems: &[Problem]) {
    if problems.is_empty() {
        return;
    }
    out.raw("<ul class=\"").raw(name).raw("\">");
    for problem in problems {
        out.raw("<li class=\"").raw(class(problem.severity.into())).raw("\"><p>").prose(&problem.cause).raw("</p>");
        for line in problem.consequence_lines(CONSEQUENCES) {
            out.raw("<p class=\"next\">&rarr; ").prose(&line).raw("</p>");
        }
        if let Some(next) = &problem.next {
            out.raw("<p class=\"next\">").prose(next).raw(".</p>");
        }
    }
    out.raw("</ul>");
}
