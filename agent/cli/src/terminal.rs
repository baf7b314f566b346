//! Terminal detection, colors and line wrapping. Output to a pipe or a file is not colored or
//! wrapped, so that scripts can parse it.

use std::{
    env,
    io::{self, IsTerminal as _},
};

use clap::builder::styling::{AnsiColor, Color, Style};
use comfy_table::{ContentArrangement, Table, presets};

/// The properties of a terminal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terminal {
    /// The width in columns.
    pub width: usize,
    /// Whether colors are supported and not disabled by `NO_COLOR`.
    pub color: bool,
}

impl Terminal {
    /// The layout for output that is wrapped even if it goes to a pipe or a file.
    pub const PLAIN: Self = Self { width: 80, color: false };

    /// Returns the terminal on standard output, if there is one.
    pub fn of_stdout() -> Option<Self> {
        if !io::stdout().is_terminal() {
            return None;
        }
        let set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
        // comfy-table already knows how to query the terminal size.
        let width = Table::new().width().filter(|width| *width > 0).map_or(80, usize::from);
        Some(Self { width, color: !is_dumb() && !set("NO_COLOR") })
    }

    /// Colors a text if colors are enabled.
    pub fn paint(self, text: &str, color: AnsiColor) -> String {
        if !self.color || text.is_empty() {
            return text.to_owned();
        }
        let style = Style::new().fg_color(Some(Color::Ansi(color)));
        format!("{style}{text}{style:#}")
    }

    /// Wraps a text to the terminal's width, and indents its continuation lines.
    pub fn wrap(self, text: &str, indent: usize) -> String {
        baton_host::wrap::wrap(text, self.width, indent)
    }
}

/// Returns whether the terminal lacks cursor control.
pub(super) fn is_dumb() -> bool {
    env::var_os("TERM").is_none_or(|kind| kind == "dumb")
}

/// Creates a borderless table. On a terminal, its cells are wrapped to fit the width.
pub(super) fn table() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if let Some(terminal) = Terminal::of_stdout() {
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(u16::try_from(terminal.width).unwrap_or(u16::MAX));
        if !terminal.color {
            table.force_no_tty();
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_unchanged_without_color() {
        assert_eq!(Terminal { width: 80, color: false }.paint("x", AnsiColor::Red), "x");
        assert_eq!(Terminal { width: 80, color: true }.paint("x", AnsiColor::Red), "\u{1b}[31mx\u{1b}[0m");
    }
}
