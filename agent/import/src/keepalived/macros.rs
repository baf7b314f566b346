//! Expands macros (`$NAME=value`) and `~SEQ` sequences.

use std::collections::HashMap;

/// The maximum length of an expanded line. Only recursive macros exceed it.
const EXPANDED_MAX: usize = 64 << 10;

/// The macros that a file has defined so far.
#[derive(Debug, Default)]
pub(super) struct Macros(HashMap<String, String>);

/// Parses `$NAME=value` into the name and the value.
pub(super) fn definition(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_start().strip_prefix('$')?.split_once('=')?;
    (!name.is_empty() && name.chars().all(is_name_char)).then_some((name, value))
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

impl Macros {
    /// Defines a macro. Returns `false` if it refers to itself, which means that a template was
    /// meant to fill it in.
    pub fn define(&mut self, name: &str, value: &str) -> bool {
        let itself = value.match_indices('$').any(|(at, _)| {
            let rest = &value[at + 1..];
            let rest = rest.strip_prefix('{').unwrap_or(rest);
            rest.strip_prefix(name).is_some_and(|rest| !rest.starts_with(is_name_char))
        });
        if !itself {
            self.0.insert(name.to_owned(), value.to_owned());
        }
        !itself
    }

    /// Expands all macros in a line, which can produce several lines. Returns `None` if the
    /// expansion does not terminate.
    pub fn expand(&self, line: &str) -> Option<String> {
        let mut line = line.to_owned();
        if self.0.is_empty() || !line.contains('$') {
            return Some(line);
        }
        let mut from = 0;
        // Each round substitutes one value, which may contain further macros.
        let mut rounds = 0;
        while let Some(at) = line[from..].find('$').map(|at| at + from) {
            let rest = &line[at + 1..];
            let (name, end) = match rest.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
                Some((name, _)) => (name, at + name.len() + 3),
                None => {
                    let length = rest.find(|c| !is_name_char(c)).unwrap_or(rest.len());
                    (&rest[..length], at + 1 + length)
                }
            };
            match self.0.get(name) {
                Some(value) => line.replace_range(at..end, value),
                // A shell variable or a literal `$`.
                None => from = at + 1,
            }
            rounds += 1;
            if line.len() > EXPANDED_MAX || rounds > EXPANDED_MAX {
                return None;
            }
        }
        Some(line)
    }
}

/// Replaces `text` with `value`, except where `text` is part of a longer name.
pub(super) fn replace_placeholder(line: &str, text: &str, value: &str) -> String {
    let (mut replace_placeholder, mut rest) = (String::new(), line);
    while let Some((before, after)) = rest.split_once(text).filter(|_| !text.is_empty()) {
        replace_placeholder.push_str(before);
        let joined =
            |one: Option<char>, other: Option<char>| one.is_some_and(is_name_char) && other.is_some_and(is_name_char);
        let part = joined(replace_placeholder.chars().next_back(), text.chars().next())
            || joined(text.chars().next_back(), after.chars().next());
        replace_placeholder.push_str(if part { text } else { value });
        rest = after;
    }
    replace_placeholder + rest
}

/// Returns the lines that `~SEQ(name, from, step, to) text` expands to.
pub(super) fn sequence(line: &str) -> Option<impl Iterator<Item = String>> {
    let (head, text) = line.trim_start().strip_prefix("~SEQ(")?.split_once(')')?;
    let mut parts = head.split(',').map(str::trim);
    let name = parts.next()?.trim_start_matches('$');
    let numbers: Vec<i64> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let (from, step, to) = match numbers.as_slice() {
        [to] => (1, 1, *to),
        [from, to] => (*from, if from <= to { 1 } else { -1 }, *to),
        [from, step, to] => (*from, *step, *to),
        _ => return None,
    };
    let count = to.checked_sub(from)?.checked_div(step)?.checked_add(1)?;
    if !(1..=4_096).contains(&count) {
        return None;
    }
    let line = move |n: i64| {
        let value = (from + n * step).to_string();
        text.replace(&format!("${{{name}}}"), &value).replace(&format!("${name}"), &value)
    };
    Some((0..count).map(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn macros_expand_and_cycles_are_detected() {
        let mut macros = Macros::default();
        for line in ["$IF=eth0", "$NET=192.0.2", "$VIPS=$NET.10 dev ${IF}", "$A=$B$B", "$B=$A"] {
            let (name, value) = definition(line).expect("a definition");
            assert!(macros.define(name, value), "{line}");
        }
        assert!(!macros.define("IF", "${IF}") && !macros.define("IF", "x$IF"));
        assert_eq!(macros.expand("x $VIPS $1 $HOME").as_deref(), Some("x 192.0.2.10 dev eth0 $1 $HOME"));
        assert_eq!(macros.expand("$A"), None);
        assert_eq!(definition("script $X = 1"), None);
    }

    #[test]
    fn placeholders_match_whole_words_only() {
        for (text, line) in [("IP", "VIP_1 192.0.2.1/24 IPS"), ("{{ ip }}", "VIP_1 IP/24 IPS"), ("", "VIP_1 IP/24 IPS")]
        {
            assert_eq!(replace_placeholder("VIP_1 IP/24 IPS", text, "192.0.2.1"), line);
        }
        assert_eq!(replace_placeholder("a{{ ip }}/24", "{{ ip }}", "1"), "a1/24");
    }

    #[test]
    fn a_sequence_repeats_its_line() {
        assert_eq!(
            sequence("~SEQ(n, 1, 3) 10.0.0.$n").map(Vec::from_iter),
            Some(vec![" 10.0.0.1".into(), " 10.0.0.2".into(), " 10.0.0.3".into()])
        );
        assert_eq!(sequence("~SEQ(n, 4, -2, 1) ${n}x").map(Vec::from_iter), Some(vec![" 4x".into(), " 2x".into()]));
        for endless in ["~SEQ(n, 1, 0, 3) x", "~SEQ(n, 1, 99999999999) x", "~SEQ(n, -9223372036854775808, 1, 3) x"] {
            assert_eq!(sequence(endless).map(Vec::from_iter), None, "{endless}");
        }
    }
}
