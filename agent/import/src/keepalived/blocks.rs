//! Blocks: a line, and what stands in the braces behind it.

use super::{
    super::{
        ledger::{Fate, Ledger, Place},
        source::ImportError,
    },
    lines::{Token, Word},
    reader::Line,
};

/// keepalived's own blocks are five deep at most.
const DEPTH_MAX: usize = 32;
/// These stand in no other block: where one does, a brace is missing above.
const OUTERMOST: [&str; 7] = [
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
pub(super) struct Node {
    pub place: Place,
    /// Where its block ends.
    pub end: Place,
    pub words: Vec<Word>,
    pub body: Option<Vec<Node>>,
}

impl Node {
    /// The first word.
    pub fn keyword(&self) -> &str {
        self.word(0)
    }

    /// A word; the empty one behind the last.
    pub fn word(&self, position: usize) -> &str {
        self.words.get(position).map_or("", |word| word.text.as_str())
    }

    /// What is in its block.
    pub fn inner(&self) -> &[Node] {
        self.body.as_deref().unwrap_or_default()
    }
}

/// Makes blocks of lines. Braces that are missing or too many are mended and noted, as people have files that keepalived only half reads.
pub(super) fn build(lines: Vec<Line>, ledger: &mut Ledger) -> Result<Vec<Node>, ImportError> {
    // The blocks that are open, and the statements that stand beside each of them.
    let mut open: Vec<(Node, Vec<Node>)> = Vec::new();
    let mut level: Vec<Node> = Vec::new();
    for Line { place, tokens } in lines {
        let mut current: Option<Node> = None;
        for (position, token) in tokens.into_iter().enumerate() {
            match token {
                Token::Word(word) => {
                    if current.is_none() && !open.is_empty() && OUTERMOST.contains(&word.text.as_str()) {
                        ledger.note(place, Fate::Changed, "added a missing closing brace before this line");
                        while !open.is_empty() {
                            close(&mut open, &mut level, place);
                        }
                    }
                    current.get_or_insert_with(|| Node { place, end: place, ..Node::default() }).words.push(word);
                }
                Token::Open => {
                    let above = (position == 0).then(|| level.pop_if(|node| node.body.is_none())).flatten();
                    let head = current.take().or(above).unwrap_or(Node { place, end: place, ..Node::default() });
                    open.push((head, std::mem::take(&mut level)));
                    if open.len() > DEPTH_MAX {
                        let text =
                            format!("line {}: the braces are nested too deeply for a keepalived.conf", place.line);
                        return Err(ImportError::Other(text));
                    }
                }
                Token::Close => {
                    level.extend(current.take());
                    if open.is_empty() {
                        ledger.note(place, Fate::Changed, "removed an extra closing brace");
                    }
                    close(&mut open, &mut level, place);
                }
            }
        }
        level.extend(current);
    }
    let end = level.last().map_or_else(Place::default, |node| node.end);
    if let Some((head, _)) = open.first() {
        ledger.note(head.place, Fate::Changed, "added the missing closing brace of this block");
    }
    while !open.is_empty() {
        close(&mut open, &mut level, end);
    }
    Ok(level)
}

fn close(open: &mut Vec<(Node, Vec<Node>)>, level: &mut Vec<Node>, end: Place) {
    let Some((mut head, beside)) = open.pop() else { return };
    head.body = Some(std::mem::replace(level, beside));
    // A block may end in an included file, and then has no last line of its own.
    head.end = if end.file == head.place.file { end.max(head.place) } else { head.place };
    level.push(head);
}
