//! Writes a machine's own part, `[this]`, into a configuration that comes from another machine; every other byte stays as it is.

use std::ops::Range;

use toml::{
    Value,
    de::{DeTable, DeValue},
};

use super::aliases;

/// The text with `name` in `[this]`, and further keys there. Whether the result makes sense is for the check to find out.
pub fn with_own(text: &str, name: &str, settings: &[(String, String)]) -> String {
    let name = [("name".to_owned(), name.to_owned())];
    let mut text = text.to_owned();
    for (key, value) in name.iter().chain(settings) {
        text = with(&text, key, &written(value));
    }
    text
}

/// As TOML has it: numbers, `true` and `false` as they are, all else as a string.
fn written(value: &str) -> String {
    match value.parse::<i64>() {
        Ok(number) => number.to_string(),
        Err(_) if matches!(value, "true" | "false") => value.to_owned(),
        Err(_) => Value::String(value.to_owned()).to_string(),
    }
}

fn with(text: &str, key: &str, value: &str) -> String {
    let (document, _errors) = DeTable::parse_recoverable(text);
    let splice = |at: Range<usize>, new: &str| match (text.get(..at.start), text.get(at.end..)) {
        (Some(before), Some(after)) => format!("{before}{new}{after}"),
        _ => text.to_owned(),
    };
    let Some(this) = document.get_ref().get("this") else {
        // A section may stand anywhere.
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
        with_own(text, name, &settings)
    }

    #[test]
    fn only_the_own_part_changes() {
        let text = "[cluster]\nname = \"lb\" # lb1\n\n[this] # mine\n# Who.\nname = \"lb1\" # the first\nrealtime = true\n\n[[voter]]\nname = \"lb1\"\n";
        let changed = own(text, "lb2", &[("realtime", "false"), ("metrics", "10.0.0.2:9420")]);
        let wanted = text.replace("= \"lb1\" # the", "= \"lb2\" # the").replace("true", "false");
        assert_eq!(changed, wanted.replace("# mine\n", "# mine\nmetrics = \"10.0.0.2:9420\"\n"));
    }

    #[test]
    fn a_part_that_is_missing_is_added() {
        assert_eq!(
            own("[cluster]\nname = \"lb\"\n", "lb2", &[]),
            "[cluster]\nname = \"lb\"\n\n[this]\nname = \"lb2\"\n"
        );
        assert_eq!(own("[this]", "lb2", &[("starts_at_once", "4")]), "[this]\nstarts_at_once = 4\nname = \"lb2\"");
        assert_eq!(own("[this]\nname = \"a\"", "x\"y", &[]), "[this]\nname = 'x\"y'");
    }
}
