//! The screen of `baton top`: who is where and how, the gravest first, and below that what one looks into.

use std::time::Duration;

use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style, Stylize as _},
    text::{Line, Span},
    widgets::{Cell, Paragraph, Row},
};

use super::{groups, help, machines, pane, state::State};
use baton_api::health::{Health, Level};

/// An answer that is so late is worth a word.
const LATE: Duration = Duration::from_secs(3);
/// The least that groups and what is below them need to stand side by side.
const BOTH: u16 = 8;

/// Draws everything.
pub(super) fn draw(frame: &mut Frame<'_>, state: &mut State) {
    let area = frame.area();
    let [head, body, foot] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1), Constraint::Length(1)]).areas(area);
    let health = Health::of(&state.status);
    frame.render_widget(verdict(state, &health), head);
    let machines = u16::try_from(state.status.voters.len()).unwrap_or(u16::MAX).saturating_add(2);
    // Groups are what it is about: where both do not fit, machines have one line.
    let machines = if body.height >= machines + BOTH { machines } else { u16::from(body.height >= BOTH / 2) };
    let [upper, rest] = Layout::vertical([Constraint::Length(machines), Constraint::Fill(1)]).areas(body);
    if machines > 1 {
        frame.render_widget(machines::table(&state.status), upper);
    } else {
        frame.render_widget(machines::line(&state.status), upper);
    }
    halves(frame, rest, state, &health);
    frame.render_widget(footer(state), foot);
    if let Some(dialog) = &state.dialog {
        dialog.draw(frame, area);
    }
    if state.help {
        help::draw(frame, area);
    }
    if !state.colour {
        for cell in &mut frame.buffer_mut().content {
            (cell.fg, cell.bg) = (Color::Reset, Color::Reset);
        }
    }
}

/// The groups, and what is below them: each gets what it needs, and neither all of it while the other needs some.
fn halves(frame: &mut Frame<'_>, area: Rect, state: &mut State, health: &Health) {
    let lines = pane::lines(state, health, usize::from(area.width));
    let rows = u16::try_from(state.status.groups.len()).unwrap_or(u16::MAX).saturating_add(2);
    let needs = u16::try_from(lines.len()).unwrap_or(u16::MAX).saturating_add(1);
    let share = if state.below { area.height / 4 * 3 } else { area.height.div_ceil(2) };
    let upper = match area.height {
        0..BOTH if state.below => 0,
        0..BOTH => area.height,
        height => rows.min(height - needs.min(share)),
    };
    let [upper, lower] = Layout::vertical([Constraint::Length(upper), Constraint::Fill(1)]).areas(area);
    groups::draw(frame, upper, state, health);
    let [tabs, text] = Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(lower);
    frame.render_widget(pane::tabs(state), tabs);
    state.scrolled = state.scrolled.min(lines.len().saturating_sub(usize::from(text.height)));
    let shown: Vec<Line<'_>> = lines.into_iter().skip(state.scrolled).take(usize::from(text.height)).collect();
    frame.render_widget(Paragraph::new(shown), text);
}

/// As on the page. What matters is also marked without colours.
pub(super) fn style(level: Level) -> Style {
    match level {
        Level::Down => Style::new().fg(Color::Red).add_modifier(Modifier::BOLD),
        Level::Degraded => Style::new().fg(Color::Yellow),
        Level::Ok => Style::new().fg(Color::Green),
    }
}

/// The head line of a table.
pub(super) fn headed(titles: &[&str]) -> Row<'static> {
    Row::new(titles.iter().map(|title| Cell::from((*title).to_owned()))).dim()
}

fn verdict(state: &State, health: &Health) -> Line<'static> {
    let (severity, sentence) = (health.level(), format!("{}  {}", health.level().as_str(), health.summary));
    let place = format!("  {}, seen from {}", state.status.cluster, state.status.node);
    let late = state.heard.elapsed();
    if state.silence.is_none() && late < LATE {
        let sentence = Span::styled(format!(" {sentence} "), style(severity).add_modifier(Modifier::REVERSED));
        return vec![sentence, place.dim()].into();
    }
    // All that follows is old.
    let why = state.silence.as_deref().unwrap_or("the agent does not respond");
    let text = format!(" Last update {} s ago: {why} ", late.as_secs());
    vec![Span::styled(text, style(Level::Down).add_modifier(Modifier::REVERSED)), place.dim()].into()
}

fn footer(state: &State) -> Line<'_> {
    if state.typing {
        return Line::raw(format!("/{}▏  Enter: keep filter  Esc: clear", state.filter));
    }
    match &state.said {
        Some(Ok(said)) => Line::raw(said).bold(),
        Some(Err(why)) => Line::raw(why).style(style(Level::Down)),
        None => Line::raw("? help  q quit  ↑↓ select  / filter  m move  Tab scroll lower view").dim(),
    }
}
