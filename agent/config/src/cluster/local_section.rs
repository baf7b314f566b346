//! Writes the `[this]` section into a configuration that was copied from another member, and leaves
//! every other byte unchanged.

use std::ops::Range;

use toml::{
    Value,
    de::{DeTable, DeValue},
};

use crate::parse::aliases;

/// Returns `text` with `name` and the given settings in `[this]`. The result is not validated.
pub fn with_local_section(text: &str, name: &str, settings: &[(String, String)]) -> String {
    let name = [("name".to_owned(), name.to_owned())];
    let mut text = text.to_owned();
    for (key, value) in name.iter().chain(settings) {
        text = set_key(&text, key, &to_toml_value(value));
    }
    text
}

/// Formats a value as TOML: integers and booleans unchanged, and everything else as a string.
fn to_toml_value(value: &str) -> String {
    match value.parse::<i64>() {
        Ok(number) => number.to_string(),
        Err(_) if matches!(value, "true" | "false") => value.to_owned(),
        Err(_) => Value::String(value.to_owned()).to_string(),
    }
}

fn set_key(text: &str, key: &str, value: &str) -> String {
    let (document, _errors) = DeTable::parse_recoverable(text);
    let splice = |at: Range<usize>, new: &str| match (text.get(..at.start), text.get(at.end..)) {
        (Some(before), Some(after)) => format!("{before}{new}{after}"),
        _ => text.to_owned(),
    };
    let Some(this) = document.get_ref().get("this") else {
        // The order of sections does not matter, so append the new one.
        return format!("{}\n\n[this]\n{key} = {value}\n", text.trim_end());
    };
    let DeValue::Table(entries) = this.get_ref() else { return text.to_owned() };
    if let Some(old) = entries.get(key).or_else(|| entries.get(aliases::other_name(key)?)) {
        return splice(old.span(), value);
    }
    let header = this.span().end.min(text.len());
    let line = text.get(header..).and_then(|rest| rest.find('\n')).map_or(text.len(), |end| header + end);
    splice(line..line, &format!("\n{key} = {value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(text: &str, name: &str, settings: &[(&str, &str)]) -> String {
        let settings: Vec<_> = settings.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        with_local_section(text, name, &settings)
    }

    #[test]
    fn only_the_this_section_changes() {
        let text = "[cluster]\nname = \"lb\" # lb1\n\n[this] # mine\n# Who.\nname = \"lb1\" # the first\nrealtime = true\n\n[[voter]]\nname = \"lb1\"\n";
        let changed = own(text, "lb2", &[("realtime", "false"), ("metrics", "10.0.0.2:9420")]);
        let wanted = text.replace("= \"lb1\" # the", "= \"lb2\" # the").replace("true", "false");
        assert_eq!(changed, wanted.replace("# mine\n", "# mine\nmetrics = \"10.0.0.2:9420\"\n"));
    }

    #[test]
    fn missing_this_section_is_added() {
        assert_eq!(
            own("[cluster]\nname = \"lb\"\n", "lb2", &[]),
            "[cluster]\nname = \"lb\"\n\n[this]\nname = \"lb2\"\n"
        );
        assert_eq!(own("[this]", "lb2", &[("starts_at_once", "4")]), "[this]\nstarts_at_once = 4\nname = \"lb2\"");
        assert_eq!(own("[this]\nname = \"a\"", "x\"y", &[]), "[this]\nname = 'x\"y'");
    }
}
