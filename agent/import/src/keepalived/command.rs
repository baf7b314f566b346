//! Converts command lines into argument lists or built-in checks.

use std::path::Path;

use baton_joining::writer::Value;

use super::super::source;

/// The maximum length of a process name, as `ps -o comm` shows it.
const COMM_MAX: usize = 15;
/// Characters that require a shell.
const SHELL_CHARS: [char; 11] = ['|', '&', ';', '<', '>', '$', '`', '*', '?', '(', '~'];

/// Splits a command line into words and removes their quotes. Returns `None` if it needs a shell.
fn words(line: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut rest = line.chars();
    while let Some(c) = rest.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(rest.next()),
            (None | Some('"'), c) if SHELL_CHARS.contains(&c) => return None,
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    (quote.is_none() && !words.is_empty()).then_some(words)
}

/// Converts a command line into an argument list. keepalived searches `PATH`, whereas Baton
/// requires an absolute path.
pub(super) fn to_argv(line: &str) -> Vec<String> {
    match words(line) {
        Some(words) if words[0].starts_with('/') => words,
        Some(words) => ["/usr/bin/env".to_owned()].into_iter().chain(words).collect(),
        None => vec!["/bin/sh".to_owned(), "-c".to_owned(), line.to_owned()],
    }
}

/// Returns the key and value of the built-in check that is equivalent to a command, if there is
/// one.
pub(super) fn builtin_check(line: &str) -> Option<(&'static str, Value)> {
    let words = words(line)?;
    let name = words[0].rsplit('/').next()?;
    let plain: Vec<&str> = words[1..].iter().map(String::as_str).filter(|word| !word.starts_with('-')).collect();
    let flag = |flag: &str| words.iter().any(|word| word == flag);
    match (name, plain.as_slice()) {
        ("killall" | "pkill", [process]) if flag("-0") => Some(("process", process_name(process)?.into())),
        ("pidof", [process]) => Some(("process", process_name(process)?.into())),
        ("pgrep", [process]) if flag("-x") => Some(("process", process_name(process)?.into())),
        ("test", [file]) if flag("-e") && file.starts_with('/') => Some(("file", (*file).into())),
        ("ping", plain) => {
            let mut addresses = plain.iter().filter(|word| word.parse::<std::net::IpAddr>().is_ok());
            addresses.next().filter(|_| addresses.next().is_none()).map(|address| ("ping", (*address).into()))
        }
        _ => None,
    }
}

/// Returns a command that is equivalent to a built-in check.
pub(super) fn equivalent_command(key: &str, target: &str) -> Option<Vec<String>> {
    let carrier = format!("/sys/class/net/{target}/carrier");
    let words = match key {
        "ping" => vec!["ping", "-c1", "-W1", target],
        "process" => vec!["pgrep", "-x", target],
        "file" => vec!["test", "-e", target],
        "link" => vec!["grep", "-q", "1", &carrier],
        _ => return None,
    };
    Some(["/usr/bin/env"].into_iter().chain(words).map(str::to_owned).collect())
}

/// Returns whether the word after a script is likely to be a user name and not an argument.
pub(super) fn looks_like_user_name(word: &str) -> bool {
    let states = ["master", "backup", "fault", "stop", "start", "primary", "secondary", "slave", "active", "standby"];
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c);
    !states.contains(&word) && word.starts_with(|c: char| c.is_ascii_lowercase() || c == '_') && word.chars().all(fits)
}

/// Returns the script that a command line runs, unless it only runs system binaries.
pub(super) fn script(line: &str) -> Option<String> {
    let is_custom = |word: &String| {
        word.starts_with('/') && !["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/"].iter().any(|dir| word.starts_with(dir))
    };
    words(line)?.into_iter().find(is_custom)
}

/// Returns whether a script stops keepalived, which is a common way to trigger a failover. Returns
/// `None` if the script is neither next to the configuration nor at its own path.
pub(super) fn stops_keepalived(script: &str, configuration: &Path) -> Option<bool> {
    let beside = configuration.parent()?.join(Path::new(script).file_name()?);
    let text = [beside.as_path(), Path::new(script)].into_iter().find_map(|path| source::read_included(path).ok())?;
    let stops = |line: &str| {
        let line = line.split('#').next().unwrap_or_default();
        line.contains("keepalived") && (line.contains("stop") || line.contains("kill") && !line.contains("-0"))
    };
    Some(text.lines().any(stops))
}

/// Returns the process name as the kernel stores it, or `None` if `path` looks like a pattern.
pub(super) fn process_name(path: &str) -> Option<String> {
    let name = path.rsplit('/').next()?;
    let plain = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.+:@".contains(c));
    plain.then(|| name.chars().take(COMM_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_lines_are_split_into_arguments() {
        for (line, to_argv) in [
            ("/x/check.sh 11013 primary", vec!["/x/check.sh", "11013", "primary"]),
            ("sh /x/alert.sh 'a b'", vec!["/usr/bin/env", "sh", "/x/alert.sh", "a b"]),
            ("/x/alert.sh `hostname`", vec!["/bin/sh", "-c", "/x/alert.sh `hostname`"]),
            ("nc 127.1 80 | grep OK", vec!["/bin/sh", "-c", "nc 127.1 80 | grep OK"]),
            ("/x/a '$HOME'", vec!["/x/a", "$HOME"]),
            ("it's", vec!["/bin/sh", "-c", "it's"]),
        ] {
            assert_eq!(super::to_argv(line), to_argv, "{line}");
        }
    }

    #[test]
    fn simple_commands_become_builtin_checks() {
        for (line, expected) in [
            ("/usr/bin/killall -0 haproxy", Some(("process", "haproxy"))),
            ("pkill -0 -f /usr/sbin/sshd", Some(("process", "sshd"))),
            ("pidof a-very-long-daemon-name", Some(("process", "a-very-long-dae"))),
            ("pidof haproxy nginx", None),
            ("killall haproxy", None),
            ("pgrep hapro", None),
            ("/usr/bin/test -e /run/healthy", Some(("file", "/run/healthy"))),
            ("ping -c5 -l5 -i 0.2 -w1 192.0.2.254 -A", Some(("ping", "192.0.2.254"))),
            ("ping -I 192.0.2.1 192.0.2.254", None),
            ("/x/check.sh", None),
        ] {
            assert_eq!(builtin_check(line), expected.map(|(key, value)| (key, value.into())), "{line}");
        }
    }
}
