//! The group table of `baton top`, with the least healthy groups first.

use ratatui::{
    Frame,
    layout::{Constraint, Rect},
    style::{Modifier, Style},
    widgets::{Cell, Row, Table},
};

use super::{
    draw::{header_row, style},
    state::State,
};
use baton_api::{
    health::{GroupState, Health, Level},
    status::GroupStatus,
};
use baton_telemetry::record::describe_cause;

/// Narrower terminals omit the STANDBY and VIPS columns.
const WIDE_LAYOUT_MIN: u16 = 60;

/// Draws the table, scrolled so that the selected group is visible.
pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, state: &mut State, health: &Health) {
    let groups = state.groups_in(health);
    let (shown, all) = (groups.len(), state.status.groups.len());
    let title = match (&*state.filter, all) {
        ("", 0..=9) => "GROUP".to_owned(),
        ("", _) => format!("GROUP ({all})"),
        (filter, _) => format!("GROUP ({shown} of {all}: {filter})"),
    };
    let widest = |text: &dyn Fn(&GroupStatus) -> String, title: &str, width_max: usize| {
        let texts = groups.iter().map(|(_, g)| text(g).chars().count());
        let width = texts.max().unwrap_or(0).max(title.chars().count()).min(width_max);
        Constraint::Length(u16::try_from(width).unwrap_or(0))
    };
    let name = |g: &GroupStatus| format!("! {}", g.name);
    let states = groups.iter().map(|(health, _)| health.state.as_str().len()).fold("STATE".len(), usize::max);
    let states = Constraint::Length(u16::try_from(states).unwrap_or(0));
    let mut widths = vec![widest(&name, &title, 30), states, widest(&owner, "OWNER", 24)];
    let mut titles = vec![&*title, "STATE", "OWNER"];
    if area.width >= WIDE_LAYOUT_MIN {
        widths.extend([widest(&standbys, "STANDBY", 20), widest(&addresses, "VIPS", 22)]);
        titles.extend(["STANDBY", "VIPS"]);
    }
    widths.push(Constraint::Fill(1));
    titles.push("REASON");
    let columns = widths.len();
    let rows = groups.iter().map(|(health, g)| {
        let severity = &health.verdict;
        let mark = if *severity == Level::Ok { "  " } else { "! " };
        let mut cells =
            vec![Cell::from(format!("{mark}{}", g.name)), Cell::from(health.state.as_str()), Cell::from(owner(g))];
        if columns > 4 {
            cells.extend([standbys(g), addresses(g)].map(Cell::from));
        }
        cells.push(Cell::from(remarks(health.state, g)));
        Row::new(cells).style(if *severity == Level::Ok { Style::new() } else { style(*severity) })
    });
    let table = Table::new(rows, widths)
        .header(header_row(&titles))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED));
    let selected = (shown > 0).then(|| state.selected_index(&groups));
    let mut viewport = state.table.with_selected(selected);
    frame.render_stateful_widget(table, area, &mut viewport);
    state.table = viewport;
}

fn owner(g: &GroupStatus) -> String {
    g.owner.as_deref().unwrap_or("none").to_owned()
}

fn standbys(g: &GroupStatus) -> String {
    if g.candidates.is_empty() { "none".to_owned() } else { g.candidates.join(", ") }
}

fn addresses(g: &GroupStatus) -> String {
    let first = g.vips.first().map_or_else(String::new, |vip| vip.address.clone());
    if g.vips.len() > 1 { format!("{first} +{}", g.vips.len() - 1) } else { first }
}

/// The remarks about a group, or else the reason for its placement.
fn remarks(state: GroupState, g: &GroupStatus) -> String {
    let remarks = g.remarks();
    match g.cause {
        Some(cause) if state == GroupState::Serving && remarks.is_empty() => {
            format!("moved because {}", describe_cause(cause, g.reason))
        }
        _ => remarks.join(", "),
    }
}
