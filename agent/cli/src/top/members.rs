//! The member table of `baton top`, with each member's state, remaining lease and links.

use ratatui::{
    layout::Constraint,
    style::{Style, Stylize as _},
    text::{Line, Span},
    widgets::{Cell, Row, Table},
};

use super::draw::{header_row, style};
use baton_api::{
    health::Level,
    status::{LinkStatus, StatusReport, VoterStatus},
};
use baton_config::duration::brief;
use baton_types::ids::Role;

/// The width of the lease bar in columns.
const LEASE_BAR_WIDTH: u64 = 10;

/// Builds the table with one row per member.
pub(super) fn table(status: &StatusReport) -> Table<'_> {
    let name = |v: &VoterStatus| if v.me { format!("{} (local)", v.name) } else { v.name.clone() };
    let longest = status.voters.iter().map(|v| name(v).chars().count()).max().unwrap_or(0).min(24);
    let rows = status.voters.iter().map(|v| {
        let (severity, condition) = v.condition();
        let owns = status.groups.iter().filter(|g| g.owner.as_ref() == Some(&v.name)).count();
        let owns = if v.role == Role::Arbiter { "arbiter".to_owned() } else { owns.to_string() };
        Row::new([
            Cell::from(name(v)).bold(),
            Cell::from(condition).style(style(severity)),
            Cell::from(lease(status, v)),
            Cell::from(owns),
            Cell::from(interfaces(v)),
            Cell::from(links(v)),
        ])
    });
    let longest = u16::try_from(longest).unwrap_or(0);
    let widths = [longest.max(6), 12, 18, 7, 10].map(Constraint::Length).into_iter().chain([Constraint::Fill(1)]);
    Table::new(rows, widths).header(header_row(&["MEMBER", "STATE", "LEASE", "GROUPS", "INTERFACES", "BACKPLANE RTT"]))
}

/// Summarizes all members in one line, for small terminals.
pub(super) fn line(status: &StatusReport) -> Line<'_> {
    let spans = status.voters.iter().flat_map(|v| {
        let (severity, condition) = v.condition();
        let condition = if severity == Level::Ok { String::new() } else { format!(" {condition}") };
        [Span::raw(&v.name), Span::styled(condition, style(severity)), Span::raw("  ")]
    });
    spans.collect::<Vec<_>>().into()
}

/// Shows the remaining lease as a bar and as a duration.
fn lease(status: &StatusReport, v: &VoterStatus) -> Line<'static> {
    if v.role == Role::Arbiter {
        return Line::raw("-").dim();
    }
    let margin = status.lease_margin(v);
    if !margin.held {
        return Line::raw(if v.is_unreachable() { "unknown" } else { "none" }).style(style(Level::Down));
    }
    let full =
        margin.remaining_ns.saturating_mul(LEASE_BAR_WIDTH).div_ceil(status.lease_ns.max(1)).min(LEASE_BAR_WIDTH);
    let level = if full * 3 > LEASE_BAR_WIDTH { Level::Ok } else { Level::Degraded };
    let bar = |from: u64, to: u64, symbol: &str| symbol.repeat(usize::try_from(to - from).unwrap_or(0));
    vec![
        Span::styled(bar(0, full, "█"), style(level)),
        Span::raw(bar(full, LEASE_BAR_WIDTH, "░")).dim(),
        Span::raw(format!(" {}", brief(margin.remaining_ns))),
    ]
    .into()
}

fn interfaces(v: &VoterStatus) -> Span<'static> {
    match v.interfaces_up {
        _ if v.is_unreachable() => Span::raw("-").dim(),
        Some(true) => Span::raw("up"),
        Some(false) => Span::styled("down", style(Level::Down)),
        None => Span::raw("-").dim(),
    }
}

fn links(v: &VoterStatus) -> Line<'_> {
    let link = |l: &LinkStatus| {
        let (state, style) = match (l.up, l.rtt_p50_ns) {
            (false, _) => ("down".to_owned(), style(Level::Down)),
            (true, Some(rtt)) => (brief(rtt), Style::new()),
            (true, None) => ("up".to_owned(), Style::new()),
        };
        // The fault covers the last few seconds. The overview shows its details.
        let degraded = l.up && l.fault.is_some();
        let lost = if degraded { " degraded" } else { "" };
        let marked = if degraded { super::draw::style(Level::Degraded) } else { style };
        [Span::raw(format!("{} ", l.device)).dim(), Span::styled(state + lost, marked), Span::raw("  ")]
    };
    v.links.iter().flat_map(link).collect::<Vec<_>>().into()
}
