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
use baton_api::{explain::Explanation, verdict::Severity};
use baton_config::duration::brief;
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
pub(super) fn lines(state: &State, width: usize) -> Vec<Line<'static>> {
    let fold = Fold { width };
    match &state.pane {
        Pane::Overview => overview(state, &fold),
        Pane::Explanation(None) => vec![Line::raw("asking the agent …")],
        Pane::Explanation(Some(Err(why))) => fold.lines(why, style(Severity::Down)),
        Pane::Explanation(Some(Ok(explanation))) => explain(explanation, &fold),
        Pane::Failovers => failovers(state, &fold),
        Pane::Events => {
            let others = state.events.iter().rev().filter(|event| event.failover().is_none());
            let lines: Vec<_> = others.flat_map(|event| fold.lines(&event.render(), Style::new())).collect();
            if lines.is_empty() { vec![Line::raw("nothing else is recorded").dim()] } else { lines }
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

fn overview(state: &State, fold: &Fold) -> Vec<Line<'static>> {
    let concerns = state.status.concerns();
    let (down, others): (Vec<_>, Vec<_>) = concerns.iter().partition(|concern| concern.severity == Severity::Down);
    let say = |concern: &&baton_api::verdict::Concern| {
        let next = concern.next.as_ref().map_or_else(String::new, |next| format!("; {}", next.text()));
        fold.lines(&format!("! {}{next}", concern.text), style(concern.severity))
    };
    // What is down comes before what would be.
    let mut lines: Vec<Line<'static>> = down.iter().flat_map(say).collect();
    lines.extend(state.status.risks.iter().flat_map(|risk| fold.lines(&format!("! {risk}"), style(Severity::AtRisk))));
    lines.extend(others.iter().flat_map(say));
    let found = together(state.events.iter().filter_map(Event::failover));
    let newest = &found[..found.len().min(NEWEST)];
    if !newest.is_empty() {
        lines.extend((!lines.is_empty()).then(Line::default));
        lines.extend(summaries(newest, fold.width, state.colour));
    }
    if lines.is_empty() { vec![Line::raw("nothing needs you").dim()] } else { lines }
}

/// Changes of owner, one line each: when, what, how long it took and what the time was spent on; then what the colours mean.
fn summaries(found: &[Together<'_>], width: usize, colour: bool) -> Vec<Line<'static>> {
    /// Columns of "12-31 23:59:59" and of "66.7 ms", each with what is between it and the next.
    const FIXED: usize = 16 + 11;
    let what = |t: &Together<'_>| {
        let (from, to) = t.record.owners();
        match &t.record.group {
            Some(group) if t.count > 1 => format!("{group} and {} more: {from} → {to}", t.count - 1),
            Some(group) => format!("{group}: {from} → {to}"),
            None => format!("nothing moved; {from} was doubted"),
        }
    };
    let longest = found.iter().map(|t| what(t).chars().count()).max().unwrap_or(0);
    let label = longest.min(width.saturating_sub(FIXED) * 2 / 3);
    let room = width.saturating_sub(FIXED + label + 1);
    let line = |t: &Together<'_>| {
        let when = baton_telemetry::wall::wall(t.record.wall_ns);
        let (when, what) = (when.get(5..19).unwrap_or_default(), bars::cut(&what(t), label));
        let took = if t.record.total_ns > 0 { brief(t.record.total_ns) } else { String::new() };
        let mut spans = vec![Span::raw(format!("{when}  ")).dim(), Span::raw(format!("{what:<label$} {took:>9}  "))];
        spans.extend(stack(t.record, room, colour));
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

/// The stages of a change of owner, side by side.
fn stack(record: &Record, room: usize, colour: bool) -> Vec<Span<'static>> {
    let stages = record.stages();
    let whole = stages.iter().map(|(_, spent)| *spent as f64).sum::<f64>().max(1.0);
    let (mut spent, mut drawn) = (0.0, 0);
    let mut spans = Vec::new();
    for (stage, nanos) in stages {
        spent += nanos as f64;
        let until = (spent / whole * room as f64).round() as usize;
        spans.push(block(stage, until - drawn, colour));
        drawn = until;
    }
    spans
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
    if lines.is_empty() { vec![Line::raw("no change of owner is recorded").dim()] } else { lines }
}

fn explain(e: &Explanation, fold: &Fold) -> Vec<Line<'static>> {
    let mut lines = fold.lines(&e.place, Style::new().add_modifier(Modifier::BOLD));
    let longest = e.nodes.iter().map(|node| node.node.chars().count()).max().unwrap_or(0);
    for c in &e.nodes {
        let owner = Some(&c.node) == e.owner.as_ref();
        let against = c.against.join("; ");
        let (could, severity) = match (owner, against.is_empty()) {
            (true, true) => ("has it".to_owned(), Severity::Well),
            (true, false) => (format!("has it, although {against}"), Severity::AtRisk),
            (false, true) => ("could have it".to_owned(), Severity::Well),
            (false, false) => (format!("no: {against}"), Severity::AtRisk),
        };
        lines.extend(fold.lines(&format!("  {:<longest$}  {:>6}  {could}", c.node, c.score), style(severity)));
    }
    lines.extend(e.notes.iter().flat_map(|note| fold.lines(note, Style::new())));
    if e.next.is_empty() {
        lines.push(Line::raw("next: nothing needs to be done").dim());
    }
    lines.extend(e.next.iter().flat_map(|next| {
        fold.lines(&format!("next: {}  {}", next.text(), next.why), Style::new().add_modifier(Modifier::BOLD))
    }));
    lines
}
