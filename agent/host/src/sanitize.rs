//! Removes control characters from untrusted text (from commands, other machines and user files)
//! before it reaches a terminal or the log.

/// Shortens a text to about `bytes_max` by omitting its middle. The beginning of a long error says what
/// has failed, and its end says why.
pub fn abridge(text: String, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text;
    }
    let head = text.floor_char_boundary(bytes_max / 2);
    let tail = text.ceil_char_boundary(text.len() - bytes_max / 2);
    format!("{} [{} bytes omitted] {}", &text[..head], tail - head, &text[tail..])
}

/// Removes control characters and escape sequences, except newlines and tabs.
pub fn strip_controls(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match (c, rest.peek()) {
            // A CSI sequence, such as a color: "ESC [ … letter", or its single-character form.
            ('\u{1b}', Some('[')) => {
                rest.next();
                skip_parameters(&mut rest);
            }
            ('\u{9b}', _) => skip_parameters(&mut rest),
            // A string sequence that sets a title, link or clipboard: "ESC ] … BEL" or "ESC ] … ESC
            // \".
            ('\u{1b}', Some(']' | 'P' | 'X' | '^' | '_')) => {
                while let Some(c) = rest.next_if(|c| *c != '\n') {
                    if c == '\u{7}' || c == '\u{9c}' || (c == '\u{1b}' && rest.next_if_eq(&'\\').is_some()) {
                        break;
                    }
                }
            }
            ('\n' | '\t', _) => out.push(c),
            _ if c.is_control() || is_bidi_control(c) => {}
            _ => out.push(c),
        }
    }
    out
}

fn skip_parameters(rest: &mut std::iter::Peekable<std::str::Chars<'_>>) {
    while rest.next_if(|c| matches!(c, ' '..='?')).is_some() {}
    rest.next_if(|c| matches!(c, '@'..='~'));
}

/// Returns whether a character changes the writing direction, which can disguise the content of a
/// line.
const fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces control characters with placeholders of the same UTF-8 length, so that byte offsets
/// stay valid.
pub fn mask_controls(text: &str) -> String {
    let mask = |c: char| match c.len_utf8() {
        _ if matches!(c, '\n' | '\t') || !(c.is_control() || is_bidi_control(c)) => c,
        1 if c == '\r' => ' ',
        1 => '?',
        2 => '·',
        _ => char::REPLACEMENT_CHARACTER,
    };
    text.chars().map(mask).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_sequences_are_stripped() {
        let text =
            "a\u{1b}[31;1mred\u{1b}[0m \u{1b}]0;title\u{7}b\r\u{8}\u{9b}2Jc\u{1b}]8;;http://x\u{1b}\\d\u{202e}e\n\tf ä";
        assert_eq!(strip_controls(text), "ared bcde\n\tf ä");
        assert_eq!(strip_controls("\u{1b}]never ended\nnext\u{1b}"), "\nnext");
    }

    #[test]
    fn masking_preserves_byte_offsets() {
        let text = "a\u{1b}[0m\u{9b}\u{202e}é\r\n\tb";
        assert_eq!(mask_controls(text), "a?[0m·\u{fffd}é \n\tb");
        assert_eq!(mask_controls(text).len(), text.len());
    }

    #[test]
    fn a_long_text_keeps_both_ends() {
        assert_eq!(abridge("short".to_owned(), 5), "short");
        assert_eq!(abridge(format!("load{}gain", "ä".repeat(100)), 10), "load [200 bytes omitted] gain");
    }
}
