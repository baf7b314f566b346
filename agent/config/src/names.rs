//! `names` in `[[group]]`: one section for several groups that are alike. In its strings, `{name}` stands for the name of each.

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    diagnostic::Mistakes,
    groups::GROUPS_MAX,
    reader::{At, Table},
};

/// What stands for a group's name.
const NAME: &str = "{name}";
/// The limit for one section, repeated for all its names.
const EXPANDED_BYTES_MAX: usize = 1 << 20;
/// What quotes, brackets and separators add to a value.
const ENTRY_BYTES: usize = 8;

/// Reads a section once, or once for each of its `names`, as if it stood there so often with a `name`. All that comes of it keeps
/// its place in the file.
pub(super) fn each<T>(
    mut section: Table<'_, '_>,
    m: &mut Mistakes<'_>,
    mut read: impl FnMut(Table<'_, '_>, &mut Mistakes<'_>) -> T,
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
    let bytes = size(section.inner(), longest).saturating_mul(names.value.len());
    if names.value.len() > GROUPS_MAX || bytes > EXPANDED_BYTES_MAX {
        let help = format!("a cluster has at most {GROUPS_MAX} groups; use fewer names, or a shorter section");
        m.error(&given.span, "the section is too large when it is repeated for each name", help);
        return Vec::new();
    }
    let one = |name: &At<String>| {
        let mut entries = section.inner().clone();
        entries.remove("names");
        fill_in(&mut entries, &name.value);
        let key = Spanned::new(name.span.clone(), "name".into());
        entries.insert(key, Spanned::new(name.span.clone(), DeValue::String(name.value.clone().into())));
        read(section.with(&entries), m)
    };
    names.value.iter().map(one).collect()
}

/// About how many bytes of text a table stands for when each `{name}` becomes `name_bytes` long.
fn size(entries: &DeTable<'_>, name_bytes: usize) -> usize {
    let sections = entries.iter().filter(|(key, _)| key.get_ref() != "names");
    sections.map(|(key, value)| key.get_ref().len() + size_of_value(value, name_bytes)).sum()
}

fn size_of_value(value: &Spanned<DeValue<'_>>, name_bytes: usize) -> usize {
    ENTRY_BYTES
        + match value.get_ref() {
            DeValue::String(text) => text.len() + text.matches(NAME).count() * name_bytes,
            DeValue::Array(items) => items.iter().map(|item| size_of_value(item, name_bytes)).sum(),
            DeValue::Table(entries) => size(entries, name_bytes),
            _ => 0,
        }
}

fn fill_in(entries: &mut DeTable<'_>, name: &str) {
    entries.iter_mut().for_each(|(_, value)| fill_in_value(value, name));
}

fn fill_in_value(value: &mut Spanned<DeValue<'_>>, name: &str) {
    match value.get_mut() {
        DeValue::String(text) if text.contains(NAME) => *text = text.replace(NAME, name).into(),
        DeValue::Array(items) => items.iter_mut().for_each(|item| fill_in_value(item, name)),
        DeValue::Table(entries) => fill_in(entries, name),
        _ => {}
    }
}
