//! Withholds the output of commands, in which a secret may go unrecognized, from the
//! unauthenticated HTTP port.

/// The marks around command output, which [`strip_quoted_output`] removes for unauthenticated
/// readers.
const OPEN: char = '“';
const CLOSE: char = '”';

/// Marks text as the output of a command.
pub fn quote_output(output: &str) -> String {
    format!("{OPEN}{}{CLOSE}", output.replace([OPEN, CLOSE], "\""))
}

/// Removes the command output that [`quote_output`] marked. An unterminated quotation extends to
/// the end of the text.
pub fn strip_quoted_output(text: &str) -> String {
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
    fn quoted_command_output_can_be_stripped() {
        let text = format!("exited with 1: {}; see it", quote_output("a “quoted” word"));
        assert_eq!(text, "exited with 1: “a \"quoted\" word”; see it");
        assert_eq!(strip_quoted_output(&text), "exited with 1: (see the agent log on that node); see it");
        assert_eq!(strip_quoted_output("x “cut o"), "x (see the agent log on that node)");
        assert_eq!(strip_quoted_output("nothing said"), "nothing said");
    }
}
