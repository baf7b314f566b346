//! The groups on the screen of `baton top`, the gravest first.

use ratatui::{
    Frame,
    layout::{Constraint, Rect},
    style::{Modifier, Style},
    widgets::{Cell, Row, Table},
};

use super::{
    draw::{headed, style},
    state::State,
};
use baton_api::{status::GroupStatus, verdict::Severity};
use baton_telemetry::record::cause_sentence;

/// Terminals of fewer columns do without the addresses and who is next in line.
const NARROW: u16 = 60;

/// Draws as many as fit around the chosen one.
pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, state: &mut State) {
    let groups = state.groups();
    let (shown, all) = (groups.len(), state.status.groups.len());
    let title = match (&*state.filter, all) {
        ("", 0..=9) => "GROUP".to_owned(),
        ("", _) => format!("GROUP ({all})"),
        (filter, _) => format!("GROUP ({shown} of {all}: {filter})"),
    };
    let widest = |text: &dyn Fn(&GroupStatus) -> String, title: &str, most: usize| {
        let texts = groups.iter().map(|(_, g)| text(g).chars().count());
        let width = texts.max().unwrap_or(0).max(title.chars().count()).min(most);
        Constraint::Length(u16::try_from(width).unwrap_or(0))
    };
    let name = |g: &GroupStatus| format!("! {}", g.name);
    let mut widths = vec![widest(&name, &title, 30), widest(&owner, "OWNER", 24)];
    let mut titles = vec![&*title, "OWNER"];
    if area.width >= NARROW {
        widths.extend([widest(&next, "NEXT IN LINE", 20), widest(&addresses, "ADDRESSES", 22)]);
        titles.extend(["NEXT IN LINE", "ADDRESSES"]);
    }
    widths.push(Constraint::Fill(1));
    titles.push("");
    let columns = widths.len();
    let rows = groups.iter().map(|(severity, g)| {
        let mark = if *severity == Severity::Well { "  " } else { "! " };
        let mut cells = vec![Cell::from(format!("{mark}{}", g.name)), Cell::from(owner(g))];
        if columns > 3 {
            cells.extend([next(g), addresses(g)].map(Cell::from));
        }
        cells.push(Cell::from(remarks(*severity, g)));
        Row::new(cells).style(if *severity == Severity::Well { Style::new() } else { style(*severity) })
    });
    let table = Table::new(rows, widths)
        .header(headed(&titles))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let chosen = (shown > 0).then(|| state.place(&groups));
    let mut sight = state.table.with_selected(chosen);
    frame.render_stateful_widget(table, area, &mut sight);
    state.table = sight;
}

fn owner(g: &GroupStatus) -> String {
    let owner = g.owner.as_deref().unwrap_or("nobody");
    g.moving_to.as_ref().map_or_else(|| owner.to_owned(), |target| format!("{owner} → {target}"))
}

fn next(g: &GroupStatus) -> String {
    if g.candidates.is_empty() { "nobody".to_owned() } else { g.candidates.join(", ") }
}

fn addresses(g: &GroupStatus) -> String {
    let first = g.vips.first().map_or_else(String::new, |vip| vip.address.clone());
    if g.vips.len() > 1 { format!("{first} +{}", g.vips.len() - 1) } else { first }
}

/// What is to be known of it, or how it came there.
fn remarks(severity: Severity, g: &GroupStatus) -> String {
    let mut remarks = g.remarks();
    match g.cause.filter(|_| g.owner.is_some()) {
        _ if severity == Severity::Down => remarks.push(g.why.clone()),
        Some(cause) if remarks.is_empty() => remarks.push(cause_sentence(cause, g.reason).to_owned()),
        _ => {}
    }
    remarks.join(", ")
}
