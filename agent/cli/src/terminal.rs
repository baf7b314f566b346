//! The terminal that standard output is, if it is one. A pipe or a file gets what scripts have always read: no colours, and lines as long as
//! they are.

use std::{
    env,
    io::{self, IsTerminal as _},
};

use clap::builder::styling::{AnsiColor, Color, Style};
use comfy_table::{ContentArrangement, Table, presets};

/// What is known of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terminal {
    /// Its columns.
    pub width: usize,
    /// Whether it takes colours, and nobody has asked for none.
    pub colour: bool,
}

impl Terminal {
    /// The layout for output that is wrapped even if it goes to a pipe or a file.
    pub const PLAIN: Self = Self { width: 80, colour: false };

    /// The one that standard output is.
    pub fn of_stdout() -> Option<Self> {
        if !io::stdout().is_terminal() {
            return None;
        }
        let set = |name: &str| env::var_os(name).is_some_and(|value| !value.is_empty());
        // The tables know how to ask it.
        let width = Table::new().width().filter(|width| *width > 0).map_or(80, usize::from);
        Some(Self { width, colour: !is_dumb() && !set("NO_COLOR") })
    }

    /// A text in a colour, if it takes colours.
    pub fn paint(self, text: &str, colour: AnsiColor) -> String {
        if !self.colour || text.is_empty() {
            return text.to_owned();
        }
        let style = Style::new().fg_color(Some(Color::Ansi(colour)));
        format!("{style}{text}{style:#}")
    }

    /// Wraps a text and indents its continuation lines. A command in backticks stays on one line if it fits.
    pub fn fold(self, text: &str, indent: usize) -> String {
        let (mut out, mut at) = (String::with_capacity(text.len()), 0);
        for word in words(text, self.width.saturating_sub(indent)) {
            let length = word.chars().count();
            if at > indent && at + 1 + length > self.width {
                out.push('\n');
                out.extend(std::iter::repeat_n(' ', indent));
                at = indent;
            } else if at > 0 {
                out.push(' ');
                at += 1;
            }
            out.push_str(word);
            at += length;
        }
        out
    }
}

/// Splits a text at spaces, except inside a pair of backticks that spans at most `width` columns.
fn words(text: &str, width: usize) -> Vec<&str> {
    let (mut words, mut start, mut in_command) = (Vec::new(), 0, false);
    for (at, character) in text.char_indices().chain([(text.len(), ' ')]) {
        in_command ^= character == '`';
        if character == ' ' && (!in_command || at == text.len()) {
            let word = &text[start..at];
            if word.chars().count() <= width {
                words.push(word)
            } else {
                words.extend(word.split(' '))
            }
            start = at + 1;
        }
    }
    words
}

/// Whether it can do no more than show one line after the other.
pub(super) fn is_dumb() -> bool {
    env::var_os("TERM").is_none_or(|kind| kind == "dumb")
}

/// A table without lines. On a terminal its cells are wrapped until it fits.
pub(super) fn table() -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    if let Some(terminal) = Terminal::of_stdout() {
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(u16::try_from(terminal.width).unwrap_or(u16::MAX));
        if !terminal.colour {
            table.force_no_tty();
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_fit_and_later_ones_are_indented() {
        let terminal = Terminal { width: 16, colour: false };
        let text = "warning: lb2 is silent, and a_word_that_is_too_long stands alone";
        let expected = "warning: lb2 is\n  silent, and\n  a_word_that_is_too_long\n  stands alone";
        assert_eq!(terminal.fold(text, 2), expected);
        assert_eq!(terminal.fold("short", 2), "short");
        assert_eq!(terminal.fold("now run `baton top`", 2), "now run\n  `baton top`");
        assert_eq!(terminal.fold("run `baton group show web`", 2), "run `baton group\n  show web`");
    }

    #[test]
    fn without_colours_text_is_left_alone() {
        assert_eq!(Terminal { width: 80, colour: false }.paint("x", AnsiColor::Red), "x");
        assert_eq!(Terminal { width: 80, colour: true }.paint("x", AnsiColor::Red), "\u{1b}[31mx\u{1b}[0m");
    }
}
