//! Reads a parsed TOML table key by key: types are checked, places are kept, and keys that nobody asked for are reported.

use std::ops::Range;

use toml::de::{DeTable, DeValue};

use super::{
    aliases::{self, Alias},
    diagnostic::Mistakes,
};

/// A value and its place in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct At<T> {
    /// The value.
    pub value: T,
    /// Its bytes in the file.
    pub span: Range<usize>,
}

impl<T> At<T> {
    /// Another value at the same place.
    pub fn with<U>(&self, value: U) -> At<U> {
        At { value, span: self.span.clone() }
    }
}

/// A value whose type is not known yet.
pub(super) type Value<'t, 'i> = At<&'t DeValue<'i>>;

/// One table, with its name for messages and the keys asked for so far.
pub(super) struct Table<'t, 'i> {
    name: String,
    span: Range<usize>,
    entries: &'t DeTable<'i>,
    asked: Vec<&'static str>,
    lenient: bool,
}

impl<'t, 'i> Table<'t, 'i> {
    /// The whole file.
    pub fn root(entries: &'t DeTable<'i>) -> Self {
        Self { name: "the file".into(), span: 0..0, entries, asked: Vec::new(), lenient: false }
    }

    /// Where the table is: its header.
    pub fn span(&self) -> &Range<usize> {
        &self.span
    }

    /// What is in it.
    pub fn inner(&self) -> &'t DeTable<'i> {
        self.entries
    }

    /// Other entries at the same place; no key was asked for yet.
    pub fn with<'s>(&self, entries: &'s DeTable<'i>) -> Table<'s, 'i> {
        Table { name: self.name.clone(), span: self.span.clone(), entries, asked: Vec::new(), lenient: self.lenient }
    }

    /// The value of a key, whatever its type.
    pub fn any(&mut self, key: &'static str) -> Option<Value<'t, 'i>> {
        if !self.asked.contains(&key) {
            self.asked.push(key);
        }
        let value = self.entries.get(key)?;
        Some(At { value: value.get_ref(), span: value.span() })
    }

    /// Returns the name under which this table sets a key that has two names, and reports an error if it sets both.
    pub fn key_name(&mut self, m: &mut Mistakes<'_>, alias: Alias) -> &'static str {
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

    /// A string.
    pub fn string(&mut self, m: &mut Mistakes<'_>, key: &'static str) -> Option<At<String>> {
        self.any(key).and_then(|v| as_string(m, &self.name, key, &v))
    }

    /// A string that must be there. `help` says what would be right.
    pub fn required(&mut self, m: &mut Mistakes<'_>, key: &'static str, help: &str) -> Option<At<String>> {
        if !self.entries.contains_key(key) {
            self.missing(m, key, help);
        }
        self.string(m, key)
    }

    /// Reports a key that must be there and is not.
    pub fn missing(&self, m: &mut Mistakes<'_>, key: &str, help: &str) {
        m.error(&self.span, format!("{} is missing `{key}`", self.name), help);
    }

    /// A whole number within bounds.
    pub fn integer(&mut self, m: &mut Mistakes<'_>, key: &'static str, low: i64, high: i64) -> Option<At<i64>> {
        let value = self.any(key)?;
        as_integer(m, &format!("`{key}`"), &value, low, high)
    }

    /// `true` or `false`.
    pub fn boolean(&mut self, m: &mut Mistakes<'_>, key: &'static str) -> Option<At<bool>> {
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

    /// A list of strings; `None` if the key is not there.
    pub fn strings(&mut self, m: &mut Mistakes<'_>, key: &'static str, example: &str) -> Option<At<Vec<At<String>>>> {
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
            let item = At { value: item.get_ref(), span: item.span() };
            as_string(m, &self.name, key, &item).map(|s| At { value: s.value, span: item.span })
        };
        Some(v.with(items.iter().filter_map(read).collect()))
    }

    /// A table of its own.
    pub fn table(&mut self, m: &mut Mistakes<'_>, key: &'static str) -> Option<Table<'t, 'i>> {
        let v = self.any(key)?;
        self.as_table(m, format!("[{key}]"), &v, &format!("use a `[{key}]` section"))
    }

    /// A table as a value, `key = { … }`.
    pub fn table_at(&mut self, m: &mut Mistakes<'_>, key: &'static str, example: &str) -> Option<Table<'t, 'i>> {
        let v = self.any(key)?;
        self.as_table(m, key.to_owned(), &v, &format!("use `{key} = {example}`"))
    }

    /// A list of tables, `[[key]]`. `name` is what messages call one of them.
    pub fn tables(&mut self, m: &mut Mistakes<'_>, key: &'static str, header: &str) -> Vec<Table<'t, 'i>> {
        let Some(v) = self.any(key) else {
            return Vec::new();
        };
        let DeValue::Array(items) = v.value else {
            let help = section_help(header, v.value);
            m.error(&v.span, wrong_type(&format!("`{key}`"), "a list of sections", v.value), help);
            return Vec::new();
        };
        let read = |item: &'t toml::Spanned<DeValue<'i>>| {
            let item = At { value: item.get_ref(), span: item.span() };
            self.as_table(m, format!("[[{header}]]"), &item, &section_help(header, item.value))
        };
        items.iter().filter_map(read).collect()
    }

    /// Counts every key as asked for: what they are cannot be told.
    pub fn ask_all(&mut self) {
        self.lenient = true;
    }

    /// Every key of the table, as names given by the user (not checked against known keys).
    pub fn entries(&self) -> Vec<(At<String>, Value<'t, 'i>)> {
        let entry = |(k, v): (&toml::Spanned<std::borrow::Cow<'i, str>>, &'t toml::Spanned<DeValue<'i>>)| {
            (At { value: k.get_ref().to_string(), span: k.span() }, At { value: v.get_ref(), span: v.span() })
        };
        self.entries.iter().map(entry).collect()
    }

    fn as_table(&self, m: &mut Mistakes<'_>, name: String, v: &Value<'t, 'i>, help: &str) -> Option<Table<'t, 'i>> {
        match v.value {
            DeValue::Table(entries) => {
                Some(Table { name, span: v.span.clone(), entries, asked: Vec::new(), lenient: false })
            }
            other => {
                m.error(&v.span, wrong_type(&format!("`{name}`"), "a section", other), help);
                None
            }
        }
    }

    /// Reports the keys that nobody asked for.
    pub fn finish(self, m: &mut Mistakes<'_>) {
        for (key, _) in self.entries.iter().filter(|_| !self.lenient) {
            let given = key.get_ref().as_ref();
            if !self.asked.contains(&given) {
                let names = || self.asked.iter().copied().filter(|key| !aliases::is_old_name(key));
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

/// The string in a value.
pub(super) fn as_string(m: &mut Mistakes<'_>, table: &str, key: &str, v: &Value<'_, '_>) -> Option<At<String>> {
    match v.value {
        DeValue::String(s) => Some(v.with(s.to_string())),
        other => {
            let help = match other {
                DeValue::Integer(n) if is_duration(key) => {
                    // Those of the lease are a fraction of a second.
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

/// Whether a key of this name holds a duration.
fn is_duration(key: &str) -> bool {
    ["timeout", "interval", "delay", "lease", "window"].iter().any(|end| key.ends_with(end))
}

/// What to write where a section is expected: an address that stands there alone is shown in its place.
fn section_help(header: &str, found: &DeValue<'_>) -> String {
    match found {
        DeValue::String(address) if header == "group.vip" => {
            format!("use a `[[{header}]]` section that contains `address = \"{}\"`", address.escape_debug())
        }
        _ => format!("use one `[[{header}]]` section per entry"),
    }
}

/// The whole number in a value, within bounds.
pub(super) fn as_integer(m: &mut Mistakes<'_>, what: &str, v: &Value<'_, '_>, low: i64, high: i64) -> Option<At<i64>> {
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

/// "x must be a string, but is a whole number".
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
