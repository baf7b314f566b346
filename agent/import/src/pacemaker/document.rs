//! The XML of a CIB, and what becomes of its lines.

use std::collections::BTreeSet;

use roxmltree::{Document, Node, ParsingOptions};

use super::super::{
    ledger::{Fate, Ledger, Place},
    source::ImportError,
};

/// More elements than any CIB has.
const ELEMENTS_MAX: u32 = 400_000;

/// Where the lines of a text begin.
pub(super) struct Lines {
    file: usize,
    starts: Vec<usize>,
    /// How many lines stand before the text.
    skipped: usize,
}

impl Lines {
    /// Of the text that was parsed: what stands before the XML in a file was left out.
    pub fn of(file_text: &str, parsed: &str, file: usize) -> Self {
        let skipped = file_text[..file_text.len() - parsed.len()].matches('\n').count();
        let starts = std::iter::once(0).chain(parsed.match_indices('\n').map(|(at, _)| at + 1)).collect();
        Self { file, starts, skipped }
    }

    fn place(&self, at: usize) -> Place {
        Place { file: self.file, line: self.skipped + self.starts.partition_point(|start| *start <= at) }
    }

    /// The first and the last line of an element.
    pub fn span(&self, node: Node<'_, '_>) -> (Place, Place) {
        (self.place(node.range().start), self.place(node.range().end.saturating_sub(1)))
    }

    /// Notes what becomes of an element; its attributes may stand on lines of their own.
    pub fn note(&self, node: Node<'_, '_>, fate: Fate, text: &str, ledger: &mut Ledger) {
        let (first, _) = self.span(node);
        let last = node.attributes().map(|a| self.place(a.range().end)).max().unwrap_or(first);
        for line in first.line..=last.line {
            ledger.note(Place { line, ..first }, fate, text);
        }
    }

    /// Notes the same of an element and of all that is in it.
    pub fn all(&self, node: Node<'_, '_>, fate: Fate, text: &str, ledger: &mut Ledger) {
        node.descendants().filter(Node::is_element).for_each(|node| self.note(node, fate, text, ledger));
    }
}

/// Reads a CIB. What people have instead, text of crm or pcs, is named with the way to the XML.
pub(super) fn parse<'t>(text: &'t str, name: &str) -> Result<Document<'t>, ImportError> {
    let other = |text: String| Err(ImportError::Other(text));
    let help = "run `cibadmin --query >cib.xml` on a cluster node to export the CIB";
    match text.trim_start().chars().next() {
        None => return other(format!("{name} is empty; {help}")),
        Some('<') => {}
        Some(_) => {
            return other(format!("{name} is not XML (the text output of crm and pcs cannot be imported); {help}"));
        }
    }
    let options = ParsingOptions { nodes_limit: ELEMENTS_MAX, ..ParsingOptions::default() };
    // What stands before the declaration keeps it from being one.
    match Document::parse_with_options(text.trim_start(), options) {
        Ok(document) if document.descendants().any(|node| node.has_tag_name("configuration")) => Ok(document),
        Ok(_) => other(format!("{name} is XML, but not a Pacemaker CIB; {help}")),
        Err(error) => other(format!("{name} is not well-formed XML ({error}); {help}")),
    }
}

/// The element of this name right below another one.
pub(super) fn child<'a, 'i>(node: Node<'a, 'i>, name: &str) -> Option<Node<'a, 'i>> {
    children(node, name).next()
}

/// All elements of this name right below another one.
pub(super) fn children<'a, 'i>(node: Node<'a, 'i>, name: &str) -> impl Iterator<Item = Node<'a, 'i>> {
    node.children().filter(move |child| child.has_tag_name(name))
}

/// An attribute; the empty text where it is not there.
pub(super) fn attribute<'a>(node: Node<'a, '_>, name: &str) -> &'a str {
    node.attribute(name).unwrap_or_default()
}

/// The names and values of all sets of this kind: the first that has a name counts, and those that always hold go before those with a rule.
pub(super) fn pairs(node: Node<'_, '_>, set: &str) -> Vec<(String, String)> {
    let mut sets: Vec<Node<'_, '_>> = children(node, set).collect();
    sets.sort_by_key(|set| child(*set, "rule").is_some());
    let mut seen = BTreeSet::new();
    let pair = |pair: Node<'_, '_>| Some((pair.attribute("name")?.to_owned(), attribute(pair, "value").to_owned()));
    let all = sets.into_iter().flat_map(|set| children(set, "nvpair").filter_map(pair).collect::<Vec<_>>());
    all.filter(|(name, _)| seen.insert(name.clone())).collect()
}
