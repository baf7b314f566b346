//! Names the characters that web pages and word processors put into text, and that an operator
//! cannot see or tell from ASCII.

/// How many characters are examined on each side of an error, because a line may have megabytes.
const SEARCH_CHARS_MAX: usize = 200;

/// Describes a character if it is invisible or resembles ASCII punctuation.
pub fn describe(character: char) -> Option<String> {
    let name = match character {
        ' '..='~' | '\t' | '\n' | '\r' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{ad}' => "a soft hyphen",
        '\u{200b}' => "a zero-width space",
        '\u{feff}' => "a byte order mark",
        '\u{200c}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{fe00}'..='\u{fe0f}' => {
            "an invisible character"
        }
        '\u{2018}'..='\u{201f}' | '\u{2032}' | '\u{2033}' | '\u{ab}' | '\u{bb}' => "a typographic quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
        '\u{ff01}'..='\u{ff5e}' => "a full-width character",
        _ if character.is_control() => "a control character",
        _ if character.is_whitespace() => "a non-ASCII space",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", u32::from(character)))
}

/// Describes such a character on the line of a byte offset, unless it is in a later comment.
pub(crate) fn describe_near(text: &str, offset: usize) -> Option<String> {
    // TOML allows a byte order mark at the beginning.
    let body = text.strip_prefix('\u{feff}').unwrap_or(text);
    let (before, after) = body.split_at_checked(offset.saturating_sub(text.len() - body.len()))?;
    let after = after.chars().take(SEARCH_CHARS_MAX).take_while(|c| !matches!(c, '\n' | '#'));
    let before = before.chars().rev().take(SEARCH_CHARS_MAX).take_while(|c| *c != '\n');
    after.chain(before).find_map(describe)
}

#[cfg(test)]
mod tests {
    use crate::{ClusterKey, check_text};

    fn errors(text: &str) -> String {
        let key = ClusterKey::from_bytes([1; 32]);
        format!("{:#}", check_text("x.toml".as_ref(), text, Some("a"), &key, &[]).unwrap_err())
    }

    #[test]
    fn errors_in_syntax_and_values_name_pasted_characters() {
        for (text, name) in [
            ("[cluster]\n\u{a0}name = 'c'", "no-break space (U+00A0)"),
            ("\u{200b}[cluster]", "zero-width space"),
            ("[cluster]\nname = \u{201c}c\u{201d}", "typographic quote"),
            ("[cluster]\nlease = '5\u{ad}0ms'", "soft hyphen"),
        ] {
            assert!(errors(text).contains(name), "{}", errors(text));
        }
    }

    #[test]
    fn harmless_characters_are_not_blamed() {
        assert!(!errors("\u{feff}unknown = 'ü' # \u{2014}\n# \u{a0}").contains("U+"));
    }
}
