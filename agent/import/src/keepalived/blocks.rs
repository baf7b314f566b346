//! Builds the tree of statements and their blocks from tokenized lines.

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
    pub words: Vec<Word>,
    pub body: Option<Vec<Statement>>,
}

impl Statement {
    pub fn keyword(&self) -> &str {
        self.word(0)
    }

    /// Returns the word at `position`, or an empty string if there is none.
    pub fn word(&self, position: usize) -> &str {
        self.words.get(position).map_or("", |word| word.text.as_str())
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
