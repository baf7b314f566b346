//! Builds the tree of statements and their blocks from tokenized lines.
//!
//! A statement records how many of its words have been read. [`Statement::report_unread`] reports
//! the rest as left out, so a word that the importer does not know cannot be reported as converted.

use std::{cell::Cell, str::FromStr};

use super::{
    super::{
        report::{Outcome, Report, SourceLine},
        source::ImportError,
    },
    lines::{Token, Word},
    reader::Line,
};

/// A generous limit: valid keepalived blocks are nested at most five deep.
const DEPTH_MAX: usize = 32;
/// Keywords that occur only at the top level. Finding one inside a block means that a closing brace
/// is missing.
const TOP_LEVEL_KEYWORDS: [&str; 7] = [
    "vrrp_instance",
    "vrrp_sync_group",
    "vrrp_script",
    "vrrp_track_process",
    "vrrp_track_file",
    "global_defs",
    "virtual_server_group",
];

/// A statement, and its block if it has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Statement {
    pub origin: SourceLine,
    /// The last line of the block.
    pub end: SourceLine,
    words: Vec<Word>,
    pub body: Option<Vec<Statement>>,
    /// The number of leading words that have been read.
    words_read: Cell<usize>,
}

impl Statement {
    /// Creates a statement that is in no file.
    pub fn of(words: &[&str]) -> Self {
        let words = words.iter().map(|text| Word { text: (*text).to_owned(), quoted: false }).collect();
        Self { words, ..Self::default() }
    }

    /// Returns the statement without its block, in keepalived's syntax.
    pub fn head(&self) -> String {
        let write = |word: &Word| {
            if word.quoted {
                format!("\"{}\"", word.text.replace('"', "\\\""))
            } else {
                word.text.replace('#', "${_HASH}").replace('!', "${_BANG}")
            }
        };
        self.words.iter().map(write).collect::<Vec<_>>().join(" ")
    }

    /// Returns the first word, without marking it as read.
    pub fn keyword(&self) -> &str {
        self.peek(0)
    }

    pub fn word_count(&self) -> usize {
        self.words.len()
    }

    fn peek(&self, position: usize) -> &str {
        self.words.get(position).map_or("", |word| word.text.as_str())
    }

    fn mark_read(&self, count: usize) {
        self.words_read.set(self.words_read.get().max(count));
    }

    /// Reads the word at `position`. Returns an empty string if there is none.
    pub fn word(&self, position: usize) -> &str {
        self.mark_read(position + 1);
        self.peek(position)
    }

    /// Reads the word at `position` only if it is `expected`.
    pub fn has_word(&self, position: usize, expected: &str) -> bool {
        self.peek(position) == expected && self.word(position) == expected
    }

    /// Reads all words from `position` on. The caller must use or report each of them.
    pub fn words_from(&self, position: usize) -> impl Iterator<Item = &str> {
        self.mark_read(self.words.len());
        self.words.iter().skip(position).map(|word| word.text.as_str())
    }

    /// Reads the word after the keyword, and reports it if it is invalid.
    pub fn value<T: FromStr>(&self, report: &mut Report) -> Option<T> {
        let value = self.word(1).parse().ok();
        if value.is_none() {
            report.note(
                self.origin,
                Outcome::LeftOut,
                format!("invalid value \"{}\"; the default applies", self.word(1)),
            );
        }
        value
    }

    /// Reads the optional boolean after the keyword.
    pub fn is_enabled(&self) -> bool {
        !["off", "false", "no"].contains(&self.word(1))
    }

    /// Reports the keyword as converted. This says nothing about the other words.
    pub fn report_converted(&self, text: &str, report: &mut Report) {
        self.mark_read(1);
        report.note(self.origin, Outcome::Converted, text);
    }

    /// Reports one outcome for the whole statement and its block.
    pub fn report_block(&self, outcome: Outcome, text: &str, report: &mut Report) {
        self.mark_read(self.words.len());
        report.note(self.origin, outcome, text);
        self.children().iter().for_each(|child| child.report_block(outcome, text, report));
    }

    /// Reports the words of the statement and its block that have not been read.
    pub fn report_unread(&self, report: &mut Report) {
        let unread: Vec<&str> = self.words_from(self.words_read.get()).collect();
        if unread.len() == self.words.len() && !unread.is_empty() {
            // The line is not quoted, because it could be a password.
            report.note(self.origin, Outcome::LeftOut, "the statement is not valid here; check the braces above it");
        } else if !unread.is_empty() {
            let text = format!("`{}` is not translated, so it does not apply", unread.join(" "));
            report.note(self.origin, Outcome::LeftOut, text);
        }
        self.children().iter().for_each(|child| child.report_unread(report));
    }

    /// Returns the statements in the block.
    pub fn children(&self) -> &[Statement] {
        self.body.as_deref().unwrap_or_default()
    }
}

/// Builds the statement tree. Unbalanced braces are repaired and reported, because keepalived runs
/// with such files and reads only part of them.
pub(super) fn build(lines: Vec<Line>, report: &mut Report) -> Result<Vec<Statement>, ImportError> {
    // Each open block, with the statements that precede it on its own level.
    let mut open: Vec<(Statement, Vec<Statement>)> = Vec::new();
    let mut level: Vec<Statement> = Vec::new();
    for Line { origin, tokens } in lines {
        let mut current: Option<Statement> = None;
        for (position, token) in tokens.into_iter().enumerate() {
            match token {
                Token::Word(word) => {
                    if current.is_none() && !open.is_empty() && TOP_LEVEL_KEYWORDS.contains(&word.text.as_str()) {
                        report.note(origin, Outcome::Changed, "added a missing closing brace before this line");
                        while !open.is_empty() {
                            close_block(&mut open, &mut level, origin);
                        }
                    }
                    current
                        .get_or_insert_with(|| Statement { origin, end: origin, ..Statement::default() })
                        .words
                        .push(word);
                }
                Token::Open => {
                    let above = (position == 0).then(|| level.pop_if(|statement| statement.body.is_none())).flatten();
                    let head =
                        current.take().or(above).unwrap_or(Statement { origin, end: origin, ..Statement::default() });
                    open.push((head, std::mem::take(&mut level)));
                    if open.len() > DEPTH_MAX {
                        let text =
                            format!("line {}: the braces are nested too deeply for a keepalived.conf", origin.line);
                        return Err(ImportError::Other(text));
                    }
                }
                Token::Close => {
                    level.extend(current.take());
                    if open.is_empty() {
                        report.note(origin, Outcome::Changed, "removed an extra closing brace");
                    }
                    close_block(&mut open, &mut level, origin);
                }
            }
        }
        level.extend(current);
    }
    let end = level.last().map_or_else(SourceLine::default, |statement| statement.end);
    if let Some((head, _)) = open.first() {
        report.note(head.origin, Outcome::Changed, "added the missing closing brace of this block");
    }
    while !open.is_empty() {
        close_block(&mut open, &mut level, end);
    }
    Ok(level)
}

fn close_block(open: &mut Vec<(Statement, Vec<Statement>)>, level: &mut Vec<Statement>, end: SourceLine) {
    let Some((mut head, siblings)) = open.pop() else { return };
    head.body = Some(std::mem::replace(level, siblings));
    // A block that ends in an included file has no last line in its own file.
    head.end = if end.file == head.origin.file { end.max(head.origin) } else { head.origin };
    level.push(head);
}
