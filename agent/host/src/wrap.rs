//! Wraps text at spaces only, so that paths, addresses and URLs can be copied.

use textwrap::core::{Word, display_width};

/// Wraps a text to `width` columns and indents its continuation lines. A command in backticks stays
/// on one line, unless it is longer than a whole line.
pub fn wrap(text: &str, width: usize, indent: usize) -> String {
    let mut in_command = false;
    let phrases = text.split_inclusive(|c| {
        in_command ^= c == '`';
        c == ' ' && !in_command
    });
    let mut words: Vec<&str> = Vec::new();
    for phrase in phrases {
        let fits = display_width(phrase.trim_end()) <= width.saturating_sub(indent);
        words.extend(phrase.split_inclusive(|c| c == ' ' && !fits));
    }
    // Breaking the line after a list marker would gain no space.
    if let [marker, first, ..] = words[..]
        && marker.len() <= indent
    {
        words.splice(..2, [&text[..marker.len() + first.len()]]);
    }
    fill(words, width, indent)
}

/// Puts as many pieces on each line as fit, and never splits one. Each piece ends with the spaces
/// that separate it from the next.
pub fn fill<'a>(pieces: impl IntoIterator<Item = &'a str>, width: usize, indent: usize) -> String {
    let words: Vec<Word<'_>> = pieces.into_iter().map(Word::from).collect();
    let widths = [width as f64, width.saturating_sub(indent) as f64];
    #[allow(clippy::disallowed_methods, reason = "this is the shared helper")]
    let lines = textwrap::wrap_algorithms::wrap_first_fit(&words, &widths);
    let join = |line: &[Word<'_>]| {
        let text: String = line.iter().flat_map(|word| [word.word, word.whitespace]).collect();
        text.trim_end_matches(' ').to_owned()
    };
    lines.into_iter().map(join).collect::<Vec<_>>().join(&format!("\n{:indent$}", ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_fit_and_continuations_are_indented() {
        assert_eq!(wrap("warning: lb2 is down, and so is lb3", 15, 2), "warning: lb2 is\n  down, and so\n  is lb3");
        assert_eq!(wrap("ää öö 日本 語", 5, 0), "ää öö\n日本\n語");
    }

    #[test]
    fn paths_urls_and_commands_are_not_split() {
        assert_eq!(wrap("- /etc/my-app/a.conf or http://a-b/c", 8, 2), "- /etc/my-app/a.conf\n  or\n  http://a-b/c");
        assert_eq!(wrap("now run `baton top`", 16, 2), "now run\n  `baton top`");
    }

    #[test]
    fn a_command_that_is_longer_than_a_line_is_wrapped() {
        assert_eq!(wrap("run `baton group show web`", 16, 2), "run `baton group\n  show web`");
        assert_eq!(wrap("an `unclosed quote here", 12, 0), "an `unclosed\nquote here");
    }

    #[test]
    fn extreme_widths_and_empty_text_are_handled() {
        assert_eq!(wrap("", 0, 2), "");
        assert_eq!(wrap("ab cd", 0, 1), "ab\n cd");
        assert_eq!(wrap("a  b c", usize::MAX, 2), "a  b c");
    }
}
