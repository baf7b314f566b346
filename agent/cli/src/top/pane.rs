//! The lower part of the screen of `baton top`: what needs a person, an explanation, or what happened.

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
    health::{Health, Level, Problem, ResourceTable},
};
use baton_telemetry::{
    event::Event,
    record::Record,
    timeline::{Stage, Together, together},
};
use clap::builder::styling::AnsiColor;

/// Changes of owner that have a line of the overview.
const NEWEST: usize = 8;
/// Those that are shown phase by phase.
const FAILOVERS: usize = 20;

/// What may be looked into, each behind its letter.
pub(super) fn tabs(state: &State) -> Line<'static> {
    let explained = match &state.chosen {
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

/// All lines of it, as wide as they may be.
pub(super) fn lines(state: &State, health: &Health, width: usize) -> Vec<Line<'static>> {
    let fold = Fold { width };
    match &state.pane {
        Pane::Overview => overview(state, health, &fold),
        Pane::Resources => resources(state, health, &fold),
        Pane::Explanation(None) => vec![Line::raw("Loading …")],
        Pane::Explanation(Some(Err(why))) => fold.lines(why, style(Level::Down)),
        Pane::Explanation(Some(Ok(explanation))) => explain(explanation, &fold),
        Pane::Failovers => failovers(state, &fold),
        Pane::Events => {
            let others = state.events.iter().rev().filter(|event| event.failover().is_none());
            let lines: Vec<_> = others.flat_map(|event| fold.lines(&event.render(), Style::new())).collect();
            if lines.is_empty() { vec![Line::raw("No other events.").dim()] } else { lines }
        }
    }
}

/// Cuts texts into lines.
struct Fold {
    width: usize,
}

impl Fold {
    fn lines(&self, text: &str, style: Style) -> Vec<Line<'static>> {
        let text = Terminal { width: self.width, colour: false }.fold(text, 2);
        text.lines().map(|line| Line::styled(line.to_owned(), style)).collect()
    }
}

fn overview(state: &State, health: &Health, fold: &Fold) -> Vec<Line<'static>> {
    let show = |problem: &Problem| match problem.severity.level() {
        Level::Ok => fold.lines(&format!("- {problem}"), Style::new()),
        level => fold.lines(&format!("! {problem}"), style(level)),
    };
    let mut lines: Vec<Line<'static>> = health.problems.iter().flat_map(show).collect();
    let found = together(state.events.iter().filter_map(Event::failover));
    let newest = &found[..found.len().min(NEWEST)];
    if !newest.is_empty() {
        lines.extend((!lines.is_empty()).then(Line::default));
        lines.extend(summaries(newest, fold.width, state.colour));
    }
    if lines.is_empty() { vec![Line::raw("No problems.").dim()] } else { lines }
}

/// Changes of owner, one line each: when, what, how long it took and what the time was spent on; then what the colours mean.
fn summaries(found: &[Together<'_>], width: usize, colour: bool) -> Vec<Line<'static>> {
    let outcome = found.iter().map(|t| t.record.outcome().chars().count()).max().unwrap_or(0);
    // The time ("12-31 23:59:59") and the outcome, each followed by two spaces.
    let fixed = 16 + outcome + 2;
    let total = |t: &Together<'_>| t.record.stages().iter().map(|(_, spent)| *spent as f64).sum::<f64>();
    let scale_ns = found.iter().filter(|t| !t.record.is_failure()).map(total).fold(1.0, f64::max);
    let what = |t: &Together<'_>| {
        let (from, to) = t.record.owners();
        match &t.record.group {
            Some(group) if t.count > 1 => format!("{group} and {} more: {from} → {to}", t.count - 1),
            Some(group) => format!("{group}: {from} → {to}"),
            None => format!("{from} failed, no group moved"),
        }
    };
    let longest = found.iter().map(|t| what(t).chars().count()).max().unwrap_or(0);
    let label = longest.min(width.saturating_sub(fixed) * 2 / 3);
    let room = width.saturating_sub(fixed + label + 1);
    let line = |t: &Together<'_>| {
        let when = baton_telemetry::wall::wall(t.record.wall_ns);
        let (when, what) = (when.get(5..19).unwrap_or_default(), bars::cut(&what(t), label));
        let took = t.record.outcome();
        let marked = if t.record.is_failure() { style(Level::Down) } else { Style::new() };
        let mut spans = vec![
            Span::raw(format!("{when}  ")).dim(),
            Span::styled(format!("{what:<label$} {took:>outcome$}  "), marked),
        ];
        spans.extend(stack(t.record, scale_ns, room, colour));
        Line::from(spans)
    };
    let mut lines: Vec<Line<'static>> = found.iter().map(line).collect();
    let used = |stage: &Stage| found.iter().any(|t| t.record.stages().iter().any(|(s, _)| s == stage));
    let key = Stage::ALL
        .into_iter()
        .filter(used)
        .flat_map(|stage| [block(stage, 1, colour), Span::raw(format!(" {}  ", stage.word())).dim()]);
    lines.push(key.collect::<Vec<_>>().into());
    lines
}

/// The stages of a failover, side by side. A bar of `room` columns stands for `scale_ns`.
fn stack(record: &Record, scale_ns: f64, room: usize, colour: bool) -> Vec<Span<'static>> {
    if record.is_failure() {
        return Vec::new();
    }
    let (mut spent, mut drawn) = (0.0, 0);
    let mut spans = Vec::new();
    for (stage, nanos) in record.stages() {
        spent += nanos as f64;
        let until = (spent / scale_ns * room as f64).ceil().min(room as f64) as usize;
        spans.push(block(stage, until - drawn, colour));
        drawn = until;
    }
    spans
}

/// The resources and checks of the selected group on each node.
fn resources(state: &State, health: &Health, fold: &Fold) -> Vec<Line<'static>> {
    let groups = state.groups_in(health);
    let Some((_, group)) = groups.get(state.place(&groups)) else { return vec![Line::raw("No group selected.").dim()] };
    let table = ResourceTable::of_group(&state.status, group);
    let width = |title: &str, lengths: &mut dyn Iterator<Item = usize>| lengths.fold(title.len(), usize::max) + 2;
    let path = width("RESOURCE", &mut table.rows.iter().map(|row| row.path.len()));
    let kind = width("KIND", &mut table.rows.iter().map(|row| row.kind.len()));
    let columns: Vec<(&String, usize)> = table
        .nodes
        .iter()
        .map(|node| (node, width(node, &mut table.rows.iter().map(|r| r.on(node).1.len()))))
        .collect();
    let nodes: Vec<String> = columns.iter().map(|(node, width)| format!("{node:<width$}")).collect();
    let mut lines = vec![Line::raw(format!("{:<path$}{:<kind$}{}", "RESOURCE", "KIND", nodes.concat())).dim()];
    for row in &table.rows {
        let mut spans = vec![Span::raw(format!("{:<path$}{:<kind$}", row.path, row.kind))];
        spans.extend(columns.iter().map(|(node, width)| {
            let (level, text) = row.on(node);
            Span::styled(format!("{text:<width$}"), if level == Level::Ok { Style::new() } else { style(level) })
        }));
        lines.push(spans.into());
    }
    for problem in health.problems_of(&group.name) {
        lines.extend(fold.lines(&format!("! {problem}"), style(problem.severity.level())));
    }
    if !state.status.can_query_runs() {
        let hint = format!("Run `baton group show {}` for the other nodes.", group.name);
        lines.extend(fold.lines(&hint, Style::new().dim()));
    }
    lines
}

/// A stretch of a bar. Without colours a digit tells the stages apart.
fn block(stage: Stage, length: usize, colour: bool) -> Span<'static> {
    let digit = Stage::ALL.iter().position(|other| *other == stage).map_or(0, |place| place + 1);
    let sign = if colour { "█".to_owned() } else { digit.to_string() };
    Span::styled(sign.repeat(length), Style::new().fg(colour_of(stage)))
}

/// As `baton events` has it.
const fn colour_of(stage: Stage) -> Color {
    match bars::colour(stage) {
        AnsiColor::Blue => Color::Blue,
        AnsiColor::Magenta => Color::Magenta,
        AnsiColor::Yellow => Color::Yellow,
        AnsiColor::Cyan => Color::Cyan,
        AnsiColor::Green => Color::Green,
        AnsiColor::White => Color::Gray,
        _ => Color::DarkGray,
    }
}

fn failovers(state: &State, fold: &Fold) -> Vec<Line<'static>> {
    let records = state.events.iter().rev().filter_map(Event::failover).take(FAILOVERS);
    let mut lines = Vec::new();
    for record in records {
        lines.extend((!lines.is_empty()).then(Line::default));
        lines.extend(fold.lines(&record.head(), Style::new().add_modifier(Modifier::BOLD)));
        lines.extend(bars::lines(record, fold.width).into_iter().map(|bars::Line { text, bar, stage }| {
            let (before, length) = bar.unwrap_or_default();
            let bar = Span::styled("█".repeat(length), Style::new().fg(colour_of(stage)));
            Line::from(vec![Span::raw(text + &" ".repeat(before)), bar])
        }));
    }
    if lines.is_empty() { vec![Line::raw("No failovers or switchovers.").dim()] } else { lines }
}

fn explain(e: &Explanation, fold: &Fold) -> Vec<Line<'static>> {
    let mut lines = fold.lines(&e.headline(), Style::new().add_modifier(Modifier::BOLD));
    let longest = e.nodes.iter().map(|node| node.node.chars().count()).max().unwrap_or(0);
    for c in &e.nodes {
        let level = if c.against.is_empty() { Level::Ok } else { Level::Degraded };
        let eligible = c.eligibility(e.owner.as_deref());
        let text = format!("{:<longest$}  score {:<6}  eligible: {eligible}", c.node, c.score);
        lines.extend(fold.lines(&text, style(level)));
    }
    lines.extend(e.notes.iter().flat_map(|note| fold.lines(note, Style::new())));
    lines.extend(e.next.iter().flat_map(|next| {
        fold.lines(&format!("Next step: {} ({})", next.text(), next.why), Style::new().add_modifier(Modifier::BOLD))
    }));
    lines
}
