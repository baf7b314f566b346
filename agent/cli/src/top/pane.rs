//! The lower pane of `baton top`: problems, resources, explanations, failovers and other events.

use ratatui::{
    style::{Color, Modifier, Style, Stylize as _},
    text::{Line, Span},
};

use super::{
    draw::style,
    state::{Pane, State},
};
use crate::{bars, terminal::Terminal};
use baton_api::{
    explain::Explanation,
    health::{Health, Level, ResourceTable},
};
use baton_telemetry::{
    event::Event,
    record::FailoverRecord,
    timeline::{RecordBatch, Stage, batch_records},
};
use clap::builder::styling::AnsiColor;

/// The number of failovers summarized in the overview.
const OVERVIEW_FAILOVERS_MAX: usize = 8;
/// The number of failovers shown phase by phase.
const DETAILED_FAILOVERS_MAX: usize = 20;

/// Renders the tab bar, with each tab's key highlighted.
pub(super) fn tabs(state: &State) -> Line<'static> {
    let explained = match &state.selected {
        Some(group) if matches!(state.pane, Pane::Explanation(_)) => format!("explain {group}"),
        _ => "explain".to_owned(),
    };
    let tabs = [
        ("overview".to_owned(), matches!(state.pane, Pane::Overview)),
        ("resources".to_owned(), matches!(state.pane, Pane::Resources)),
        (explained, matches!(state.pane, Pane::Explanation(_))),
        ("failovers".to_owned(), matches!(state.pane, Pane::Failovers)),
        ("log".to_owned(), matches!(state.pane, Pane::Events)),
    ];
    let spans = tabs.into_iter().flat_map(|(name, open)| {
        let (letter, rest) = name.split_at(1);
        let base = if open { Style::new().add_modifier(Modifier::REVERSED) } else { Style::new() };
        [
            Span::styled(" ", base),
            Span::styled(letter.to_owned(), base.add_modifier(Modifier::UNDERLINED | Modifier::BOLD)),
            Span::styled(format!("{rest} "), base),
            Span::raw(" "),
        ]
    });
    spans.collect::<Vec<_>>().into()
}

/// Renders all lines of the current pane in `width` columns.
pub(super) fn lines(state: &State, health: &Health, width: usize) -> Vec<Line<'static>> {
    let wrapper = Wrapper { width };
    match &state.pane {
        Pane::Overview => overview(state, health, &wrapper),
        Pane::Resources => resources(state, health, &wrapper),
        Pane::Explanation(None) => vec![Line::raw("Loading …")],
        Pane::Explanation(Some(Err(error))) => wrapper.lines(error, style(Level::Down)),
        Pane::Explanation(Some(Ok(explanation))) => explain(explanation, &wrapper),
        Pane::Failovers => failovers(state, &wrapper),
        Pane::Events => {
            let others = state.events.iter().rev().filter(|event| event.failover().is_none());
            let lines: Vec<_> = others.flat_map(|event| wrapper.lines(&event.render(), Style::new())).collect();
            if lines.is_empty() { vec![Line::raw("No other events.").dim()] } else { lines }
        }
    }
}

/// Wraps text into styled lines.
struct Wrapper {
    width: usize,
}

impl Wrapper {
    fn lines(&self, text: &str, style: Style) -> Vec<Line<'static>> {
        let text = Terminal { width: self.width, color: false }.wrap(text, 2);
        text.lines().map(|line| Line::styled(line.to_owned(), style)).collect()
    }
}

fn overview(state: &State, health: &Health, wrapper: &Wrapper) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    for problem in &health.problems {
        lines.extend(match Level::from(problem.severity) {
            Level::Ok => wrapper.lines(&format!("- {problem}"), Style::new()),
            level => wrapper.lines(&format!("! {problem}"), style(level)),
        });
        for consequence in problem.consequence_lines(crate::status::CONSEQUENCES_MAX) {
            lines.extend(wrapper.lines(&format!("-> {consequence}"), Style::new()));
        }
    }
    let found = batch_records(state.events.iter().filter_map(Event::failover));
    let newest = &found[..found.len().min(OVERVIEW_FAILOVERS_MAX)];
    if !newest.is_empty() {
        lines.extend((!lines.is_empty()).then(Line::default));
        lines.extend(summaries(newest, wrapper.width, state.color));
    }
    if lines.is_empty() { vec![Line::raw("No problems.").dim()] } else { lines }
}

/// Renders one line per failover, with its time, owners, outcome and stages, followed by a legend.
fn summaries(found: &[RecordBatch<'_>], width: usize, color: bool) -> Vec<Line<'static>> {
    let outcome = found.iter().map(|t| t.record.outcome().chars().count()).max().unwrap_or(0);
    // The time ("12-31 23:59:59") and the outcome, each followed by two spaces.
    let fixed = 16 + outcome + 2;
    let total = |t: &RecordBatch<'_>| t.record.stages().iter().map(|(_, spent)| *spent as f64).sum::<f64>();
    let scale_ns = found.iter().filter(|t| !t.record.is_failure()).map(total).fold(1.0, f64::max);
    let describe = |t: &RecordBatch<'_>| {
        let (from, to) = t.record.owners();
        match &t.record.group {
            Some(group) if t.count > 1 => format!("{group} and {} more: {from} → {to}", t.count - 1),
            Some(group) => format!("{group}: {from} → {to}"),
            None => format!("{from} failed, no group moved"),
        }
    };
    let longest = found.iter().map(|t| describe(t).chars().count()).max().unwrap_or(0);
    let label = longest.min(width.saturating_sub(fixed) * 2 / 3);
    let bar_width = width.saturating_sub(fixed + label + 1);
    let line = |t: &RecordBatch<'_>| {
        let when = baton_telemetry::timestamp::format_millis(t.record.wall_ns);
        let (when, describe) = (when.get(5..19).unwrap_or_default(), bars::truncate(&describe(t), label));
        let took = t.record.outcome();
        let marked = if t.record.is_failure() { style(Level::Down) } else { Style::new() };
        let mut spans = vec![
            Span::raw(format!("{when}  ")).dim(),
            Span::styled(format!("{describe:<label$} {took:>outcome$}  "), marked),
        ];
        spans.extend(stacked_bar(t.record, scale_ns, bar_width, color));
        Line::from(spans)
    };
    let mut lines: Vec<Line<'static>> = found.iter().map(line).collect();
    let used = |stage: &Stage| found.iter().any(|t| t.record.stages().iter().any(|(s, _)| s == stage));
    let key = Stage::ALL
        .into_iter()
        .filter(used)
        .flat_map(|stage| [block(stage, 1, color), Span::raw(format!(" {}  ", stage.label())).dim()]);
    lines.push(key.collect::<Vec<_>>().into());
    lines
}

/// Renders the stages of a failover side by side. The full `bar_width` represents `scale_ns`.
fn stacked_bar(record: &FailoverRecord, scale_ns: f64, bar_width: usize, color: bool) -> Vec<Span<'static>> {
    if record.is_failure() {
        return Vec::new();
    }
    let (mut spent, mut drawn) = (0.0, 0);
    let mut spans = Vec::new();
    for (stage, nanos) in record.stages() {
        spent += nanos as f64;
        let until = (spent / scale_ns * bar_width as f64).ceil().min(bar_width as f64) as usize;
        spans.push(block(stage, until - drawn, color));
        drawn = until;
    }
    spans
}

/// The resources and checks of the selected group on each node.
fn resources(state: &State, health: &Health, wrapper: &Wrapper) -> Vec<Line<'static>> {
    let groups = state.groups_in(health);
    let Some((_, group)) = groups.get(state.selected_index(&groups)) else {
        return vec![Line::raw("No group selected.").dim()];
    };
    let table = ResourceTable::for_group(&state.status, group);
    let width = |title: &str, lengths: &mut dyn Iterator<Item = usize>| lengths.fold(title.len(), usize::max) + 2;
    let path = width("RESOURCE", &mut table.rows.iter().map(|row| row.path.len()));
    let kind = width("KIND", &mut table.rows.iter().map(|row| row.kind.len()));
    let columns: Vec<(&String, usize)> = table
        .nodes
        .iter()
        .map(|node| (node, width(node, &mut table.rows.iter().map(|r| r.state_on(node).1.len()))))
        .collect();
    let nodes: Vec<String> = columns.iter().map(|(node, width)| format!("{node:<width$}")).collect();
    let mut lines = vec![Line::raw(format!("{:<path$}{:<kind$}{}", "RESOURCE", "KIND", nodes.concat())).dim()];
    for row in &table.rows {
        let mut spans = vec![Span::raw(format!("{:<path$}{:<kind$}", row.path, row.kind))];
        spans.extend(columns.iter().map(|(node, width)| {
            let (level, text) = row.state_on(node);
            Span::styled(format!("{text:<width$}"), if level == Level::Ok { Style::new() } else { style(level) })
        }));
        lines.push(spans.into());
    }
    for problem in health.problems_of(&group.name) {
        lines.extend(wrapper.lines(&format!("! {problem}"), style(problem.severity.into())));
    }
    if !state.status.can_query_runs() {
        let hint = format!("Run `baton group show {}` for the other nodes.", group.name);
        lines.extend(wrapper.lines(&hint, Style::new().dim()));
    }
    lines
}

/// Renders a segment of a bar. Without colors, a digit identifies the stage.
fn block(stage: Stage, length: usize, color: bool) -> Span<'static> {
    let digit = Stage::ALL.iter().position(|other| *other == stage).map_or(0, |place| place + 1);
    let symbol = if color { "█".to_owned() } else { digit.to_string() };
    Span::styled(symbol.repeat(length), Style::new().fg(stage_color(stage)))
}

/// Returns the color that `baton events` uses for a stage.
const fn stage_color(stage: Stage) -> Color {
    match bars::color(stage) {
        AnsiColor::Blue => Color::Blue,
        AnsiColor::Magenta => Color::Magenta,
        AnsiColor::Yellow => Color::Yellow,
        AnsiColor::Cyan => Color::Cyan,
        AnsiColor::Green => Color::Green,
        AnsiColor::White => Color::Gray,
        _ => Color::DarkGray,
    }
}

fn failovers(state: &State, wrapper: &Wrapper) -> Vec<Line<'static>> {
    let records = state.events.iter().rev().filter_map(Event::failover).take(DETAILED_FAILOVERS_MAX);
    let mut lines = Vec::new();
    for record in records {
        lines.extend((!lines.is_empty()).then(Line::default));
        lines.extend(wrapper.lines(&record.headline(), Style::new().add_modifier(Modifier::BOLD)));
        lines.extend(bars::lines(record, wrapper.width).into_iter().map(|bars::Line { text, bar, stage }| {
            let (before, length) = bar.unwrap_or_default();
            let bar = Span::styled("█".repeat(length), Style::new().fg(stage_color(stage)));
            Line::from(vec![Span::raw(text + &" ".repeat(before)), bar])
        }));
    }
    if lines.is_empty() { vec![Line::raw("No failovers or switchovers.").dim()] } else { lines }
}

fn explain(e: &Explanation, wrapper: &Wrapper) -> Vec<Line<'static>> {
    let mut lines = wrapper.lines(&e.headline(), Style::new().add_modifier(Modifier::BOLD));
    let longest = e.nodes.iter().map(|node| node.node.chars().count()).max().unwrap_or(0);
    for c in &e.nodes {
        let level = if c.obstacles.is_empty() { Level::Ok } else { Level::Degraded };
        let eligible = c.eligibility(e.owner.as_deref());
        let text = format!("{:<longest$}  score {:<6}  eligible: {eligible}", c.node, c.score);
        lines.extend(wrapper.lines(&text, style(level)));
    }
    lines.extend(e.notes.iter().flat_map(|note| wrapper.lines(note, Style::new())));
    lines.extend(e.next.iter().flat_map(|next| {
        wrapper.lines(&format!("Next step: {} ({})", next.text(), next.why), Style::new().add_modifier(Modifier::BOLD))
    }));
    lines
}
