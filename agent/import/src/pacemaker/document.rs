//! Access to the XML of a CIB that records what has been read.
//!
//! Reading an element, an attribute or a name-value pair marks it as used. [`Cib::finish`] reports
//! everything else as left out, so a setting that the importer does not know cannot be reported as
//! converted.

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
};

use roxmltree::{Document, Node, NodeId, ParsingOptions};

use super::crmsh::Statements;
use crate::{
    report::{Outcome, Report, SourceLine},
    source::ImportError,
};

/// A limit far above the size of any real CIB.
const ELEMENTS_MAX: u32 = 400_000;
/// Attributes that only identify or describe an element.
const DESCRIPTIVE: [&str; 2] = ["id", "description"];
pub(super) const EXPORT_HELP: &str = "run `cibadmin --query >cib.xml` on a cluster node to export the CIB";

/// A parsed CIB and its report.
pub(super) struct Cib<'t> {
    document: Document<'t>,
    ids: HashMap<String, NodeId>,
    file: usize,
    /// The byte offset of each line of the XML.
    line_starts: Vec<usize>,
    /// The number of lines in the file before the XML.
    skipped_lines: usize,
    /// Set if the XML was generated from the text of crmsh, whose lines the report then cites.
    statements: Option<Statements>,

    /// The byte offsets of the elements and attributes that have been read.
    used: RefCell<HashSet<usize>>,
    report: RefCell<Report>,
}

/// Returns the byte range of the XML in `text`, without the comments or shell prompts around it.
pub(super) fn find_xml(text: &str) -> Option<std::ops::Range<usize>> {
    let line_starts = std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1));
    let mut starts = line_starts.map(|at| text.len() - text[at..].trim_start_matches([' ', '\t']).len());
    let is_root = |at: &usize| ["<?xml", "<cib", "<configuration"].iter().any(|tag| text[*at..].starts_with(tag));
    let first = text.len() - text.trim_start().len();
    let begins_with_tag = text[first..].starts_with('<');
    let start = if begins_with_tag && !text[first..].starts_with("<!--") { first } else { starts.find(is_root)? };
    let end = text.rfind("</cib>").filter(|end| *end > start).map_or(text.len(), |end| end + "</cib>".len());
    Some(start..end)
}

impl<'t> Cib<'t> {
    /// Parses the XML in `text`. `name` is the file name for the report.
    pub fn parse(text: &'t str, name: &str) -> Result<Self, ImportError> {
        let error = |problem: &str| ImportError::Other(format!("{name} {problem}; {EXPORT_HELP}"));
        let range = find_xml(text).ok_or_else(|| match text.trim() {
            "" => error("is empty"),
            _ => error("is not XML (the text output of `pcs config` cannot be imported)"),
        })?;
        let xml = &text[range.clone()];
        let options = ParsingOptions { nodes_limit: ELEMENTS_MAX, ..ParsingOptions::default() };
        let document =
            Document::parse_with_options(xml, options).map_err(|e| error(&format!("is not well-formed XML ({e})")))?;
        if !document.descendants().any(|node| node.has_tag_name("configuration")) {
            return Err(error("is XML, but not a Pacemaker CIB"));
        }
        let definitions = document.descendants().filter(|node| !node.tag_name().name().ends_with("_ref"));
        let ids = definitions.filter_map(|node| Some((node.attribute("id")?.to_owned(), node.id()))).collect();
        let mut report = Report::default();
        Ok(Self {
            document,
            ids,
            file: report.add_file(name),
            line_starts: std::iter::once(0).chain(xml.match_indices('\n').map(|(at, _)| at + 1)).collect(),
            skipped_lines: text[..range.start].matches('\n').count(),
            statements: None,
            used: RefCell::default(),
            report: RefCell::new(report),
        })
    }

    #[must_use]
    pub fn converted_from(self, statements: Statements) -> Self {
        Self { statements: Some(statements), ..self }
    }

    pub fn configuration(&self) -> Element<'_> {
        let found = self.document.descendants().find(|node| node.has_tag_name("configuration"));
        Element { node: found.unwrap_or_else(|| self.document.root_element()), cib: self }.mark_used()
    }

    /// Reports everything that has not been read, and returns the report.
    pub fn finish(&self) -> Report {
        let configuration = self.configuration();
        for node in self.document.descendants().filter(Node::is_element) {
            let element = Element { node, cib: self };
            if !configuration.node.range().contains(&node.range().start) {
                let is_ancestor = node.range().contains(&configuration.node.range().start);
                let (outcome, text) =
                    if is_ancestor { (Outcome::Converted, "") } else { (Outcome::NotNeeded, "runtime status") };
                element.note(outcome, text);
            } else if !element.is_used() {
                let name = if element.tag() == "nvpair" { node.attribute("name") } else { None };
                let name = name.unwrap_or(element.tag());
                element.note_tree(Outcome::LeftOut, format!("`{name}` is not translated, so it no longer applies"));
            } else {
                element.note(Outcome::Converted, "");
                let unread = |a: &roxmltree::Attribute<'_, '_>| !self.used.borrow().contains(&a.range().start);
                for attribute in node.attributes().filter(|a| !DESCRIPTIVE.contains(&a.name())).filter(unread) {
                    let (name, value) = (attribute.name(), attribute.value());
                    let text = format!("`{name}=\"{value}\"` is not translated, so it no longer applies");
                    element.note(Outcome::LeftOut, text);
                }
            }
        }
        self.report.take()
    }

    fn line_at(&self, offset: usize) -> SourceLine {
        let line = self.skipped_lines + self.line_starts.partition_point(|start| *start <= offset);
        SourceLine { file: self.file, line }
    }
}

/// An element of a CIB.
#[derive(Clone, Copy)]
pub(super) struct Element<'c> {
    node: Node<'c, 'c>,
    cib: &'c Cib<'c>,
}

impl<'c> Element<'c> {
    pub fn tag(self) -> &'c str {
        self.node.tag_name().name()
    }

    pub fn id(self) -> &'c str {
        self.node.attribute("id").unwrap_or_default()
    }

    /// Reads an attribute.
    pub fn get(self, name: &str) -> Option<&'c str> {
        let attribute = self.node.attributes().find(|attribute| attribute.name() == name)?;
        self.cib.used.borrow_mut().insert(attribute.range().start);
        Some(attribute.value())
    }

    /// Returns an attribute without marking it as used.
    pub fn peek(self, name: &str) -> Option<&'c str> {
        self.node.attribute(name)
    }

    /// Reads the child elements that have one of these tags.
    pub fn children(self, tags: &[&str]) -> Vec<Self> {
        self.peek_children().filter(|child| tags.contains(&child.tag())).map(Self::mark_used).collect()
    }

    pub fn child(self, tag: &str) -> Option<Self> {
        self.peek_children().find(|child| child.tag() == tag).map(Self::mark_used)
    }

    /// Returns all child elements without marking them as used.
    pub fn peek_children(self) -> impl Iterator<Item = Self> {
        self.node.children().filter(Node::is_element).map(move |node| Self { node, ..self })
    }

    /// Returns the element and its descendants without marking them as used.
    pub fn peek_tree(self) -> impl Iterator<Item = Self> {
        self.node.descendants().filter(Node::is_element).map(move |node| Self { node, ..self })
    }

    /// Follows `id-ref`, if the element has one. Reports a reference that cannot be resolved.
    pub fn resolve(self) -> Option<Self> {
        let Some(id) = self.get("id-ref") else { return Some(self) };
        let node = self.cib.ids.get(id).and_then(|id| self.cib.document.get_node(*id));
        let target = node.filter(|node| node.tag_name() == self.node.tag_name()).map(|node| Self { node, ..self });
        if target.is_none() {
            self.note_tree(Outcome::LeftOut, format!("the reference to \"{id}\" cannot be resolved"));
        }
        target
    }

    /// Returns the first and last line of the element.
    pub fn span(self) -> (SourceLine, SourceLine) {
        if let Some(statements) = &self.cib.statements {
            let line = SourceLine { file: self.cib.file, line: statements.line_of(self.node).unwrap_or(1) };
            return (line, line);
        }
        let range = self.node.range();

        (self.cib.line_at(range.start), self.cib.line_at(range.end.saturating_sub(1)))
    }

    /// Reports an outcome for the lines of the element's start tag.
    pub fn note(self, outcome: Outcome, text: impl AsRef<str>) {
        let first = self.span().0;
        if let Some(statements) = &self.cib.statements {
            // A statement is one entry, which its unneeded details must not label.
            let is_detail =
                self.node.parent().and_then(|parent| statements.line_of(parent)) == statements.line_of(self.node);
            if outcome >= Outcome::Changed || !is_detail {
                self.cib.report.borrow_mut().note(first, outcome, text.as_ref());
            }
            return;
        }

        let last = self.node.attributes().map(|a| self.cib.line_at(a.range().end)).max().unwrap_or(first);
        for line in first.line..=last.line {
            self.cib.report.borrow_mut().note(SourceLine { line, ..first }, outcome, text.as_ref());
        }
    }

    /// Reports one outcome for the element and everything in it, which then counts as used.
    pub fn note_tree(self, outcome: Outcome, text: impl AsRef<str>) {
        for element in self.peek_tree() {
            element.mark_attributes_used().note(outcome, text.as_ref());
        }
    }

    fn mark_used(self) -> Self {
        self.cib.used.borrow_mut().insert(self.node.range().start);
        self
    }

    fn mark_attributes_used(self) -> Self {
        self.cib.used.borrow_mut().extend(self.node.attributes().map(|a| a.range().start));
        self.mark_used()
    }

    pub fn is_used(self) -> bool {
        self.cib.used.borrow().contains(&self.node.range().start)
    }
}

/// An `nvpair`.
#[derive(Clone, Copy)]
pub(super) struct Nvpair<'c> {
    pub name: &'c str,
    pub value: &'c str,
    pub element: Element<'c>,
}

/// The name-value pairs that apply to something, in order of precedence.
#[derive(Clone, Default)]
pub(super) struct Nvpairs<'c>(Vec<Nvpair<'c>>);

impl<'c> Nvpairs<'c> {
    /// Collects the sets with this tag below `parent`. A set with a rule has the lowest precedence
    /// if it holds a resource's parameters, which may be required, and is left out otherwise.
    pub fn of(parent: Element<'c>, tag: &str) -> Self {
        let mut sets: Vec<Element<'c>> = parent.children(&[tag]).into_iter().filter_map(Element::resolve).collect();
        let score = |set: &Element<'c>| set.get("score").and_then(super::values::score).unwrap_or(0);
        sets.sort_by_cached_key(|set| (set.child("rule").is_some(), -score(set)));
        let mut pairs = Vec::new();
        for set in sets {
            if let Some(rule) = set.child("rule") {
                if tag != "instance_attributes" || parent.tag() == "node" {
                    set.note_tree(Outcome::LeftOut, "settings that depend on a rule are not supported");
                    continue;
                }
                let text = "the rule is ignored, so its settings apply at all times and on all nodes, unless a set \
                            without a rule overrides them";
                rule.note_tree(Outcome::Changed, text);
            }
            for element in set.peek_children().filter(|child| child.tag() == "nvpair") {
                let Some(pair) = element.resolve() else { continue };
                let (name, value) = (pair.peek("name").unwrap_or_default(), pair.peek("value").unwrap_or_default());
                pairs.push(Nvpair { name, value, element });
            }
        }
        Self(pairs)
    }

    /// Appends pairs with lower precedence.
    #[must_use]
    pub fn or(mut self, defaults: &Self) -> Self {
        self.0.extend(&defaults.0);
        self
    }

    /// Reads the effective pair with the first of these names that is set. The pairs that it
    /// overrides count as used too, because they have no effect in Pacemaker either.
    pub fn find(&self, names: &[&str]) -> Option<Nvpair<'c>> {
        let found = names.iter().find_map(|name| self.0.iter().find(|pair| pair.name == *name))?;
        for pair in self.0.iter().filter(|pair| pair.name == found.name) {
            pair.element.mark_attributes_used();
        }
        Some(*found)
    }

    /// Reads a value.
    pub fn get(&self, names: &[&str]) -> Option<&'c str> {
        self.find(names).map(|pair| pair.value)
    }

    /// Returns a value without marking it as used.
    pub fn peek(&self, names: &[&str]) -> Option<&'c str> {
        names.iter().find_map(|name| self.0.iter().find(|pair| pair.name == *name)).map(|pair| pair.value)
    }

    /// Reads the effective pairs that `wanted` selects.
    pub fn take(&self, wanted: impl Fn(&Nvpair<'c>) -> bool) -> Vec<Nvpair<'c>> {
        let mut seen = HashSet::new();
        let selected = self.0.iter().filter(|pair| wanted(pair));
        let marked = selected.map(|pair| Nvpair { element: pair.element.mark_attributes_used(), ..*pair });
        marked.filter(|pair| seen.insert(pair.name)).collect()
    }
}
