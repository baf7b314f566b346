//! A configuration of Baton as it is put together, and its text.

use std::fmt::{self, Write as _};

/// More addresses than this stand in one list, a line each.
const SECTIONS_MAX: usize = 2;
/// A comment's lines are as long as this, at most.
const WIDTH: usize = 100;

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string.
    Text(String),
    /// A whole number.
    Number(i64),
    /// True or false.
    Flag(bool),
    /// A list of strings.
    List(Vec<String>),
    /// A table on one line: one value a node, parameters.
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

/// A string of TOML, on one line: whatever is in the original cannot leave its quotes.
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

/// A key of TOML, in quotes where it needs them.
fn bare(key: &str) -> String {
    let plain = !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    if plain { key.to_owned() } else { quoted(key) }
}

/// Keys with their values, and what is said above them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Section {
    /// A paragraph each.
    pub comments: Vec<String>,
    /// In the order in which they are written.
    pub keys: Vec<(&'static str, Value)>,
}

impl Section {
    /// The same with one key more.
    #[must_use]
    pub fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.keys.push((key, value.into()));
        self
    }

    /// The same with one comment more.
    #[must_use]
    pub fn remark(mut self, comment: impl Into<String>) -> Self {
        self.comments.push(comment.into());
        self
    }

    /// What a key says, if it is a text.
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

/// One line a comment where it fits: what people wrote in the original may be of any length.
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

/// A `[[group]]`, and what belongs to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Its own keys; the first is its name.
    pub own: Section,
    /// The sections below it, `vip`, `resource` and so on, in the order in which they are written.
    pub parts: Vec<(&'static str, Section)>,
}

impl Group {
    /// One with a name.
    pub fn new(name: &str) -> Self {
        Self { own: Section::default().with("name", name), parts: Vec::new() }
    }

    /// Its name.
    pub fn name(&self) -> &str {
        self.own.text("name").unwrap_or_default()
    }

    /// Its sections of one kind.
    pub fn all<'g>(&'g self, kind: &'g str) -> impl Iterator<Item = &'g Section> {
        self.parts.iter().filter(move |(known, _)| *known == kind).map(|(_, section)| section)
    }

    /// Adds a section.
    pub fn add(&mut self, kind: &'static str, section: Section) {
        self.parts.push((kind, section));
    }

    fn write(&self, to: &mut String) {
        let plain = |kind| self.all(kind).count() > SECTIONS_MAX && self.all(kind).all(|s| s.comments.is_empty());
        self.own.write("[[group]]", to);
        let lists: Vec<&str> = ["vip", "route", "rule"].into_iter().filter(|kind| plain(kind)).collect();
        for kind in &lists {
            writeln!(to, "{kind} = [").unwrap_or_default();
            self.all(kind).for_each(|section| writeln!(to, "  {},", section.inline()).unwrap_or_default());
            to.push_str("]\n");
        }
        for (kind, section) in self.parts.iter().filter(|(kind, _)| !lists.contains(kind)) {
            section.write(&format!("[[group.{kind}]]"), to);
        }
    }
}

/// The whole file.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// What is said at the top.
    pub comments: Vec<String>,
    /// `[cluster]`
    pub cluster: Section,
    /// `[[voter]]`
    pub voters: Vec<Section>,
    /// Sections of their own beside these, such as fence devices.
    pub others: Vec<(&'static str, Section)>,
    /// `[[group]]`
    pub groups: Vec<Group>,
}

impl Draft {
    /// Its text.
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
    fn what_is_written_is_toml_whatever_the_original_says() {
        let odd = "a\"]\n[x]\ty\\\u{1}\u{7f}ü";
        let mut group = Group::new("web");
        group.own = group.own.remark("one\n[two] three").with("prefer", Value::Table(vec![("lb.1".into(), 5.into())]));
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
    fn long_comments_are_broken_between_words() {
        let mut text = String::new();
        comment_lines(&"word ".repeat(60), &mut text);
        assert!(text.lines().count() > 1 && text.lines().all(|l| l.starts_with('#') && l.len() < WIDTH + 1), "{text}");
    }
}
