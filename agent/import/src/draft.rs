//! An in-memory Baton configuration and its rendering as TOML.

use std::fmt::{self, Write as _};

/// A group with more VIPs, routes or rules than this lists them in an array, one per line.
const SECTIONS_MAX: usize = 2;
/// The maximum length of a comment line.
const WIDTH: usize = 100;

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Text(String),
    Number(i64),
    Flag(bool),
    List(Vec<String>),
    /// An inline table, such as per-node values or agent parameters.
    Table(Vec<(String, Value)>),
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Self {
        Self::Flag(flag)
    }
}

impl<const N: usize> From<[&str; N]> for Value {
    fn from(words: [&str; N]) -> Self {
        Self::List(words.map(str::to_owned).into())
    }
}

impl From<Vec<String>> for Value {
    fn from(words: Vec<String>) -> Self {
        Self::List(words)
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(&quoted(text)),
            Self::Number(number) => write!(f, "{number}"),
            Self::Flag(flag) => write!(f, "{flag}"),
            Self::List(words) => {
                let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
                write!(f, "[{}]", words.join(", "))
            }
            Self::Table(entries) => {
                let entries: Vec<String> =
                    entries.iter().map(|(key, value)| format!("{} = {value}", bare(key))).collect();
                write!(f, "{{ {} }}", entries.join(", "))
            }
        }
    }
}

/// Quotes `text` as a single-line TOML string, so that input cannot inject TOML.
fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            c if c.is_control() => write!(quoted, "\\u{:04X}", u32::from(c)).unwrap_or_default(),
            c => quoted.push(c),
        }
    }
    quoted.push('"');
    quoted
}

/// Returns `key` as a TOML key, quoted if necessary.
fn bare(key: &str) -> String {
    let plain = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if plain { key.to_owned() } else { quoted(key) }
}

/// A TOML table and the comments above it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Section {
    /// One entry per paragraph.
    pub comments: Vec<String>,
    /// The keys, in output order.
    pub keys: Vec<(&'static str, Value)>,
}

impl Section {
    /// Appends a key.
    #[must_use]
    pub fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.keys.push((key, value.into()));
        self
    }

    /// Appends a comment.
    #[must_use]
    pub fn comment(mut self, comment: impl Into<String>) -> Self {
        self.comments.push(comment.into());
        self
    }

    /// Returns the value of `key` if it is a string.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.keys.iter().find_map(|(known, value)| match value {
            Value::Text(text) if *known == key => Some(text.as_str()),
            _ => None,
        })
    }

    fn write(&self, header: &str, to: &mut String) {
        to.push('\n');
        self.comments.iter().for_each(|comment| comment_lines(comment, to));
        writeln!(to, "{header}").unwrap_or_default();
        self.keys.iter().for_each(|(key, value)| writeln!(to, "{key} = {value}").unwrap_or_default());
    }

    fn inline(&self) -> String {
        let keys: Vec<String> = self.keys.iter().map(|(key, value)| format!("{key} = {value}")).collect();
        format!("{{ {} }}", keys.join(", "))
    }
}

/// Appends `text` as a comment, wrapped at [`WIDTH`].
fn comment_lines(text: &str, to: &mut String) {
    let mut line = String::from("#");
    for word in text.split_whitespace() {
        if line.chars().count() + word.chars().count() >= WIDTH && line.len() > 3 {
            writeln!(to, "{line}").unwrap_or_default();
            line = String::from("#  ");
        }
        line.push(' ');
        line.extend(word.chars().filter(|c| !c.is_control()));
    }
    writeln!(to, "{line}").unwrap_or_default();
}

/// A `[[group]]` and its subtables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The keys of the group itself, starting with `name`.
    pub settings: Section,
    /// The subtables (`vip`, `resource` and so on), in output order.
    pub parts: Vec<(&'static str, Section)>,
}

impl Group {
    pub fn new(name: &str) -> Self {
        Self { settings: Section::default().with("name", name), parts: Vec::new() }
    }

    pub fn name(&self) -> &str {
        self.settings.text("name").unwrap_or_default()
    }

    /// Returns the subtables of one kind.
    pub fn sections<'g>(&'g self, kind: &'g str) -> impl Iterator<Item = &'g Section> {
        self.parts.iter().filter(move |(known, _)| *known == kind).map(|(_, section)| section)
    }

    pub fn add(&mut self, kind: &'static str, section: Section) {
        self.parts.push((kind, section));
    }

    fn write(&self, to: &mut String) {
        let plain =
            |kind| self.sections(kind).count() > SECTIONS_MAX && self.sections(kind).all(|s| s.comments.is_empty());
        self.settings.write("[[group]]", to);
        let lists: Vec<&str> = ["vip", "route", "rule"].into_iter().filter(|kind| plain(kind)).collect();
        for kind in &lists {
            writeln!(to, "{kind} = [").unwrap_or_default();
            self.sections(kind).for_each(|section| writeln!(to, "  {},", section.inline()).unwrap_or_default());
            to.push_str("]\n");
        }
        for (kind, section) in self.parts.iter().filter(|(kind, _)| !lists.contains(kind)) {
            section.write(&format!("[[group.{kind}]]"), to);
        }
    }
}

/// A whole configuration file.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The comments at the top of the file.
    pub comments: Vec<String>,
    /// `[cluster]`
    pub cluster: Section,
    /// `[[voter]]`
    pub voters: Vec<Section>,
    /// Other top-level arrays of tables, such as fence devices.
    pub others: Vec<(&'static str, Section)>,
    /// `[[group]]`
    pub groups: Vec<Group>,
}

impl Draft {
    /// Renders the configuration.
    pub fn text(&self) -> String {
        let mut text = String::new();
        self.comments.iter().for_each(|comment| comment_lines(comment, &mut text));
        self.cluster.write("[cluster]", &mut text);
        self.voters.iter().for_each(|voter| voter.write("[[voter]]", &mut text));
        self.others.iter().for_each(|(kind, section)| section.write(&format!("[[{kind}]]"), &mut text));
        self.groups.iter().for_each(|group| group.write(&mut text));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_produce_valid_toml() {
        let odd = "a\"]\n[x]\ty\\\u{1}\u{7f}ü";
        let mut group = Group::new("web");
        group.settings =
            group.settings.comment("one\n[two] three").with("prefer", Value::Table(vec![("lb.1".into(), 5.into())]));
        for last in 1..4 {
            group.add("vip", Section::default().with("address", format!("192.0.2.{last}/24")));
        }
        group.add("track", Section::default().with("name", odd).with("command", vec![odd.to_owned()]));
        let draft = Draft { groups: vec![group], ..Draft::default() };
        let read: toml::Table = draft.text().parse().unwrap_or_else(|e| panic!("{e}\n{}", draft.text()));
        let group = &read["group"][0];
        assert_eq!(group["prefer"]["lb.1"].as_integer(), Some(5));
        assert_eq!(group["vip"].as_array().map(Vec::len), Some(3));
        assert_eq!(
            (group["track"][0]["name"].as_str(), group["track"][0]["command"][0].as_str()),
            (Some(odd), Some(odd))
        );
    }

    #[test]
    fn long_comments_wrap_at_word_boundaries() {
        let mut text = String::new();
        comment_lines(&"word ".repeat(60), &mut text);
        assert!(text.lines().count() > 1 && text.lines().all(|l| l.starts_with('#') && l.len() < WIDTH + 1), "{text}");
    }
}
