//! Rejects the placeholders that `baton import` writes for values that it cannot know.

use std::ops::Range;

use toml::de::{DeTable, DeValue};

use crate::parse::diagnostic::Diagnostics;

/// The placeholder text, which can be followed by a number.
const TODO: &str = "TODO";

/// Reports each placeholder, unless its line already has an error, which explains what belongs
/// there.
pub(crate) fn check(document: &DeTable<'_>, m: &mut Diagnostics<'_>) {
    let mut places = Vec::new();
    for (key, value) in document {
        find(key.get_ref(), &key.span(), &mut places);
        visit(value.get_ref(), &value.span(), &mut places);
    }
    places.sort_by_key(|(_, span)| span.start);
    for (text, span) in places {
        if !m.has_entry_on_line_of(&span) {
            m.error(&span, format!("\"{text}\" is a placeholder"), "replace it with the real value");
        }
    }
}

fn visit(value: &DeValue<'_>, span: &Range<usize>, places: &mut Vec<(String, Range<usize>)>) {
    match value {
        DeValue::String(text) => find(text, span, places),
        DeValue::Array(values) => values.iter().for_each(|value| visit(value.get_ref(), &value.span(), places)),
        DeValue::Table(entries) => entries.iter().for_each(|(key, value)| {
            find(key.get_ref(), &key.span(), places);
            visit(value.get_ref(), &value.span(), places);
        }),
        _ => {}
    }
}

fn find(text: &str, span: &Range<usize>, places: &mut Vec<(String, Range<usize>)>) {
    let rest = text.strip_prefix(TODO).map(|rest| rest.trim_start_matches('-'));
    if rest.is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_digit())) {
        places.push((text.to_owned(), span.clone()));
    }
}
