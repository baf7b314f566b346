//! Readers for values that several sections and resource kinds share, such as durations, paths and
//! commands.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use toml::de::DeValue;

use crate::parse::{
    bytes,
    diagnostic::{Diagnostics, did_you_mean},
    duration,
    reader::{Located, Table, as_string},
};
use baton_types::ids::{MILLISECOND, Nanos};

/// The allowed range of `kill_after`. Anything shorter leaves a process no time to react.
const KILL_AFTER: (Nanos, Nanos) = (10 * MILLISECOND, 86_400_000 * MILLISECOND);

/// No useful process runs in less memory than this.
const MEMORY_MIN: u64 = 1 << 20;

/// Parses a duration within `bounds`, in nanoseconds.
pub fn check_duration(
    given: &Located<String>,
    key: &str,
    bounds: (Nanos, Nanos),
    m: &mut Diagnostics<'_>,
) -> Option<Nanos> {
    let (low, high) = bounds;
    let range = format!("from {} to {}", duration::show(low), duration::show(high));
    let Some(nanos) = duration::parse(&given.value) else {
        // For a bare number, suggest a unit that puts it in range.
        let number = given.value.trim().trim_end_matches(|c: char| !c.is_ascii_digit());
        let units = ["s", "ms", "m", "h"].map(|unit| format!("{number}{unit}"));
        let is_valid = |text: &&String| duration::parse(text).is_some_and(|nanos| (low..=high).contains(&nanos));
        let written = given.value.trim().ends_with("min").then_some(&units[2]).filter(|text| is_valid(text));
        let example = written.or_else(|| units.iter().find(is_valid)).cloned().unwrap_or_else(|| duration::show(low));
        m.error(
            &given.span,
            format!("invalid duration \"{}\" for `{key}`", given.value),
            format!("use a number and a unit, {range}, for example \"{example}\""),
        );
        return None;
    };
    if !(low..=high).contains(&nanos) {
        m.error(
            &given.span,
            format!("`{key}` is out of range: {}", duration::show(nanos)),
            format!("choose a duration {range}"),
        );
        return None;
    }
    Some(nanos)
}

/// Parses a key that has a fixed set of values. Returns the default of `T` if the key is not set.
pub fn choice<T: Copy + Default>(
    given: &Option<Located<String>>,
    key: &str,
    choices: &[(&'static str, T)],
    m: &mut Diagnostics<'_>,
) -> T {
    choice_or(given, key, choices, T::default(), m)
}

pub fn choice_or<T: Copy>(
    given: &Option<Located<String>>,
    key: &str,
    choices: &[(&'static str, T)],
    default: T,
    m: &mut Diagnostics<'_>,
) -> T {
    let Some(given) = given else { return default };
    match choices.iter().find(|(name, _)| *name == given.value) {
        Some((_, meaning)) => *meaning,
        None => {
            let known = || choices.iter().map(|(name, _)| *name);
            let hint = did_you_mean(&given.value, known());
            let help = known().map(|w| format!("`{key} = \"{w}\"`")).collect::<Vec<_>>().join(" or ");
            m.error(&given.span, format!("invalid value \"{}\" for `{key}`{hint}", given.value), format!("use {help}"));
            default
        }
    }
}

/// Checks that a path is absolute.
pub fn absolute(given: &Located<String>, key: &str, example: &str, m: &mut Diagnostics<'_>) -> PathBuf {
    if !Path::new(&given.value).is_absolute() {
        let message = format!("`{key}` must be an absolute path, but is \"{}\"", given.value);
        m.error(&given.span, message, format!("use a path such as \"{example}\""));
    }
    PathBuf::from(&given.value)
}

/// Reads the name or numeric ID of a user or group.
pub fn account(t: &mut Table<'_, '_>, key: &'static str, example: &str, m: &mut Diagnostics<'_>) -> Option<String> {
    let given = t.string(m, key)?;
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.@$".contains(c);
    if given.value.is_empty() || given.value.starts_with('-') || !given.value.chars().all(plain) {
        let message = format!("invalid {key} name \"{}\"", given.value.escape_debug());
        m.error(&given.span, message, format!("use a name or a numeric ID, such as `{key} = \"{example}\"`"));
    }
    Some(given.value)
}

/// Reads `kill_after`, in nanoseconds.
pub fn kill_after(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Nanos> {
    t.string(m, "kill_after").and_then(|d| check_duration(&d, "kill_after", KILL_AFTER, m))
}

/// Reads `memory`, in bytes.
pub fn memory(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<u64> {
    let given = t.string(m, "memory")?;
    let parsed = bytes::parse(&given.value);
    if parsed.is_none_or(|bytes| bytes < MEMORY_MIN) {
        let problem = if parsed.is_some() { "too small" } else { "not a valid size" };
        let help = "use an integer and a unit (KiB, MiB, GiB or TiB), such as `memory = \"512MiB\"`";
        m.error(&given.span, format!("memory limit \"{}\" is {problem}", given.value.escape_debug()), help);
        return None;
    }
    parsed
}

/// Reads `environment = { NAME = "value" }`.
pub fn environment(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> BTreeMap<String, String> {
    let Some(v) = t.any("environment") else { return BTreeMap::new() };
    let DeValue::Table(entries) = v.value else {
        m.error(&v.span, "`environment` must be a table of strings", "use `environment = { LANG = \"C\" }`");
        return BTreeMap::new();
    };
    let mut environment = BTreeMap::new();
    for (name, value) in Table::root(entries).entries() {
        let Some(value) = as_string(m, "`environment`", &name.value, &value) else { continue };
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if name.value.is_empty()
            || name.value.starts_with(|c: char| c.is_ascii_digit())
            || !name.value.chars().all(plain)
        {
            m.error(
                &name.span,
                format!("invalid environment variable name \"{}\"", name.value),
                "use letters, digits and \"_\"",
            );
        } else if value.value.contains('\0') {
            m.error(&value.span, "an environment variable cannot contain a NUL byte", "remove it");
        } else {
            environment.insert(name.value, value.value);
        }
    }
    environment
}

/// Reads a required command: the absolute path of an executable and its arguments. No shell is
/// involved, and a single string is an executable without arguments.
pub fn command(
    t: &mut Table<'_, '_>,
    key: &'static str,
    example: &str,
    m: &mut Diagnostics<'_>,
) -> Option<Vec<String>> {
    let help = format!(
        "list the executable and its arguments (no shell is used), such as `{key} = [\"{example}\", \"--flag\"]`"
    );
    let Some(v) = t.any(key) else {
        t.missing(m, key, &help);
        return None;
    };
    let argv = match v.value {
        DeValue::String(line) if is_command_line(line) => {
            let message = format!(
                "`{key}` is a command line in a single string, which would be treated as the name of an executable"
            );
            m.error(&v.span, message, suggest_argument_list(key, line));
            return None;
        }
        DeValue::String(program) => vec![program.to_string()],
        _ => t.strings(m, key, &format!("[\"{example}\"]"))?.value.into_iter().map(|argument| argument.value).collect(),
    };
    if let [line] = &argv[..]
        && is_command_line(line)
    {
        let message = format!(
            "`{key}` is a command line in a single list item, which would be treated as the name of an \
                     executable"
        );
        m.error(&v.span, message, suggest_argument_list(key, line));
        return None;
    }
    let absolute = argv.first().is_some_and(|program| Path::new(program).is_absolute());
    if !absolute || argv.iter().any(|argument| argument.contains('\0')) {
        let given = argv.first().map_or_else(String::new, |program| format!("\"{}\"", program.escape_debug()));
        m.error(&v.span, format!("`{key}` must begin with the absolute path of an executable: {given}"), help);
        return None;
    }
    Some(argv)
}

fn suggest_argument_list(key: &str, line: &str) -> String {
    let argv: Vec<String> = line.split_whitespace().map(|argument| format!("{argument:?}")).collect();
    format!("use one list item per argument: `{key} = [{}]`", argv.join(", "))
}

/// Returns whether a string is an executable with arguments, as opposed to a path that contains a
/// space.
fn is_command_line(text: &str) -> bool {
    let Some((program, rest)) = text.trim().split_once(char::is_whitespace) else { return false };
    let next = rest.split_whitespace().next().unwrap_or_default();
    let continues_path = next.contains('/') && !next.starts_with(['/', '-', '.']) && !next.contains(':');
    Path::new(program).is_absolute() && !continues_path && !Path::new(text).is_file()
}

/// Validates a value of the form "host:port".
pub fn host_port(given: &Located<String>, key: &str, m: &mut Diagnostics<'_>) -> Option<String> {
    if baton_host::url::split_host_port(&given.value).is_none() {
        let message = format!("invalid host and port \"{}\" for `{key}`", given.value.escape_debug());
        m.error(&given.span, message, format!("use the form `{key} = \"127.0.0.1:5432\"` or \"[::1]:5432\""));
        return None;
    }
    Some(given.value.clone())
}

/// Reads the table under `key`, and converts each value to text. `example` appears in the help
/// text.
pub fn parameters(
    t: &mut Table<'_, '_>,
    m: &mut Diagnostics<'_>,
    key: &'static str,
    example: &str,
) -> Vec<(Located<String>, Located<String>)> {
    let Some(given) = t.any(key) else { return Vec::new() };
    let DeValue::Table(entries) = given.value else {
        m.error(&given.span, format!("`{key}` must be a table"), format!("use `{key} = {example}`"));
        return Vec::new();
    };
    let mut parameters = Vec::new();
    for (name, value) in Table::root(entries).entries() {
        let text = match value.value {
            DeValue::String(s) => Some(s.to_string()),
            DeValue::Integer(n) => i64::from_str_radix(n.as_str(), n.radix()).ok().map(|n| n.to_string()),
            DeValue::Boolean(b) => Some(b.to_string()),
            _ => None,
        };
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if name.value.is_empty() || !name.value.chars().all(plain) {
            let message = format!("invalid parameter name \"{}\"", name.value.escape_debug());
            m.error(&name.span, message, "use letters, digits and \"_\"");
        } else if let Some(text) = text.filter(|t| !t.contains('\0')) {
            parameters.push((name, value.with(text)));
        } else {
            let message = format!("parameter `{}` must be a string, an integer or a boolean", name.value);
            m.error(&value.span, message, "put it in double quotes");
        }
    }
    parameters
}
