//! Expands macros (`$NAME=value`) and the `~SEQ` and `~LST` repetitions.

use std::collections::HashMap;

/// The maximum length of an expanded line. Only recursive macros exceed it.
const EXPANDED_MAX: usize = 64 << 10;
/// The limits of one repetition.
const ROUNDS_MAX: i64 = 4_096;
const VARIABLES_MAX: usize = 32;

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

    /// Expands the macros in a line. Returns `None` if the expansion does not terminate.
    ///
    /// Expansion stops after a multi-line macro, because each of its lines can redefine the macros
    /// of the following ones. The caller must expand those lines one by one.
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
                Some(value) => {
                    line.replace_range(at..end, value);
                    if value.contains('\n') {
                        break;
                    }
                }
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
    while let Some((before, after)) = rest.split_once(text)
        && !text.is_empty()
    {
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

/// The values of a repetition's variables in one round.
pub(super) type Bindings = Vec<(String, String)>;

/// Returns whether a line starts with `~SEQ`, `~SEQx` or `~LST`.
pub(super) fn is_repetition(line: &str) -> bool {
    ["~SEQ(", "~SEQx(", "~LST("].iter().any(|start| line.trim_start().starts_with(start))
}

/// Returns the rounds of a repetition, given the text before its closing parenthesis. Returns
/// `None` if it is invalid or too long.
pub(super) fn rounds(head: &str) -> Option<Vec<Bindings>> {
    let (kind, arguments) = head.trim_start().split_once('(')?;
    let split = |text: &str| -> Vec<String> { text.split(',').map(|part| part.trim().to_owned()).collect() };
    // `~LST({a, b}, {1, 2}, {3, 4})` sets several variables in each round.
    let mut tuples: Vec<Vec<String>> = if arguments.trim_start().starts_with('{') {
        arguments.split('{').skip(1).map(|tuple| Some(split(tuple.split_once('}')?.0))).collect::<Option<_>>()?
    } else {
        split(arguments).into_iter().map(|value| vec![value]).collect()
    };
    let mut values = tuples.split_off(1);
    if kind != "~LST" {
        let numbers = sequence(&values.concat())?;
        values = numbers.map(|n| vec![if kind == "~SEQx" { format!("{n:x}") } else { n.to_string() }]).collect();
    }
    let names: Vec<String> = tuples.concat().iter().map(|name| name.trim_start_matches('$').to_owned()).collect();
    (names.len() <= VARIABLES_MAX)
        .then(|| values.into_iter().map(|tuple| names.iter().cloned().zip(tuple).collect()).collect())
}

/// Returns the numbers of a sequence, whose arguments are `[start, [step,]] end`.
fn sequence(arguments: &[String]) -> Option<impl Iterator<Item = i64> + use<>> {
    let parse =
        |text: &String| text.strip_prefix("0x").map_or_else(|| text.parse(), |hex| i64::from_str_radix(hex, 16));
    let (start, step, end) = match arguments.iter().map(parse).collect::<Result<Vec<_>, _>>().ok()?[..] {
        [end] if end < 0 => (-1, -1, end),
        [end] => (1, 1, end),
        [start, end] => (start, if start <= end { 1 } else { -1 }, end),
        [start, step, end] => (start, step, end),
        _ => return None,
    };
    let count = end.checked_sub(start)?.checked_div(step)?.checked_add(1)?;
    (1..=ROUNDS_MAX).contains(&count).then(|| (0..count).map(move |round| start + round * step))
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
    fn sequences_and_lists_bind_their_variables() {
        for (head, expected) in [
            ("~SEQ(n, 1, 3", "n=1 | n=2 | n=3"),
            ("~SEQ(n, 4, -2, 1", "n=4 | n=2"),
            ("~SEQx(n, 0x90, 0x10, 0xa0", "n=90 | n=a0"),
            ("~LST(n, a, b", "n=a | n=b"),
            ("~LST({a, b}, {1,2},{3, 4}", "a=1 b=2 | a=3 b=4"),
        ] {
            let show = |round: &Bindings| round.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" ");
            assert_eq!(rounds(head).expect("valid").iter().map(show).collect::<Vec<_>>().join(" | "), expected);
        }
        for endless in ["~SEQ(n, 1, 0, 3", "~SEQ(n, 1, 99999999999", "~SEQ(n, -9223372036854775808, 1, 3"] {
            assert_eq!(rounds(endless), None, "{endless}");
        }
    }
}
