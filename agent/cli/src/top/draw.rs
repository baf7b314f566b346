//! The layout of `baton top`: the health line, the members, the groups and the lower pane.

use std::time::Duration;

use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    style::{Color, Modifier, Style, Stylize as _},
    text::{Line, Span},
    widgets::{Cell, Paragraph, Row},
};

use super::{groups, help, members, pane, state::State};
use baton_api::health::{Health, Level};

/// A status of this age is marked as stale.
const STALE_AFTER: Duration = Duration::from_secs(3);
/// The minimum number of rows for showing both the groups and the lower pane.
const SPLIT_HEIGHT_MIN: u16 = 8;

/// Draws the whole screen.
pub(super) fn draw(frame: &mut Frame<'_>, state: &mut State) {
    let area = frame.area();
    let [head, body, foot] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1), Constraint::Length(1)]).areas(area);
    let health = Health::evaluate(&state.status);
    frame.render_widget(health_line(state, &health), head);
    let members_height = u16::try_from(state.status.voters.len()).unwrap_or(u16::MAX).saturating_add(2);
    // Groups have priority. If space is short, the members are reduced to one line.
    let members_height = if body.height >= members_height + SPLIT_HEIGHT_MIN {
        members_height
    } else {
        u16::from(body.height >= SPLIT_HEIGHT_MIN / 2)
    };
    let [upper, rest] = Layout::vertical([Constraint::Length(members_height), Constraint::Fill(1)]).areas(body);
    if members_height > 1 {
        frame.render_widget(members::table(&state.status), upper);
    } else {
        frame.render_widget(members::line(&state.status), upper);
    }
    draw_groups_and_pane(frame, rest, state, &health);
    frame.render_widget(footer(state), foot);
    if let Some(dialog) = &state.dialog {
        dialog.draw(frame, area);
    }
    if state.help {
        help::draw(frame, area);
    }
    if !state.color {
        for cell in &mut frame.buffer_mut().content {
            (cell.fg, cell.bg) = (Color::Reset, Color::Reset);
        }
    }
}

/// Splits `area` between the groups and the lower pane, so that neither crowds out the other.
fn draw_groups_and_pane(frame: &mut Frame<'_>, area: Rect, state: &mut State, health: &Health) {
    let lines = pane::lines(state, health, usize::from(area.width));
    let rows = u16::try_from(state.status.groups.len()).unwrap_or(u16::MAX).saturating_add(2);
    let needs = u16::try_from(lines.len()).unwrap_or(u16::MAX).saturating_add(1);
    let share = if state.pane_focused { area.height / 4 * 3 } else { area.height.div_ceil(2) };
    let upper = match area.height {
        0..SPLIT_HEIGHT_MIN if state.pane_focused => 0,
        0..SPLIT_HEIGHT_MIN => area.height,
        height => rows.min(height - needs.min(share)),
    };
    let [upper, lower] = Layout::vertical([Constraint::Length(upper), Constraint::Fill(1)]).areas(area);
    groups::draw(frame, upper, state, health);
    let [tabs, text] = Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(lower);
    frame.render_widget(pane::tabs(state), tabs);
    state.scroll_offset = state.scroll_offset.min(lines.len().saturating_sub(usize::from(text.height)));
    let shown: Vec<Line<'_>> = lines.into_iter().skip(state.scroll_offset).take(usize::from(text.height)).collect();
    frame.render_widget(Paragraph::new(shown), text);
}

/// Returns the style of a health level, with the colors of the web page. `Down` is also bold, so
/// that it is visible without colors.
pub(super) fn style(level: Level) -> Style {
    match level {
        Level::Down => Style::new().fg(Color::Red).add_modifier(Modifier::BOLD),
        Level::Degraded => Style::new().fg(Color::Yellow),
        Level::Ok => Style::new().fg(Color::Green),
    }
}

pub(super) fn header_row(titles: &[&str]) -> Row<'static> {
    Row::new(titles.iter().map(|title| Cell::from((*title).to_owned()))).dim()
}

fn health_line(state: &State, health: &Health) -> Line<'static> {
    let (severity, sentence) = (health.level(), format!("{}  {}", health.level().as_str(), health.summary));
    let origin = format!("  {}, seen from {}", state.status.cluster, state.status.node);
    let age = state.updated_at.elapsed();
    if state.agent_error.is_none() && age < STALE_AFTER {
        let sentence = Span::styled(format!(" {sentence} "), style(severity).add_modifier(Modifier::REVERSED));
        return vec![sentence, origin.dim()].into();
    }
    // The rest of the screen shows stale data.
    let reason = state.agent_error.as_deref().unwrap_or("the agent does not respond");
    let text = format!(" Last update {} s ago: {reason} ", age.as_secs());
    vec![Span::styled(text, style(Level::Down).add_modifier(Modifier::REVERSED)), origin.dim()].into()
}

fn footer(state: &State) -> Line<'_> {
    if state.editing_filter {
        return Line::raw(format!("/{}▏  Enter: keep filter  Esc: clear", state.filter));
    }
    match &state.move_result {
        Some(Ok(message)) => Line::raw(message).bold(),
        Some(Err(reason)) => Line::raw(reason).style(style(Level::Down)),
        None => Line::raw("? help  q quit  ↑↓ select  / filter  m move  Tab scroll lower view").dim(),
    }
}
