//! Parses the XML of a CIB and maps its elements to report lines.

use std::collections::BTreeSet;

use roxmltree::{Document, Node, ParsingOptions};

use super::super::{
    report::{Outcome, Report, SourceLine},
    source::ImportError,
};

/// A limit far above the size of any real CIB.
const ELEMENTS_MAX: u32 = 400_000;

/// Maps byte offsets to line numbers.
pub(super) struct Lines {
    file: usize,
    starts: Vec<usize>,
    /// The number of lines before the parsed text.
    skipped: usize,
}

impl Lines {
    /// `parsed` is the suffix of `file_text` that was parsed as XML.
    pub fn new(file_text: &str, parsed: &str, file: usize) -> Self {
        let skipped = file_text[..file_text.len() - parsed.len()].matches('\n').count();
        let starts = std::iter::once(0).chain(parsed.match_indices('\n').map(|(at, _)| at + 1)).collect();
        Self { file, starts, skipped }
    }

    fn line_at(&self, at: usize) -> SourceLine {
        SourceLine { file: self.file, line: self.skipped + self.starts.partition_point(|start| *start <= at) }
    }

    /// The first and the last line of an element.
    pub fn span(&self, node: Node<'_, '_>) -> (SourceLine, SourceLine) {
        (self.line_at(node.range().start), self.line_at(node.range().end.saturating_sub(1)))
    }

    /// Reports the outcome of an element, whose attributes may span several lines.
    pub fn note(&self, node: Node<'_, '_>, outcome: Outcome, text: &str, report: &mut Report) {
        let (first, _) = self.span(node);
        let last = node.attributes().map(|a| self.line_at(a.range().end)).max().unwrap_or(first);
        for line in first.line..=last.line {
            report.note(SourceLine { line, ..first }, outcome, text);
        }
    }

    /// Reports the same outcome for an element and all its descendants.
    pub fn note_tree(&self, node: Node<'_, '_>, outcome: Outcome, text: &str, report: &mut Report) {
        node.descendants().filter(Node::is_element).for_each(|node| self.note(node, outcome, text, report));
    }
}

/// Parses a CIB. For other input, the error explains how to export the XML.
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
    // An XML declaration is valid only at the very start.
    match Document::parse_with_options(text.trim_start(), options) {
        Ok(document) if document.descendants().any(|node| node.has_tag_name("configuration")) => Ok(document),
        Ok(_) => other(format!("{name} is XML, but not a Pacemaker CIB; {help}")),
        Err(error) => other(format!("{name} is not well-formed XML ({error}); {help}")),
    }
}

/// Returns the first child element with this name.
pub(super) fn child<'a, 'i>(node: Node<'a, 'i>, name: &str) -> Option<Node<'a, 'i>> {
    children(node, name).next()
}

/// Returns all child elements with this name.
pub(super) fn children<'a, 'i>(node: Node<'a, 'i>, name: &str) -> impl Iterator<Item = Node<'a, 'i>> {
    node.children().filter(move |child| child.has_tag_name(name))
}

/// Returns an attribute, or an empty string if it is missing.
pub(super) fn attribute<'a>(node: Node<'a, '_>, name: &str) -> &'a str {
    node.attribute(name).unwrap_or_default()
}

/// Returns the names and values from all sets of one kind. The first occurrence of a name wins, and
/// sets without a rule take precedence.
pub(super) fn nvpairs(node: Node<'_, '_>, set: &str) -> Vec<(String, String)> {
    let mut sets: Vec<Node<'_, '_>> = children(node, set).collect();
    sets.sort_by_key(|set| child(*set, "rule").is_some());
    let mut seen = BTreeSet::new();
    let pair = |pair: Node<'_, '_>| Some((pair.attribute("name")?.to_owned(), attribute(pair, "value").to_owned()));
    let all = sets.into_iter().flat_map(|set| children(set, "nvpair").filter_map(pair).collect::<Vec<_>>());
    all.filter(|(name, _)| seen.insert(name.clone())).collect()
}
