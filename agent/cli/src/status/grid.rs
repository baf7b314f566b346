//! A table that fits a given width without breaking names or addresses.
//!
//! The first column that does not fit is wrapped. The columns after it continue on labeled lines
//! below the row.

use clap::builder::styling::AnsiColor;

use crate::terminal::Terminal;
use baton_api::health::Level;
use baton_host::wrap::wrap;

/// The space between two columns.
const GAP: usize = 2;
/// A wrapped column is at least this wide.
const WRAPPED_MIN: usize = 24;

/// The text of a cell, and the level that determines its color.
pub(super) struct Cell(pub String, pub Option<Level>);

impl Cell {
    pub fn plain(text: impl Into<String>) -> Self {
        Self(text.into(), None)
    }

    pub fn with_level((level, text): (Level, &str)) -> Self {
        Self(text.to_owned(), Some(level))
    }
}

/// Colors a text by its level.
pub(super) fn paint(terminal: Terminal, text: &str, level: Option<Level>) -> String {
    match level {
        None => text.to_owned(),
        Some(Level::Ok) => terminal.paint(text, AnsiColor::Green),
        Some(Level::Degraded) => terminal.paint(text, AnsiColor::Yellow),
        Some(Level::Down) => terminal.paint(text, AnsiColor::Red),
    }
}

fn length(text: &str) -> usize {
    text.chars().count()
}

/// Renders rows that have one cell per title.
pub(super) fn render(titles: &[&str], rows: &[Vec<Cell>], terminal: Terminal) -> String {
    let widths = widths(titles, rows, terminal.width);
    let header: Vec<Cell> = titles.iter().take(widths.len()).map(|title| Cell::plain(*title)).collect();
    let mut lines = Vec::new();
    for row in std::iter::once(&header).chain(rows) {
        let (mut line, mut indent) = (String::new(), 0);
        for (Cell(text, level), width) in row.iter().zip(&widths) {
            let wrapped = wrap(text, *width, 0);
            let wrapped = wrapped.replace('\n', &format!("\n{:indent$}", ""));
            line += &paint(terminal, &wrapped, *level);
            line += &" ".repeat((width + GAP).saturating_sub(length(text)));
            indent += width + GAP;
        }
        lines.push(line.trim_end().to_owned());
        let overflow = titles.iter().zip(row).skip(widths.len()).filter(|(_, cell)| !cell.0.is_empty());
        for (title, Cell(text, _)) in overflow {
            let wrapped = wrap(&format!("{title}: {text}"), terminal.width.saturating_sub(GAP), GAP);
            lines.extend(wrapped.lines().map(|line| format!("  {line}")));
        }
    }
    lines.join("\n")
}

/// The widths of the columns that fit next to each other. The first column is always included.
fn widths(titles: &[&str], rows: &[Vec<Cell>], mut free: usize) -> Vec<usize> {
    let mut widths = Vec::new();
    for (column, title) in titles.iter().enumerate() {
        let texts = || rows.iter().map(|row| &*row[column].0).chain([*title]);
        let natural = texts().map(length).max().unwrap_or(0);
        if natural > free && column > 0 {
            let longest_word = texts().flat_map(|text| text.split(' ')).map(length).max().unwrap_or(0);
            widths.extend((free >= longest_word.max(WRAPPED_MIN)).then_some(free));
            break;
        }
        widths.push(natural);
        free = free.saturating_sub(natural + GAP);
    }
    widths
}
