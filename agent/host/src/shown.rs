//! Text of others (programs, other machines, users' files) made fit for a terminal, the log and the open HTTP port.

/// The marks around what a program said: where anybody may read, [`without_quotes`] leaves it out.
const OPEN: char = '“';
const CLOSE: char = '”';

/// A text without control characters and without the escape sequences that they begin. Lines and tabs stay.
pub fn plain(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match (c, rest.peek()) {
            // "ESC [ … letter", as for colours, and its form of one character.
            ('\u{1b}', Some('[')) => {
                rest.next();
                skip_parameters(&mut rest);
            }
            ('\u{9b}', _) => skip_parameters(&mut rest),
            // "ESC ] … BEL" or "ESC ] … ESC \": a title, a link, the clipboard.
            ('\u{1b}', Some(']' | 'P' | 'X' | '^' | '_')) => {
                while let Some(c) = rest.next_if(|c| *c != '\n') {
                    if c == '\u{7}' || c == '\u{9c}' || (c == '\u{1b}' && rest.next_if_eq(&'\\').is_some()) {
                        break;
                    }
                }
            }
            ('\n' | '\t', _) => out.push(c),
            _ if c.is_control() || turns(c) => {}
            _ => out.push(c),
        }
    }
    out
}

fn skip_parameters(rest: &mut std::iter::Peekable<std::str::Chars<'_>>) {
    while rest.next_if(|c| matches!(c, ' '..='?')).is_some() {}
    rest.next_if(|c| matches!(c, '@'..='~'));
}

/// Characters that turn the direction of writing, so that a line shows something else than it says.
const fn turns(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A text in which other characters of the same length stand for those that [`plain`] leaves out, so that places in it stay right.
pub fn masked(text: &str) -> String {
    let mask = |c: char| match c.len_utf8() {
        _ if matches!(c, '\n' | '\t') || !(c.is_control() || turns(c)) => c,
        1 if c == '\r' => ' ',
        1 => '?',
        2 => '·',
        _ => char::REPLACEMENT_CHARACTER,
    };
    text.chars().map(mask).collect()
}

/// What a program said, marked as such.
pub fn quoted(said: &str) -> String {
    format!("{OPEN}{}{CLOSE}", said.replace([OPEN, CLOSE], "\""))
}

/// A text without what programs said in it. A quotation that was cut off goes to the end.
pub fn without_quotes(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(OPEN) {
        out.push_str(before);
        out.push_str("(see the agent log on that node)");
        rest = after.split_once(CLOSE).map_or("", |(_, after)| after);
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_of_a_text_moves_the_cursor() {
        let text =
            "a\u{1b}[31;1mred\u{1b}[0m \u{1b}]0;title\u{7}b\r\u{8}\u{9b}2Jc\u{1b}]8;;http://x\u{1b}\\d\u{202e}e\n\tf ä";
        assert_eq!(plain(text), "ared bcde\n\tf ä");
        assert_eq!(plain("\u{1b}]never ended\nnext\u{1b}"), "\nnext");
    }

    #[test]
    fn places_stay_right_in_a_masked_text() {
        let text = "a\u{1b}[0m\u{9b}\u{202e}é\r\n\tb";
        assert_eq!(masked(text), "a?[0m·\u{fffd}é \n\tb");
        assert_eq!(masked(text).len(), text.len());
    }

    #[test]
    fn what_programs_said_can_be_left_out() {
        let text = format!("exited with 1: {}; see it", quoted("a “quoted” word"));
        assert_eq!(text, "exited with 1: “a \"quoted\" word”; see it");
        assert_eq!(without_quotes(&text), "exited with 1: (see the agent log on that node); see it");
        assert_eq!(without_quotes("x “cut o"), "x (see the agent log on that node)");
        assert_eq!(without_quotes("nothing said"), "nothing said");
    }
}
