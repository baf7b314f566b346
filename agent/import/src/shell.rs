//! The shell wrappers that imported commands may have, and the way back to the wrapped program.

const SHELL: &str = "/bin/sh";
const NEGATE: &str = "! \"$@\"";
/// The text before and after the list of nodes.
const ONLY_ON: (&str, &str) = ("case $BATON_NODE in ", ") exec \"$@\";; esac");
const EXEC: &str = "exec \"$0\"";

fn wrap(script: &str, argv: Vec<String>) -> Vec<String> {
    [SHELL, "-c", script, "sh"].map(str::to_owned).into_iter().chain(argv).collect()
}

/// Returns a command that succeeds if `argv` fails.
pub(crate) fn negate(argv: Vec<String>) -> Vec<String> {
    wrap(NEGATE, argv)
}

/// Returns a command that runs `argv` on these nodes, and succeeds on all others.
pub(crate) fn only_on(nodes: &[String], argv: Vec<String>) -> Vec<String> {
    wrap(&format!("{}{}{}", ONLY_ON.0, nodes.join("|"), ONLY_ON.1), argv)
}

/// Returns a command that runs `argv` with the `literal` arguments, followed by `expanded`, which is
/// shell syntax and can refer to the arguments that the command itself receives.
pub(crate) fn with_arguments(argv: Vec<String>, literal: &[&str], expanded: &str) -> Vec<String> {
    let mut argv = argv.into_iter();
    let program = argv.next().unwrap_or_default();
    let arguments = argv.chain(literal.iter().map(|word| (*word).to_owned()));
    let quoted: Vec<String> = arguments.map(|word| quote(&word)).collect();
    vec![SHELL.to_owned(), "-c".to_owned(), format!("{EXEC} {} {expanded}", quoted.join(" ")), program]
}

/// Quotes a word for a shell, if necessary.
pub(crate) fn quote(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Returns the program that a command runs on `node` once the importer's wrappers are removed. The
/// result is a name to look up in `PATH` unless it contains a slash. Returns `None` if the command
/// does nothing on that node.
pub fn wrapped_program<'a>(argv: &'a [String], node: &str) -> Option<&'a str> {
    match argv {
        [shell, option, script, rest @ ..] if shell == SHELL && option == "-c" && !rest.is_empty() => {
            if let Some(nodes) = script.strip_prefix(ONLY_ON.0).and_then(|rest| rest.strip_suffix(ONLY_ON.1)) {
                nodes.split('|').any(|name| name == node).then(|| wrapped_program(&rest[1..], node))?
            } else if script == NEGATE {
                wrapped_program(&rest[1..], node)
            } else {
                Some(if script.starts_with(EXEC) { &rest[0] } else { shell })
            }
        }
        [env, program, ..] if env == "/usr/bin/env" && !program.contains('=') && !program.starts_with('-') => {
            Some(program)
        }
        _ => argv.first().map(String::as_str),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrappers_are_removed_for_the_nodes_that_run_the_program() {
        let script = || vec!["/x/notify".to_owned(), "it's".to_owned()];
        let restricted = only_on(&["a".into(), "b".into()], with_arguments(script(), &["GROUP"], "0"));
        assert_eq!(restricted[6], r#"exec "$0" 'it'\''s' GROUP 0"#);
        assert_eq!((wrapped_program(&restricted, "b"), wrapped_program(&restricted, "c")), (Some("/x/notify"), None));
        assert_eq!(wrapped_program(&negate(vec!["/usr/bin/env".into(), "pgrep".into()]), "a"), Some("pgrep"));
    }
}
