//! Tokenizes a line, handling quotes, comments and braces.

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// `{`
    Open,
    /// `}`
    Close,
    Word(Word),
}

/// A word. A quoted word can be a whole command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Word {
    pub text: String,
    pub quoted: bool,
}

/// Includes the typographic quotes that word processors substitute.
const QUOTES: [char; 4] = ['"', '“', '”', '„'];

/// Tokenizes a line. Outside quotes, `#` and `!` start a comment anywhere.
pub(super) fn tokens(line: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut word: Option<Word> = None;
    let mut rest = line.chars().peekable();
    // An unterminated quote is an ordinary character.
    let mut quotes = line.chars().filter(|c| QUOTES.contains(c)).count();
    while let Some(c) = rest.next() {
        match c {
            c if QUOTES.contains(&c) && quotes > 1 => {
                quotes -= 1;
                let word = word.get_or_insert_default();
                word.quoted = true;
                while let Some(c) = rest.next() {
                    match c {
                        c if QUOTES.contains(&c) => {
                            quotes -= 1;
                            break;
                        }
                        '\\' if rest.peek() == Some(&'"') => {
                            quotes -= 1;
                            word.text.extend(rest.next());
                        }
                        c => word.text.push(c),
                    }
                }
            }
            '\'' if rest.clone().any(|c| c == '\'') => {
                let word = word.get_or_insert_default();
                word.quoted = true;
                for c in rest.by_ref().take_while(|c| *c != '\'') {
                    quotes -= usize::from(QUOTES.contains(&c));
                    word.text.push(c);
                }
            }
            '#' | '!' => break,
            // A template placeholder or a shell variable.
            '{' if rest.peek() == Some(&'{') || word.as_ref().is_some_and(|w| w.text.ends_with('$')) => {
                let word = word.get_or_insert_default();
                word.text.push(c);
                while let Some(c) = rest.next() {
                    word.text.push(c);
                    if c == '}' && rest.peek() != Some(&'}') {
                        break;
                    }
                }
            }
            '{' | '}' => {
                tokens.extend(word.take().map(Token::Word));
                tokens.push(if c == '{' { Token::Open } else { Token::Close });
            }
            c if c.is_whitespace() => tokens.extend(word.take().map(Token::Word)),
            c => word.get_or_insert_default().text.push(c),
        }
    }
    tokens.extend(word.map(Token::Word));
    // These predefined macros stand for the characters that would have started a comment.
    for token in &mut tokens {
        if let Token::Word(word) = token
            && word.text.contains("${_")
        {
            word.text = word.text.replace("${_HASH}", "#").replace("${_BANG}", "!");
        }
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(line: &str) -> String {
        let render = |token: Token| match token {
            Token::Open => "<".to_owned(),
            Token::Close => ">".to_owned(),
            Token::Word(Word { text, quoted: true }) => format!("'{text}'"),
            Token::Word(Word { text, .. }) => text,
        };
        tokens(line).into_iter().map(render).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn lines_are_tokenized_like_keepalived() {
        for (line, parts) in [
            ("\tpriority 100  # 101 on the other", "priority|100"),
            ("! a comment", ""),
            ("unicast_peer{", "unicast_peer|<"),
            ("group { a b }", "group|<|a|b|>"),
            ("script \"pkill -0 -f '/x #1'\" ! cheap", "script|'pkill -0 -f '/x #1''"),
            ("notify_master \"sh -c \\\"echo {}\\\"\" root", "notify_master|'sh -c \"echo {}\"'|root"),
            ("script “killall -0 nginx”", "script|'killall -0 nginx'"),
            ("script \"killall -0 nginx # no end", "script|\"killall|-0|nginx"),
            ("script 'grep \"a b\" /x' # it's", "script|'grep \"a b\" /x'"),
            ("script \"test ${_BANG} -e /x${_HASH}\"", "script|'test ! -e /x#'"),
            ("interface ${IF}", "interface|${IF}"),
            ("192.0.2.{{ last }} dev eth0 {", "192.0.2.{{ last }}|dev|eth0|<"),
        ] {
            assert_eq!(render(line), parts, "{line}");
        }
    }
}
