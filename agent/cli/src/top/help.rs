//! The help screen of `baton top`.

use ratatui::{
    Frame,
    layout::{Constraint, Rect},
    style::Stylize as _,
    text::Line,
    widgets::{Block, Clear, Padding, Paragraph},
};

const KEYS: [(&str, &str); 14] = [
    ("o", "Overview: problems and recent failovers"),
    ("r", "Resources and health checks of the selected group"),
    ("e, Enter", "Explain the placement of the selected group"),
    ("f", "Failovers and switchovers, phase by phase"),
    ("l", "Log of all other events"),
    ("↑ ↓, j k", "Select a group"),
    ("PgUp PgDn", "Select a group 10 rows away"),
    ("Home End", "Select the first or last group"),
    ("Tab", "Switch between selecting and scrolling the lower view"),
    ("/", "Filter groups by name, owner or VIP"),
    ("Esc", "Clear the filter, or return to the overview"),
    ("m", "Move the selected group (asks for confirmation)"),
    ("?", "Show this help"),
    ("q, Ctrl-C", "Quit"),
];

/// Draws the list of keys in the center of the screen.
pub(super) fn draw(frame: &mut Frame<'_>, area: Rect) {
    let lines: Vec<Line<'_>> =
        KEYS.iter().map(|(key, action)| vec![format!("{key:<11}").bold(), (*action).into()].into()).collect();
    let size = |cells: usize| Constraint::Length(u16::try_from(cells).unwrap_or(u16::MAX));
    let popup = area.centered(size(lines.iter().map(Line::width).max().unwrap_or(0) + 4), size(lines.len() + 2));
    let border = Block::bordered()
        .title(" Keys ".bold())
        .title_bottom(Line::raw(" Any key: close ").right_aligned())
        .padding(Padding::horizontal(1));
    frame.render_widget(Clear, popup);
    frame.render_widget(Paragraph::new(lines).block(border), popup);
}
