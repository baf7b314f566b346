//! Expands `names` in `[[group]]`, which defines several similar groups in one section. In the
//! section's strings, `{name}` is replaced by each group's name.

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::{
    group::GROUPS_MAX,
    parse::{
        diagnostic::Diagnostics,
        reader::{Located, Table},
    },
};

const NAME_PLACEHOLDER: &str = "{name}";
/// The limit for one section, repeated for all its names.
const EXPANDED_BYTES_MAX: usize = 1 << 20;
/// What quotes, brackets and separators add to a value.
const ENTRY_BYTES: usize = 8;

/// Reads a section once, or once per entry of `names` as if it had that `name`. All values keep
/// their spans in the file.
pub(crate) fn expand<T>(
    mut section: Table<'_, '_>,
    m: &mut Diagnostics<'_>,
    mut read: impl FnMut(Table<'_, '_>, &mut Diagnostics<'_>) -> T,
) -> Vec<T> {
    let Some(given) = section.any("names") else { return vec![read(section, m)] };
    if let Some(name) = section.any("name") {
        m.error(
            &name.span,
            "the section has both `name` and `names`",
            "use `name` for one group, or `names` for several",
        );
    }
    let Some(names) = section.strings(m, "names", "[\"web1\", \"web2\"]") else { return Vec::new() };
    if names.value.is_empty() {
        m.error(
            &given.span,
            "`names` is empty, so the section defines no group",
            "list the groups, or remove the section",
        );
    }
    let longest = names.value.iter().map(|name| name.value.len()).max().unwrap_or(0);
    let bytes = expanded_size(section.inner(), longest).saturating_mul(names.value.len());
    if names.value.len() > GROUPS_MAX || bytes > EXPANDED_BYTES_MAX {
        let help = format!("a cluster has at most {GROUPS_MAX} groups; use fewer names, or a shorter section");
        m.error(&given.span, "the section is too large when it is repeated for each name", help);
        return Vec::new();
    }
    let one = |name: &Located<String>| {
        let mut entries = section.inner().clone();
        entries.remove("names");
        substitute(&mut entries, &name.value);
        let key = Spanned::new(name.span.clone(), "name".into());
        entries.insert(key, Spanned::new(name.span.clone(), DeValue::String(name.value.clone().into())));
        read(section.with(&entries), m)
    };
    names.value.iter().map(one).collect()
}

/// Estimates the size of a table in bytes, if each `{name}` expands to `name_bytes` bytes.
fn expanded_size(entries: &DeTable<'_>, name_bytes: usize) -> usize {
    let sections = entries.iter().filter(|(key, _)| key.get_ref() != "names");
    sections.map(|(key, value)| key.get_ref().len() + size_of_value(value, name_bytes)).sum()
}

fn size_of_value(value: &Spanned<DeValue<'_>>, name_bytes: usize) -> usize {
    ENTRY_BYTES
        + match value.get_ref() {
            DeValue::String(text) => text.len() + text.matches(NAME_PLACEHOLDER).count() * name_bytes,
            DeValue::Array(items) => items.iter().map(|item| size_of_value(item, name_bytes)).sum(),
            DeValue::Table(entries) => expanded_size(entries, name_bytes),
            _ => 0,
        }
}

fn substitute(entries: &mut DeTable<'_>, name: &str) {
    entries.iter_mut().for_each(|(_, value)| substitute_value(value, name));
}

fn substitute_value(value: &mut Spanned<DeValue<'_>>, name: &str) {
    match value.get_mut() {
        DeValue::String(text) if text.contains(NAME_PLACEHOLDER) => *text = text.replace(NAME_PLACEHOLDER, name).into(),
        DeValue::Array(items) => items.iter_mut().for_each(|item| substitute_value(item, name)),
        DeValue::Table(entries) => substitute(entries, name),
        _ => {}
    }
}
