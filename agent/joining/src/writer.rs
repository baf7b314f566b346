//! Writes a commented configuration file, for `baton cluster init` and `baton import`.

use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table};

use baton_host::wrap::wrap;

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

impl Value {
    /// Returns a table of values by node name, or a single string if all nodes have the same one.
    pub fn per_node(values: Vec<(String, String)>) -> Self {
        match values.first() {
            Some((_, first)) if values.iter().all(|(_, value)| value == first) => first.as_str().into(),
            _ => Self::Table(values.into_iter().map(|(node, value)| (node, value.into())).collect()),
        }
    }

    fn to_toml(&self) -> toml_edit::Value {
        match self {
            Self::Text(text) => text.into(),
            Self::Number(number) => (*number).into(),
            Self::Flag(flag) => (*flag).into(),
            Self::List(items) => items.iter().collect(),
            Self::Table(entries) => entries.iter().map(|(key, value)| (key, value.to_toml())).collect(),
        }
    }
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
    fn from(items: [&str; N]) -> Self {
        Self::List(items.map(str::to_owned).into())
    }
}

impl From<Vec<String>> for Value {
    fn from(items: Vec<String>) -> Self {
        Self::List(items)
    }
}

/// A TOML table and its comments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Section {
    /// The paragraphs above the header.
    pub comments: Vec<String>,
    /// The keys, in output order.
    pub keys: Vec<(&'static str, Value)>,
    key_comments: Vec<(&'static str, &'static str)>,
}

impl Section {
    /// Sets a key. An existing key keeps its position.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        match self.keys.iter_mut().find(|(known, _)| *known == key) {
            Some((_, old)) => *old = value.into(),
            None => self.keys.push((key, value.into())),
        }
    }

    #[must_use]
    pub fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.set(key, value);
        self
    }

    /// Sets a key with a comment above it.
    #[must_use]
    pub fn with_comment(mut self, key: &'static str, value: impl Into<Value>, comment: &'static str) -> Self {
        self.key_comments.push((key, comment));
        self.with(key, value)
    }

    /// Appends a paragraph above the header.
    #[must_use]
    pub fn comment(mut self, comment: impl Into<String>) -> Self {
        self.comments.push(comment.into());
        self
    }

    pub fn get(&self, key: &str) -> Option<&Value> {
        self.keys.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    /// Returns the value of `key` if it is a string.
    pub fn text(&self, key: &str) -> Option<&str> {
        if let Value::Text(text) = self.get(key)? { Some(text) } else { None }
    }

    fn to_table(&self) -> Table {
        let mut table: Table = self.keys.iter().map(|(key, value)| (*key, value.to_toml())).collect();
        table.decor_mut().set_prefix(format!("\n{}", comment_lines(&self.comments)));
        for (key, comment) in &self.key_comments {
            if let Some(mut key) = table.key_mut(key) {
                key.leaf_decor_mut().set_prefix(comment_lines(&[comment]));
            }
        }
        table
    }
}

/// Formats paragraphs as comments, wrapped at [`WIDTH`]. Control characters are removed, so that
/// input cannot end a comment.
fn comment_lines(paragraphs: &[impl AsRef<str>]) -> String {
    let mut text = String::new();
    for paragraph in paragraphs {
        let words: Vec<String> =
            paragraph.as_ref().split_whitespace().map(|word| word.replace(char::is_control, "")).collect();
        for line in wrap(&words.join(" "), WIDTH - "# ".len(), 2).split('\n') {
            text.extend([format!("# {line}").trim_end(), "\n"]);
        }
    }
    text
}

fn array_of_tables(tables: impl IntoIterator<Item = Table>) -> Item {
    Item::ArrayOfTables(tables.into_iter().collect::<ArrayOfTables>())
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

    fn to_table(&self) -> Table {
        let mut table = self.settings.to_table();
        for (kind, _) in &self.parts {
            if table.contains_key(kind) {
                continue;
            }
            let is_list = ["vip", "route", "rule"].contains(kind)
                && self.sections(kind).count() > SECTIONS_MAX
                && self.sections(kind).all(|section| section.comments.is_empty());
            let tables = self.sections(kind).map(Section::to_table);
            table.insert(kind, if is_list { one_per_line(tables) } else { array_of_tables(tables) });
        }
        table
    }
}

fn one_per_line(tables: impl Iterator<Item = Table>) -> Item {
    let line = |table: InlineTable| toml_edit::Value::from(table).decorated("\n  ", "");
    let mut array: Array = tables.map(Table::into_inline_table).map(line).collect();
    array.set_trailing_comma(true);
    array.set_trailing("\n");
    toml_edit::value(array)
}

/// A whole configuration file.
#[derive(Clone, Debug, Default)]
pub struct Document {
    /// The paragraphs at the top of the file.
    pub comments: Vec<String>,
    pub cluster: Section,
    /// `[this]`, which is omitted if it has no keys.
    pub this: Section,
    pub alerts: Vec<Section>,
    pub voters: Vec<Section>,
    pub fence_devices: Vec<Section>,
    pub groups: Vec<Group>,
    /// Groups that are written as comments at the end of the file.
    pub disabled_groups: Vec<Group>,
}

impl Document {
    pub fn render(&self) -> String {
        let sections = |sections: &[Section]| array_of_tables(sections.iter().map(Section::to_table));
        let groups = |groups: &[Group]| array_of_tables(groups.iter().map(Group::to_table));
        let mut document = DocumentMut::new();
        document.insert("cluster", Item::Table(self.cluster.to_table()));
        if !self.this.keys.is_empty() {
            document.insert("this", Item::Table(self.this.to_table()));
        }
        document.insert("alert", sections(&self.alerts));
        document.insert("voter", sections(&self.voters));
        document.insert("fence_device", sections(&self.fence_devices));
        document.insert("group", groups(&self.groups));
        let mut disabled = DocumentMut::new();
        disabled.insert("group", groups(&self.disabled_groups));
        let comment_out = |line: &str| if line.is_empty() { "\n".to_owned() } else { format!("# {line}\n") };
        let disabled: String = disabled.to_string().lines().map(comment_out).collect();
        format!("{}{document}{disabled}", comment_lines(&self.comments))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_characters_produce_valid_toml() {
        let odd = "a\"]\n[x]\ty\\\u{1}\u{7f}ü";
        let mut group = Group::new("web");
        let prefer = Value::Table(vec![("lb.1".into(), 5.into())]);
        group.settings = group.settings.comment("one\n[two] three").with("prefer", prefer);
        for last in 1..4 {
            group.add("vip", Section::default().with("address", format!("192.0.2.{last}/24")));
        }
        group.add("track", Section::default().with("name", odd).with("command", [odd]));
        let text =
            Document { groups: vec![group.clone()], disabled_groups: vec![group], ..Document::default() }.render();
        let read: toml::Table = text.parse().unwrap_or_else(|e| panic!("{e}\n{text}"));
        assert_eq!(read["group"].as_array().map(Vec::len), Some(1), "{text}");
        let group = &read["group"][0];
        assert_eq!(group["prefer"]["lb.1"].as_integer(), Some(5));
        assert_eq!(group["vip"].as_array().map(Vec::len), Some(3));
        assert_eq!(
            (group["track"][0]["name"].as_str(), group["track"][0]["command"][0].as_str()),
            (Some(odd), Some(odd))
        );
    }

    #[test]
    fn layout_has_comments_blank_lines_and_one_line_per_list_entry() {
        let mut group = Group::new("web");
        group.add("track", Section::default().with("command", ["/bin/true", "x"]));
        for address in ["a", "b", "c"] {
            group.add("vip", Section::default().with("address", address));
        }
        let document = Document {
            comments: vec!["Top.".into()],
            cluster: Section::default().comment("Above.").with_comment("name", "lb", "Key."),
            alerts: vec![Section::default().with("url", "x")],
            groups: vec![group],
            ..Document::default()
        };
        assert_eq!(
            document.render(),
            "# Top.\n\n# Above.\n[cluster]\n# Key.\nname = \"lb\"\n\n[[alert]]\nurl = \"x\"\n\n\
             [[group]]\nname = \"web\"\nvip = [\n  { address = \"a\" },\n  { address = \"b\" },\n  { address = \"c\" },\n]\n\n\
             [[group.track]]\ncommand = [\"/bin/true\", \"x\"]\n"
        );
    }

    #[test]
    fn long_comments_wrap_at_word_boundaries() {
        let text = comment_lines(&["word ".repeat(60)]);
        assert!(text.lines().count() > 1 && text.lines().all(|l| l.starts_with('#') && l.len() < WIDTH + 1), "{text}");
    }
}
