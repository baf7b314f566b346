//! The machines on the screen of `baton top`: how each is, how much of its lease is left, and how its links are.

use ratatui::{
    layout::Constraint,
    style::{Style, Stylize as _},
    text::{Line, Span},
    widgets::{Cell, Row, Table},
};

use super::draw::{headed, style};
use baton_api::{
    status::{LinkStatus, StatusReport, VoterStatus},
    verdict::Severity,
};
use baton_cluster::ids::Role;
use baton_config::duration::brief;

/// Columns of a lease.
const MARGIN: u64 = 10;

/// One line each.
pub(super) fn table(status: &StatusReport) -> Table<'_> {
    let name = |v: &VoterStatus| if v.me { format!("{} (this)", v.name) } else { v.name.clone() };
    let longest = status.voters.iter().map(|v| name(v).chars().count()).max().unwrap_or(0).min(24);
    let rows = status.voters.iter().map(|v| {
        let (severity, word) = v.condition();
        let word = if word.is_empty() { "alive" } else { word };
        let owns = status.groups.iter().filter(|g| g.owner.as_ref() == Some(&v.name)).count();
        let owns = if v.role == Role::Arbiter { "arbiter".to_owned() } else { owns.to_string() };
        Row::new([
            Cell::from(name(v)).bold(),
            Cell::from(word).style(style(severity)),
            Cell::from(lease(status, v)),
            Cell::from(owns),
            Cell::from(front(v)),
            Cell::from(links(v)),
        ])
    });
    let longest = u16::try_from(longest).unwrap_or(0);
    let widths = [longest, 11, 18, 7, 5].map(Constraint::Length).into_iter().chain([Constraint::Fill(1)]);
    Table::new(rows, widths).header(headed(&["MACHINE", "STATE", "LEASE", "GROUPS", "FRONT", "LINKS, ROUND TRIP"]))
}

/// All of them in one line, where there is no room for more.
pub(super) fn line(status: &StatusReport) -> Line<'_> {
    let spans = status.voters.iter().flat_map(|v| {
        let (severity, word) = v.condition();
        let word = if word.is_empty() { String::new() } else { format!(" {word}") };
        [Span::raw(&v.name), Span::styled(word, style(severity)), Span::raw("  ")]
    });
    spans.collect::<Vec<_>>().into()
}

/// The lease as a margin, and what is left of it.
fn lease(status: &StatusReport, v: &VoterStatus) -> Line<'static> {
    if v.role == Role::Arbiter {
        return Line::raw("-").dim();
    }
    let margin = status.margin(v);
    if !margin.held {
        return Line::raw("no lease").style(style(Severity::Down));
    }
    let full = margin.left_ns.saturating_mul(MARGIN).div_ceil(status.lease_ns.max(1)).min(MARGIN);
    let colour = if full * 3 > MARGIN { Severity::Well } else { Severity::AtRisk };
    let bar = |from: u64, to: u64, sign: &str| sign.repeat(usize::try_from(to - from).unwrap_or(0));
    vec![
        Span::styled(bar(0, full, "█"), style(colour)),
        Span::raw(bar(full, MARGIN, "░")).dim(),
        Span::raw(format!(" {}", brief(margin.left_ns))),
    ]
    .into()
}

fn front(v: &VoterStatus) -> Span<'static> {
    match v.front_up {
        Some(true) => Span::raw("up"),
        Some(false) => Span::styled("DOWN", style(Severity::Down)),
        None => Span::raw("-").dim(),
    }
}

fn links(v: &VoterStatus) -> Line<'_> {
    let link = |l: &LinkStatus| {
        let (state, style) = match (l.up, l.rtt_p50_ns) {
            (false, _) => ("DOWN".to_owned(), style(Severity::Down)),
            (true, Some(rtt)) => (brief(rtt), Style::new()),
            (true, None) => ("up".to_owned(), Style::new()),
        };
        let lost = l.lost as f64 * 100.0 / l.lost.saturating_add(l.received).max(1) as f64;
        let lost = if l.up && lost >= 0.05 { format!(" {lost:.1} % lost") } else { String::new() };
        // What is wrong with it although heartbeats arrive is among the warnings.
        let marked = if l.up && l.fault.is_some() { super::draw::style(Severity::AtRisk) } else { style };
        [Span::raw(format!("{} ", l.device)).dim(), Span::styled(state + &lost, marked), Span::raw("  ")]
    };
    v.links.iter().flat_map(link).collect::<Vec<_>>().into()
}
