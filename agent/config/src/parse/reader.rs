//! Reads a parsed TOML table key by key. The reader checks types, keeps spans, and reports the keys
//! that were never read as unknown.

use std::ops::Range;

use toml::de::{DeTable, DeValue};

use crate::{
    parse::diagnostic::Topic,
    parse::{
        aliases::{self, Alias},
        diagnostic::Diagnostics,
    },
};

/// A value and its location in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located<T> {
    pub value: T,
    /// The byte range in the file.
    pub span: Range<usize>,
}

impl<T> Located<T> {
    /// Returns another value with the same span.
    pub fn with<U>(&self, value: U) -> Located<U> {
        Located { value, span: self.span.clone() }
    }
}

/// A value whose type is not known yet.
pub type Value<'t, 'i> = Located<&'t DeValue<'i>>;

/// A table, with its name for messages and the keys that have been read so far.
pub struct Table<'t, 'i> {
    name: String,
    span: Range<usize>,
    entries: &'t DeTable<'i>,
    known_keys: Vec<&'static str>,
    lenient: bool,
}

impl<'t, 'i> Table<'t, 'i> {
    /// Returns the table of the whole file.
    pub fn root(entries: &'t DeTable<'i>) -> Self {
        Self { name: "the file".into(), span: 0..0, entries, known_keys: Vec::new(), lenient: false }
    }

    /// Returns the span of the table's header.
    pub fn span(&self) -> &Range<usize> {
        &self.span
    }

    pub fn inner(&self) -> &'t DeTable<'i> {
        self.entries
    }

    /// Returns a table with the same name and span but other entries, none of which has been read.
    pub fn with<'s>(&self, entries: &'s DeTable<'i>) -> Table<'s, 'i> {
        Table {
            name: self.name.clone(),
            span: self.span.clone(),
            entries,
            known_keys: Vec::new(),
            lenient: self.lenient,
        }
    }

    /// Reads a value of any type.
    pub fn any(&mut self, key: &'static str) -> Option<Value<'t, 'i>> {
        if !self.known_keys.contains(&key) {
            self.known_keys.push(key);
        }
        let value = self.entries.get(key)?;
        Some(Located { value: value.get_ref(), span: value.span() })
    }

    /// Returns the name under which this table sets a key that has two names, and reports an error
    /// if it sets both.
    pub(crate) fn key_name(&mut self, m: &mut Diagnostics<'_>, alias: Alias) -> &'static str {
        let Alias { name, old_name } = alias;
        match (self.any(name), self.any(old_name)) {
            (Some(_), Some(old)) => {
                let message = format!("`{old_name}` is another name for `{name}`, and both are set");
                m.error(&old.span, message, format!("remove `{old_name}`"));
                name
            }
            (None, Some(_)) => old_name,
            (_, None) => name,
        }
    }

    pub fn string(&mut self, m: &mut Diagnostics<'_>, key: &'static str) -> Option<Located<String>> {
        self.any(key).and_then(|v| as_string(m, &self.name, key, &v))
    }

    /// Reads a required string. `help` is shown if the key is missing.
    pub fn required(&mut self, m: &mut Diagnostics<'_>, key: &'static str, help: &str) -> Option<Located<String>> {
        if !self.entries.contains_key(key) {
            self.missing(m, key, help);
        }
        self.string(m, key)
    }

    /// Reports that a required key is missing.
    pub fn missing(&self, m: &mut Diagnostics<'_>, key: &str, help: &str) {
        m.about(Topic::MissingKey, |m| m.error(&self.span, format!("{} is missing `{key}`", self.name), help));
    }

    /// Reads an integer between `low` and `high`, inclusive.
    pub fn integer(&mut self, m: &mut Diagnostics<'_>, key: &'static str, low: i64, high: i64) -> Option<Located<i64>> {
        let value = self.any(key)?;
        as_integer(m, &format!("`{key}`"), &value, low, high)
    }

    pub fn boolean(&mut self, m: &mut Diagnostics<'_>, key: &'static str) -> Option<Located<bool>> {
        let v = self.any(key)?;
        match v.value {
            DeValue::Boolean(b) => Some(v.with(*b)),
            other => {
                m.error(
                    &v.span,
                    wrong_type(&format!("`{key}`"), "true or false", other),
                    format!("use `{key} = true` or `{key} = false`"),
                );
                None
            }
        }
    }

    /// Reads a list of strings. Returns `None` if the key is missing or is not a list.
    pub fn strings(
        &mut self,
        m: &mut Diagnostics<'_>,
        key: &'static str,
        example: &str,
    ) -> Option<Located<Vec<Located<String>>>> {
        let v = self.any(key)?;
        let DeValue::Array(items) = v.value else {
            m.error(
                &v.span,
                wrong_type(&format!("`{key}`"), "a list of strings", v.value),
                format!("use `{key} = {example}`"),
            );
            return None;
        };
        let read = |item: &toml::Spanned<DeValue<'i>>| {
            let item = Located { value: item.get_ref(), span: item.span() };
            as_string(m, &self.name, key, &item).map(|s| Located { value: s.value, span: item.span })
        };
        Some(v.with(items.iter().filter_map(read).collect()))
    }

    /// Reads a `[key]` section.
    pub fn table(&mut self, m: &mut Diagnostics<'_>, key: &'static str) -> Option<Table<'t, 'i>> {
        let v = self.any(key)?;
        self.as_table(m, format!("[{key}]"), &v, &format!("use a `[{key}]` section"))
    }

    /// Reads an inline table, `key = { … }`.
    pub fn inline_table(&mut self, m: &mut Diagnostics<'_>, key: &'static str, example: &str) -> Option<Table<'t, 'i>> {
        let v = self.any(key)?;
        self.as_table(m, key.to_owned(), &v, &format!("use `{key} = {example}`"))
    }

    /// Reads the `[[key]]` sections. `header` is the full header, for messages.
    pub fn tables(&mut self, m: &mut Diagnostics<'_>, key: &'static str, header: &str) -> Vec<Table<'t, 'i>> {
        let Some(v) = self.any(key) else {
            return Vec::new();
        };
        let DeValue::Array(items) = v.value else {
            let help = section_help(header, v.value);
            m.error(&v.span, wrong_type(&format!("`{key}`"), "a list of sections", v.value), help);
            return Vec::new();
        };
        let read = |item: &'t toml::Spanned<DeValue<'i>>| {
            let item = Located { value: item.get_ref(), span: item.span() };
            self.as_table(m, format!("[[{header}]]"), &item, &section_help(header, item.value))
        };
        items.iter().filter_map(read).collect()
    }

    /// Suppresses errors about unknown keys, for a table whose valid keys cannot be determined.
    pub fn allow_unknown_keys(&mut self) {
        self.lenient = true;
    }

    /// Returns all entries, for a table whose keys are chosen by the user.
    pub fn entries(&self) -> Vec<(Located<String>, Value<'t, 'i>)> {
        let entry = |(k, v): (&toml::Spanned<std::borrow::Cow<'i, str>>, &'t toml::Spanned<DeValue<'i>>)| {
            (Located { value: k.get_ref().to_string(), span: k.span() }, Located { value: v.get_ref(), span: v.span() })
        };
        self.entries.iter().map(entry).collect()
    }

    fn as_table(&self, m: &mut Diagnostics<'_>, name: String, v: &Value<'t, 'i>, help: &str) -> Option<Table<'t, 'i>> {
        match v.value {
            DeValue::Table(entries) => {
                Some(Table { name, span: v.span.clone(), entries, known_keys: Vec::new(), lenient: false })
            }
            other => {
                m.error(&v.span, wrong_type(&format!("`{name}`"), "a section", other), help);
                None
            }
        }
    }

    /// Reports the keys that were never read as unknown.
    pub fn finish(self, m: &mut Diagnostics<'_>) {
        if self.lenient {
            return;
        }
        for (key, _) in self.entries.iter() {
            let given = key.get_ref().as_ref();
            if !self.known_keys.contains(&given) {
                let names = || self.known_keys.iter().copied().filter(|key| !aliases::is_old_name(key));
                let hint = m.hint(given, names());
                let known = names().collect::<Vec<_>>().join(", ");
                m.error(
                    &key.span(),
                    format!("unknown key `{given}` in {}{hint}", self.name),
                    format!("valid keys: {known}"),
                );
            }
        }
    }
}

pub fn as_string(m: &mut Diagnostics<'_>, table: &str, key: &str, v: &Value<'_, '_>) -> Option<Located<String>> {
    match v.value {
        DeValue::String(s) => Some(v.with(s.to_string())),
        other => {
            let help = match other {
                DeValue::Integer(n) if is_duration(key) => {
                    // The lease settings are fractions of a second.
                    let (unit, others) = if table == "[cluster]" && ["lease", "interval"].contains(&key) {
                        ("ms", "\"us\", \"s\"")
                    } else {
                        ("s", "\"ms\", \"m\", \"h\"")
                    };
                    format!("use a quoted number with a unit, such as `{key} = \"{n}{unit}\"` (other units: {others})")
                }
                _ => "put it in double quotes".to_owned(),
            };
            m.error(&v.span, wrong_type(&format!("`{key}` in {table}"), "a string", other), help);
            None
        }
    }
}

fn is_duration(key: &str) -> bool {
    ["timeout", "interval", "delay", "lease", "window"].iter().any(|end| key.ends_with(end))
}

/// Returns the help text for a value where a section is expected. A bare address is repeated in the
/// suggestion.
fn section_help(header: &str, found: &DeValue<'_>) -> String {
    match found {
        DeValue::String(address) if header == "group.vip" => {
            format!("use a `[[{header}]]` section that contains `address = \"{}\"`", address.escape_debug())
        }
        _ => format!("use one `[[{header}]]` section per entry"),
    }
}

/// Converts a value to an integer between `low` and `high`, inclusive.
pub(crate) fn as_integer(
    m: &mut Diagnostics<'_>,
    what: &str,
    v: &Value<'_, '_>,
    low: i64,
    high: i64,
) -> Option<Located<i64>> {
    let help = format!("use an unquoted integer from {low} to {high}");
    let DeValue::Integer(n) = v.value else {
        m.error(&v.span, wrong_type(what, "an integer", v.value), help);
        return None;
    };
    match i64::from_str_radix(n.as_str(), n.radix()) {
        Ok(n) if (low..=high).contains(&n) => Some(v.with(n)),
        _ => {
            m.error(&v.span, format!("{what} is out of range: {n}"), help);
            None
        }
    }
}

/// Returns a message such as "x must be a string, but is an integer".
fn wrong_type(what: &str, wanted: &str, found: &DeValue<'_>) -> String {
    let found = match found {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "an integer",
        DeValue::Float(_) => "a decimal number",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a section",
    };
    format!("{what} must be {wanted}, but is {found}")
}
