//! Converts command lines into argument lists or built-in checks.

use std::{net::IpAddr, path::Path};

use crate::source;

/// The maximum length of a process name, as `ps -o comm` shows it.
pub(super) const COMM_MAX: usize = 15;
/// Words that only a shell can run.
const SHELL_BUILTINS: [&str; 14] =
    ["!", "[[", ".", "case", "cd", "command", "eval", "exec", "exit", "for", "if", "source", "type", "while"];

/// What a check probes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Command(Vec<String>),
    /// The key of a built-in probe, and its value.
    Builtin(&'static str, String),
}

impl Probe {
    /// Returns a command that is equivalent to the probe.
    pub fn into_command(self) -> Vec<String> {
        let (key, value) = match self {
            Self::Command(argv) => return argv,
            Self::Builtin(key, value) => (key, value),
        };
        let carrier = format!("/sys/class/net/{value}/carrier");
        in_path(&match key {
            "ping" => vec!["ping", "-c1", "-W1", &value],
            "process" => vec!["pgrep", "-x", &value],
            "file" => vec!["test", "-e", &value],
            _ => vec!["grep", "-q", "1", &carrier],
        })
    }

    /// Returns a probe that passes when this one fails.
    pub fn negate(self) -> Self {
        let mut argv = self.into_command();
        // The shell that negates the result has the pattern in its own command line. `[x]yz` matches
        // the same processes as `xyz`, but does not match itself.
        let searches = argv.iter().any(|word| ["pgrep", "pkill"].contains(&file_name(word)));
        let matches_command_line =
            argv.iter().any(|word| word == "--full" || word.starts_with('-') && word.contains('f'));
        if let Some(pattern) = argv.last_mut()
            && searches
            && matches_command_line
            && pattern.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        {
            *pattern = format!("[{}]{}", &pattern[..1], &pattern[1..]);
        }
        Self::Command(crate::shell::negate(argv))
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns the argument list of a program that is looked up in `PATH`.
pub(super) fn in_path(argv: &[&str]) -> Vec<String> {
    ["/usr/bin/env"].iter().chain(argv).map(|word| (*word).to_owned()).collect()
}

/// Splits a command line into words and removes their quotes, without expanding anything, as
/// keepalived 2 does. Returns `None` if the line has shell operators.
fn split(line: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut rest = line.chars().peekable();
    while let Some(c) = rest.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(rest.next()),
            (None, '|' | ';' | '<' | '>') | (None | Some('"'), '`') => return None,
            (None | Some('"'), '$') if rest.peek() == Some(&'(') => return None,
            (None, '&') if word.is_none() || rest.peek().is_none_or(|next| *next == '&') => return None,
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    let is_program = |first: &String| !SHELL_BUILTINS.contains(&first.as_str()) && !first.contains(['=', '(', '$']);
    (quote.is_none() && words.first().is_some_and(is_program)).then_some(words)
}

/// Returns whether keepalived 2 runs a line without a shell although it has shell operators. It uses
/// a shell only if the first word is not an executable.
pub(super) fn has_ignored_shell_syntax(line: &str) -> bool {
    split(line).is_none() && line.split_whitespace().next().and_then(split).is_some()
}

/// Converts a command line into an argument list. keepalived searches `PATH`, whereas Baton requires
/// an absolute path.
pub(super) fn to_argv(line: &str) -> Vec<String> {
    match split(line) {
        Some(words) if words[0].starts_with('/') => words,
        Some(words) => in_path(&words.iter().map(String::as_str).collect::<Vec<_>>()),
        None => {
            let needs_bash = line.contains("/dev/tcp/") || line.contains("[[");
            [if needs_bash { "/bin/bash" } else { "/bin/sh" }, "-c", line].map(str::to_owned).into()
        }
    }
}

/// Converts a command line into a probe. A built-in probe is used only if it is exactly equivalent.
pub(super) fn to_probe(line: &str) -> Probe {
    let words = split(line).unwrap_or_default();
    let mut words: Vec<&str> = words.iter().map(String::as_str).collect();
    if let Some(program) = words.first_mut() {
        *program = file_name(program);
    }
    match words[..] {
        ["killall", "-0", name] | ["pgrep", "-x", name] if is_process_name(name) => {
            Probe::Builtin("process", name.into())
        }
        ["test", "-e", file] if file.starts_with('/') => Probe::Builtin("file", file.into()),
        ["ping", "-c1", host] | ["ping", "-c", "1", host] if host.parse::<IpAddr>().is_ok() => {
            Probe::Builtin("ping", host.into())
        }
        _ => Probe::Command(to_argv(line)),
    }
}

/// Returns whether `name` is a complete process name, and not a path or a pattern.
pub(super) fn is_process_name(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:@".contains(c));
    (1..=COMM_MAX).contains(&name.len()) && is_plain && !name.starts_with('-')
}

/// Returns whether a command line only tests whether keepalived is running.
pub(super) fn checks_keepalived(line: &str) -> bool {
    let words = split(line).unwrap_or_default();
    let names: Vec<&str> = words.iter().map(|word| file_name(word)).collect();
    matches!(
        names[..],
        ["killall" | "pkill" | "pgrep" | "pidof" | "systemctl", .., "keepalived" | "keepalived.service"]
            | ["service", "keepalived", "status"]
    )
}

/// Returns whether the word after a script is likely to be a user name and not an argument.
pub(super) fn looks_like_user_name(word: &str) -> bool {
    let states = ["master", "backup", "fault", "stop", "start", "primary", "secondary", "slave", "active", "standby"];
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c);
    !states.contains(&word)
        && word.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && word.chars().all(is_valid)
}

/// Returns the script that a command line runs, unless it only runs system binaries.
pub(super) fn script(line: &str) -> Option<String> {
    let is_system = |word: &str| ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/"].iter().any(|dir| word.starts_with(dir));
    let words = split(line)?;
    let candidates =
        if ["sh", "bash", "env", "sudo", "timeout"].contains(&file_name(&words[0])) { words.len() } else { 1 };
    words.into_iter().take(candidates).find(|word| word.starts_with('/') && !is_system(word))
}

/// Returns whether a script stops keepalived, which is a common way to trigger a failover. Returns
/// `None` if the script is neither next to the configuration nor at its own path.
pub fn stops_keepalived(script: &str, configuration: &Path) -> Option<bool> {
    let copy = configuration.parent()?.join(Path::new(script).file_name()?);
    let text = [copy.as_path(), Path::new(script)].into_iter().find_map(|path| source::read_included(path).ok())?;
    let stops = |line: &str| {
        let line = line.split('#').next().unwrap_or_default();
        line.contains("keepalived") && (line.contains("stop") || line.contains("kill") && !line.contains("-0"))
    };
    Some(text.lines().any(stops))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_lines_are_split_into_arguments() {
        for (line, argv) in [
            ("/x/check.sh 11013 primary", vec!["/x/check.sh", "11013", "primary"]),
            ("sh /x/alert.sh 'a b'", vec!["/usr/bin/env", "sh", "/x/alert.sh", "a b"]),
            ("/x/alert.sh `hostname`", vec!["/bin/sh", "-c", "/x/alert.sh `hostname`"]),
            ("nc 127.1 80 | grep OK", vec!["/bin/sh", "-c", "nc 127.1 80 | grep OK"]),
            ("/x/a '$HOME'", vec!["/x/a", "$HOME"]),
            ("/x/get http://h/?a=1&b=* $X", vec!["/x/get", "http://h/?a=1&b=*", "$X"]),
            ("exit 0", vec!["/bin/sh", "-c", "exit 0"]),
            ("</dev/tcp/127.0.0.1/80", vec!["/bin/bash", "-c", "</dev/tcp/127.0.0.1/80"]),
            ("it's", vec!["/bin/sh", "-c", "it's"]),
        ] {
            assert_eq!(to_argv(line), argv, "{line}");
        }
    }

    #[test]
    fn only_equivalent_commands_become_builtin_checks() {
        for (line, builtin) in [
            ("/usr/bin/killall -0 haproxy", Some(("process", "haproxy"))),
            ("pgrep -x haproxy", Some(("process", "haproxy"))),
            ("/usr/bin/test -e /run/healthy", Some(("file", "/run/healthy"))),
            ("ping -c 1 192.0.2.254", Some(("ping", "192.0.2.254"))),
            // These match a command line, a substring, an executable or a user.
            ("pkill -0 -f /usr/sbin/sshd", None),
            ("pkill -0 hapro", None),
            ("pidof node", None),
            ("killall -0 /usr/sbin/haproxy", None),
            ("killall -0 a-very-long-daemon-name", None),
            ("pgrep -x -u www nginx", None),
            ("killall haproxy", None),
            ("test ! -e /run/down", None),
            ("ping -c5 -w1 192.0.2.254", None),
            ("ping -c 1 -I eth2 192.0.2.254", None),
            ("/x/check.sh", None),
        ] {
            let expected = builtin.map_or_else(|| Probe::Command(to_argv(line)), |(k, v)| Probe::Builtin(k, v.into()));
            assert_eq!(to_probe(line), expected, "{line}");
        }
    }
}
