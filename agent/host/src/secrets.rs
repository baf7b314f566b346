//! Decides what is a secret, and removes secrets from logs, output and reports. A secret is
//! recognized by the keyword or flag that precedes it, or by its place in a URL.

mod known;
mod output;

pub use self::{
    known::KnownSecrets,
    output::{quote_output, strip_quoted_output},
};
use crate::url::{authority_offsets, userinfos};

/// The replacement for a secret.
pub const REMOVED: &str = "[removed]";

/// Shorter values, such as "yes" or "1", are redacted in place but not searched for elsewhere.
const SECRET_LENGTH_MIN: usize = 4;
/// The configuration keys whose values are passed on and may contain anything. The path of an
/// alert's `url` is often a token.
const FREE_FORM_KEYS: [&str; 3] = ["environment", "parameters", "url"];
/// The configuration keys whose values are HTTP URLs.
const URL_KEYS: [&str; 3] = ["url", "http", "https"];
/// Secrets whose names do not suggest one: the IPMI v2 key and the SNMP v1 community.
const OTHER_FENCE_SECRETS: [&str; 3] = ["hexadecimal_kg", "community", "snmp_community"];
/// Substrings of keys and values that indicate a secret.
const SECRET_KEYWORDS: [&str; 20] = [
    "password",
    "passwd",
    "passphrase",
    "pwd",
    "secret",
    "token",
    "credential",
    "pass=",
    "api-key",
    "api_key",
    "apikey",
    "access-key",
    "access_key",
    "accesskey",
    "private-key",
    "authorization",
    "bearer",
    "stats auth",
    "?key=",
    "&key=",
];
/// The HTTP authentication schemes that appear between "Authorization:" and the secret.
const AUTH_SCHEMES: [&str; 5] = ["bearer ", "basic ", "digest ", "token ", "negotiate "];
/// Command name prefixes and the flags that take a secret, either as the next argument or attached
/// to a short flag.
const SECRET_FLAGS: [(&str, &[&str]); 20] = [
    ("mysql", &["-p"]),
    ("mariadb", &["-p"]),
    ("mongo", &["-p"]),
    ("sshpass", &["-p"]),
    ("check_http", &["-a", "-b"]),
    ("check_", &["-p", "-P"]),
    ("curl", &["-u", "-U", "--user", "--proxy-user"]),
    ("openssl", &["-pass", "-passin", "-passout"]),
    ("redis-cli", &["-a", "--pass"]),
    ("sqlcmd", &["-P"]),
    ("isql", &["-P"]),
    ("valkey-cli", &["-a", "--pass"]),
    ("ldap", &["-w"]),
    ("smbclient", &["-U"]),
    ("rpcclient", &["-U"]),
    ("ipmitool", &["-P"]),
    ("fence_", &["-p"]),
    ("snmp", &["-c", "-A", "-X"]),
    ("mosquitto_", &["-P"]),
    ("rabbitmqadmin", &["-p"]),
];

/// Returns whether a key or flag name indicates that its value is a secret.
pub fn is_secret_name(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    SECRET_KEYWORDS.iter().any(|word| lower.contains(word))
}

/// Returns whether a parameter of a fence agent holds a secret, as opposed to the location of one.
pub fn is_secret_fence_parameter(name: &str) -> bool {
    let is_location = ["_script", "_file", "_path", "-script", "-file", "-path"].iter().any(|end| name.ends_with(end));
    !is_location && (is_secret_name(name) || OTHER_FENCE_SECRETS.contains(&name))
}

/// Returns whether anything under a configuration key may be a secret.
pub fn may_hold_secrets(key: &str) -> bool {
    FREE_FORM_KEYS.contains(&key) || is_secret_name(key)
}

/// Returns whether a file contains a private key in PEM format.
pub fn contains_private_key(text: &str) -> bool {
    text.contains("PRIVATE KEY-----")
}

/// Like [`redact_text`], but also redacts every occurrence of the given secrets.
pub fn redact_values(secrets: &[String], text: &str) -> String {
    redact_text(&replace_values(secrets, text))
}

/// Replaces the given secrets. All are located first, because replacing one would hide another that
/// contains or overlaps it.
fn replace_values<'a>(secrets: impl IntoIterator<Item = &'a String>, text: &str) -> String {
    let secrets = secrets.into_iter().filter(|secret| !secret.is_empty());
    let mut found: Vec<(usize, &str)> = secrets.flat_map(|secret| text.match_indices(secret.as_str())).collect();
    found.sort_unstable();
    let (mut out, mut copied) = (String::with_capacity(text.len()), 0);
    for (start, secret) in found {
        if start >= copied {
            out.extend([&text[copied..start], REMOVED]);
        }
        copied = copied.max(start + secret.len());
    }
    out + &text[copied..]
}

/// Masks a line of a configuration from its first password, token or URL path onward. The length in
/// bytes stays the same, so that the spans of diagnostics remain valid.
pub fn mask_line(line: &str) -> String {
    let cleaned = redact_text(line);
    let secret = line.char_indices().zip(cleaned.chars()).find(|((_, old), new)| old != new).map(|((at, _), _)| at);
    let shown = secret.into_iter().chain(url_secret_offset(line)).min().unwrap_or(line.len());
    let end = line.trim_end().trim_end_matches(['"', '\'', ']', '}', ',', ' ']).len().max(shown);
    format!("{}{}{}", &line[..shown], "*".repeat(end - shown), &line[end..])
}

/// Returns where the credentials or the path of a URL begin. The URL may be the invalid one that a
/// diagnostic reports, so its scheme may be missing, and its password may contain any character.
fn url_secret_offset(line: &str) -> Option<usize> {
    let is_url_setting = line.split_once('=').is_some_and(|(key, _)| URL_KEYS.contains(&key.trim()));
    let start = match authority_offsets(line).next() {
        Some(start) => start,
        None if is_url_setting => line.find(['"', '\''])? + 1,
        None => return None,
    };
    if line[start..].contains('@') {
        return Some(start);
    }
    Some(start + line[start..].find(['/', '?'])? + 1)
}

/// Redacts URL credentials and the values that follow secret keywords and flags.
pub fn redact_text(text: &str) -> String {
    text.split('\n')
        .map(|line| redact_keyword_values(&redact_flag_values(&redact_userinfo(line))))
        .collect::<Vec<_>>()
        .join("\n")
}

/// Returns the secrets in a command's arguments, which the command may repeat in its output.
pub fn find_in_command(argv: &[String]) -> Vec<String> {
    let mut found = Vec::new();
    let mut flags: &[&str] = &[];
    let mut secret_follows = false;
    for word in argv {
        if secret_follows {
            found.push(word.clone());
        }
        // An argument with spaces may be a shell command line.
        if word.contains(' ') {
            let inner: Vec<String> = word.split_whitespace().map(|w| w.trim_matches(['"', '\'']).to_owned()).collect();
            found.extend(find_in_command(&inner));
            continue;
        }
        flags = secret_flags_of(word).unwrap_or(flags);
        let (name, value) = word.split_once('=').map_or((&**word, None), |(name, value)| (name, Some(value)));
        secret_follows =
            is_secret_name(name) && value.is_none() && (name.starts_with('-') || name.eq_ignore_ascii_case("bearer"));
        if let Some(value) = value
            && is_secret_name(word)
        {
            found.push(value.to_owned());
        }
        found.extend(url_passwords(word).map(str::to_owned));
        match flag(word, flags) {
            Some("") => secret_follows = true,
            Some(value) => found.push(value.to_owned()),
            None => {}
        }
    }
    // The password in "user:password" is a secret on its own.
    let parts: Vec<String> = found.iter().filter_map(|w| Some(w.split_once([':', '%'])?.1.to_owned())).collect();
    found.extend(parts);
    found.retain(|word| word.len() >= SECRET_LENGTH_MIN);
    found.sort();
    found.dedup();
    found
}

/// Returns the secrets in a command's environment, which the command may repeat in its output.
pub fn find_in_environment(environment: &[(String, String)]) -> impl Iterator<Item = String> {
    let secrets = environment.iter().filter(|(name, value)| is_secret_name(name) && value.len() >= SECRET_LENGTH_MIN);
    secrets.map(|(_, value)| value.clone())
}

fn url_passwords(text: &str) -> impl Iterator<Item = &str> {
    userinfos(text).filter_map(|userinfo| Some(userinfo.split_once(':')?.1))
}

fn secret_flags_of(word: &str) -> Option<&'static [&'static str]> {
    let name = word.rsplit('/').next()?;
    SECRET_FLAGS.iter().find(|(program, _)| name.starts_with(program)).map(|(_, flags)| *flags)
}

/// Returns the rest of `word` if it starts with a secret flag. `-pPASS` counts for any command,
/// unless the value is a port number.
fn flag<'a>(word: &'a str, flags: &[&str]) -> Option<&'a str> {
    let after = |flag: &&str| {
        let rest = word.strip_prefix(*flag)?;
        // "--user" must not match "--user-agent".
        if flag.len() > 2 && !rest.is_empty() { rest.strip_prefix('=') } else { Some(rest) }
    };
    let value = flags.iter().find_map(after);
    value.or_else(|| word.strip_prefix("-p").filter(|v| !v.is_empty() && !v.bytes().all(|b| b.is_ascii_digit())))
}

/// Redacts the values in "mysql -pPASS" and "redis-cli -a PASS", even if the arguments are quoted
/// and separated by commas.
fn redact_flag_values(line: &str) -> String {
    let is_delimiter = |c: char| c.is_whitespace() || "\"',;[]()`|".contains(c);
    let mut out = String::with_capacity(line.len());
    let mut flags: &[&str] = &[];
    // Track open quotes: the quote after `"-p"` ends the flag, but the one in `-p'x y'` starts the
    // secret.
    let mut quotes: Vec<char> = Vec::new();
    let mut secret_follows = false;
    let mut rest = line;
    while !rest.is_empty() {
        let (word, after) = rest.split_at(rest.find(is_delimiter).unwrap_or(rest.len()));
        if !word.is_empty() {
            flags = secret_flags_of(word).unwrap_or(flags);
            let value = if secret_follows { Some(word) } else { flag(word, flags) };
            out.push_str(&word[..word.len() - value.map_or(0, str::len)]);
            out.push_str(if value.is_some_and(|value| !value.is_empty()) { REMOVED } else { "" });
            secret_follows = value == Some("");
        }
        let Some(c) = after.chars().next() else { break };
        out.push(c);
        rest = &after[c.len_utf8()..];
        if quotes.last() == Some(&c) {
            quotes.pop();
        } else if matches!(c, '"' | '\'') {
            quotes.push(c);
            if let Some(close) = rest.find(c)
                && secret_follows
            {
                out.push_str(REMOVED);
                rest = &rest[close..];
                secret_follows = false;
            }
        }
    }
    out
}

/// Redacts the value in "password=x", "password: x" and "--password x", up to the closing quote if
/// it is quoted.
fn redact_keyword_values(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let keyword_end = SECRET_KEYWORDS
        .iter()
        .filter_map(|word| lower.find(word).map(|at| at + word.trim_end_matches('=').len()))
        .min();
    let Some(end) = keyword_end else { return line.to_owned() };
    let (before, rest) = line.split_at(end);
    let rest_of_word = rest.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_-.".contains(c));
    let between = [' ', '\t', '=', ':', '"', '\'', '\\'];
    let mut value = rest_of_word.trim_start_matches(between);
    // Handle argument lists such as `"--password", "x"`.
    if rest_of_word.starts_with(['"', '\'']) && value.starts_with(',') {
        value = value[1..].trim_start_matches(between);
    }
    let scheme =
        |value: &str| AUTH_SCHEMES.iter().find(|s| value.get(..s.len()).is_some_and(|v| v.eq_ignore_ascii_case(s)));
    let quote = rest[..rest.len() - value.len()].chars().next_back().filter(|c| matches!(c, '"' | '\''));
    if let Some(scheme) = scheme(value) {
        value = value[scheme.len()..].trim_start();
    }
    let between = &rest[..rest.len() - value.len()];
    // In compact JSON, a comma alone also separates a value from the next key.
    let is_argument =
        between.contains(',') && before.rsplit(['"', '\'']).next().is_some_and(|word| word.starts_with('-'));
    if value.is_empty() || !(is_argument || between.contains(['=', ':', ' ', '\t'])) {
        return format!("{before}{}", redact_keyword_values(rest));
    }
    let is_delimiter = |c: char| quote.map_or(c.is_whitespace() || ",;\"'".contains(c), |quote| c == quote);
    let stop = value.find(is_delimiter).unwrap_or(value.len());
    format!("{before}{between}{REMOVED}{}", redact_keyword_values(&value[stop..]))
}

/// Redacts the credentials in `https://user:password@host`.
fn redact_userinfo(line: &str) -> String {
    let cut = |word: &str| {
        userinfos(word)
            .fold(word.to_owned(), |word, user| word.replace(&format!("//{user}@"), &format!("//{REMOVED}@")))
    };
    line.split(' ').map(cut).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_after_a_keyword_is_redacted() {
        for (line, expected) in [
            ("mysql --password=abc --host=x", "mysql --password=[removed] --host=x"),
            ("Password: abc def", "Password: [removed] def"),
            ("{\"api_token\":\"abc\",\"a\":1}", "{\"api_token\":\"[removed]\",\"a\":1}"),
            ("token=a, secret=b;", "token=[removed], secret=[removed];"),
            ("nothing to see", "nothing to see"),
            ("wrong password", "wrong password"),
            (
                "AWS_SECRET_ACCESS_KEY=x MYSQL_PWD=y password2=z",
                "AWS_SECRET_ACCESS_KEY=[removed] MYSQL_PWD=[removed] password2=[removed]",
            ),
            ("wrong password, retry with token=x", "wrong password, retry with token=[removed]"),
            (r#"{"line":"password=\"a b c\" x"}"#, r#"{"line":"password=\"[removed]" x"}"#),
            ("tool --api-key=abc --x", "tool --api-key=[removed] --x"),
            (r#"["mysql", "--password", "abc", "-e"]"#, r#"["mysql", "--password", "[removed]", "-e"]"#),
            (r#"["tool","--token","abc"]"#, r#"["tool","--token","[removed]"]"#),
            (r#"{"error":"bad token","a":1}"#, r#"{"error":"bad token","a":1}"#),
            ("stats auth\tadmin:abc", "stats auth\t[removed]"),
            ("GET http://x/?key=abc&a=1", "GET http://x/?key=[removed]"),
            ("curl -H 'Authorization: Bearer abc.def' http://x", "curl -H 'Authorization: Bearer [removed]' http://x"),
            ("sent Bearer abc.def to it", "sent Bearer [removed] to it"),
            ("Proxy-Authorization: basic YTpi", "Proxy-Authorization: basic [removed]"),
        ] {
            assert_eq!(redact_text(line), expected);
        }
    }

    #[test]
    fn value_after_a_short_flag_is_redacted() {
        for (line, expected) in [
            ("/usr/bin/mysql -uroot -ps3cret -e 'select 1'", "/usr/bin/mysql -uroot -p[removed] -e 'select 1'"),
            ("[\"mysqladmin\",\"-ps3cret\",\"ping\"]", "[\"mysqladmin\",\"-p[removed]\",\"ping\"]"),
            ("redis-cli -a s3cret ping", "redis-cli -a [removed] ping"),
            ("sshpass -p 'my secret word' ssh host", "sshpass -p '[removed]' ssh host"),
            ("[\"sshpass\", \"-p\", \"s3cret\", \"ssh\"]", "[\"sshpass\", \"-p\", \"[removed]\", \"ssh\"]"),
            ("curl -u joe:s3cret http://x", "curl -u [removed] http://x"),
            ("curl --user joe:s3cret --user-agent x http://x", "curl --user [removed] --user-agent x http://x"),
            ("check_mysql -H db -p s3cret", "check_mysql -H db -p [removed]"),
            ("ssh -p 22 host; nc -p8080; mkdir -p /srv", "ssh -p 22 host; nc -p8080; mkdir -p /srv"),
        ] {
            assert_eq!(redact_text(line), expected);
        }
    }

    #[test]
    fn credentials_are_redacted_in_every_url() {
        assert_eq!(redact_text("ftp://jö:a?b#c@d@host/x@y z@"), "ftp://[removed]@host/x@y z@");
        assert_eq!(redact_text("http://a/,http://joe:s3cret@b/"), "http://a/,http://[removed]@b/");
    }

    #[test]
    fn overlapping_secrets_are_redacted_completely_in_any_order() {
        let secrets = ["", "lion", "lion-king", "king-ä", "move"].map(str::to_owned);
        assert_eq!(redact_values(&secrets, "a lion-king, lion-king-ä!"), "a [removed], [removed]!");
    }

    #[test]
    fn masking_keeps_the_length_of_a_line() {
        for (line, expected) in [
            ("password = 'äb',", "password = '***',"),
            ("url = 'http://am/ä'", "url = 'http://am/**'"),
            ("url = 'http://j:a b/c@am'", "url = 'http://**********'"),
            ("url = 'am?t'", "url = 'am?*'"),
            ("url = '", "url = '"),
            ("path = '/srv/a@b'", "path = '/srv/a@b'"),
        ] {
            assert_eq!(mask_line(line), expected);
        }
    }

    #[test]
    fn secrets_are_found_in_command_arguments() {
        let argv = |line: &str| line.split('|').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(find_in_command(&argv("mysql|-psword1|--host=db|--password|sword22")), ["sword1", "sword22"]);
        assert_eq!(find_in_command(&argv("/bin/sh|-c|curl -u joe:s3cret http://db")), ["joe:s3cret", "s3cret"]);
        assert_eq!(find_in_command(&argv("/bin/check|--port|8080")), [""; 0]);
    }
}
