//! Redacts secrets in a support bundle.
//!
//! Redaction has two passes. First, every configuration value that may hold a secret, such as an
//! environment variable or a key named "password", is replaced. Then these values, and the secrets
//! in files that the configuration refers to, are removed from all other files of the bundle.

use std::{collections::BTreeSet, fs::File, io::Read as _, path::Path};

use toml::{Table, Value};

use baton_host::{
    secrets::{REMOVED, find_in_command, is_secret_name, redact_text},
    url::userinfos,
};

/// Shorter values, such as "yes" or "1", are redacted in place but not searched for elsewhere.
const SECRET_LENGTH_MIN: usize = 4;
/// A possible secret that consists only of letters is searched for from this length on. Shorter
/// words, such as "node", are too common.
const WORD_LENGTH_MIN: usize = 8;
/// The maximum number of bytes read from a file with secrets.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Tables whose values are passed to external commands and may contain anything.
const FREE_FORM_TABLES: [&str; 2] = ["environment", "parameters"];
/// HAProxy keywords that are followed by a secret. See "stats auth", "user" and "password" in the
/// HAProxy manual.
const HAPROXY_SECRET_KEYWORDS: [&str; 5] = ["auth", "password", "insecure-password", "http-auth", "crt-password"];

/// The secrets found so far.
#[derive(Debug, Default)]
pub(super) struct Secrets(BTreeSet<String>);

impl Secrets {
    /// Returns a redacted copy of a configuration and remembers its secrets. Relative paths are
    /// resolved against `dir`.
    ///
    /// Comments are removed, because they may contain anything. Returns `None` if the text is not
    /// valid TOML.
    pub fn redact_config(&mut self, text: &str, dir: &Path) -> Option<String> {
        let Ok(mut table) = text.parse::<Table>() else {
            // The agent's error message about the file may quote any of its lines.
            text.split(['"', '\'']).skip(1).step_by(2).for_each(|quoted| self.insert(quoted));
            return None;
        };
        self.redact_table(&mut table, dir, false);
        // A secret may also appear under a key that looks harmless.
        toml::to_string(&table).ok().map(|text| self.replace_known(&text))
    }

    fn redact_table(&mut self, table: &mut Table, dir: &Path, all_secret: bool) {
        if table.get("kind").and_then(Value::as_str) == Some("rbd") && !table.contains_key("keyring") {
            let user = table.get("user").and_then(Value::as_str).unwrap_or("admin");
            self.collect_from_file("keyring", Path::new(&format!("/etc/ceph/ceph.client.{user}.keyring")));
        }
        for (key, value) in table.iter_mut() {
            let secret = all_secret || FREE_FORM_TABLES.contains(&key.as_str()) || is_secret_name(key);
            if let Some(text) = value.as_str().filter(|_| is_secret_name(key)) {
                self.insert(text);
            }
            self.redact_value(key, value, dir, secret);
        }
    }

    fn redact_value(&mut self, key: &str, value: &mut Value, dir: &Path, secret: bool) {
        match value {
            Value::Table(table) if key == "config" => {
                // This table has one HAProxy configuration file per node.
                table
                    .iter()
                    .filter_map(|(_, v)| v.as_str())
                    .for_each(|path| self.collect_from_file(key, &dir.join(path)));
            }
            Value::Table(table) => self.redact_table(table, dir, secret),
            Value::Array(values) if key == "command" && !secret => {
                let words: Vec<String> = values.iter().map(|v| v.as_str().unwrap_or_default().to_owned()).collect();
                find_in_command(&words).iter().for_each(|word| self.insert(word));
                for value in values.iter_mut().skip(1) {
                    if let Value::String(word) = value {
                        self.redact_argument(word);
                    }
                }
            }
            Value::Array(values) => {
                // In `["--password", "x"]`, the secret is the argument after the flag.
                let words: Vec<String> = values.iter().map(|v| v.as_str().unwrap_or_default().to_owned()).collect();
                let secrets = find_in_command(&words);
                secrets.iter().for_each(|word| self.insert(word));
                for value in values {
                    let is_secret_argument = value.as_str().is_some_and(|text| secrets.iter().any(|word| word == text));
                    self.redact_value(key, value, dir, secret || is_secret_argument);
                }
            }
            Value::String(text) if secret || is_secret_name(text) || userinfos(text).next().is_some() => {
                self.insert_candidate(text);
                *text = REMOVED.to_owned();
            }
            Value::String(text) => {
                self.collect_from_file(key, &dir.join(&*text));
                *text = redact_text(text);
            }
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) | Value::Datetime(_) if secret => {
                *value = Value::String(REMOVED.to_owned());
            }
            _ => {}
        }
    }

    /// Redacts a command argument, since any flag may take a secret. Paths, short numbers and the
    /// flags themselves are kept.
    fn redact_argument(&mut self, word: &mut String) {
        let harmless = |text: &str| {
            let path = text.starts_with('/') && !text.contains(['=', ':', '@', ' ', '?']);
            path || (text.len() < 6 && text.bytes().all(|b| b.is_ascii_digit()))
        };
        let flag = match word.split_once('=') {
            Some((flag, _)) if flag.starts_with('-') => flag.len() + 1,
            None if word.starts_with("--") => word.len(),
            // A short flag may have its value attached, as in "-pPASS".
            None if word.starts_with('-') => word.char_indices().nth(2).map_or(word.len(), |(at, _)| at),
            _ => 0,
        };
        let value = &word[flag..];
        if value.is_empty() || harmless(value) {
            return;
        }
        // A value that looks like a password is also searched for in the other files.
        let mixed = value.bytes().any(|b| b.is_ascii_digit()) && value.bytes().any(|b| b.is_ascii_alphabetic());
        if value.len() >= WORD_LENGTH_MIN && mixed && value.bytes().all(|b| b.is_ascii_alphanumeric()) {
            self.insert(value);
        }
        value.split_once(':').into_iter().for_each(|(_, password)| self.insert(password));
        word.replace_range(flag.., REMOVED);
    }

    /// Remembers a value that is known to be a secret.
    fn insert(&mut self, secret: &str) {
        self.0.extend((secret.trim().len() >= SECRET_LENGTH_MIN).then(|| secret.trim().to_owned()));
    }

    /// Remembers a possible secret and the secrets within it, such as "x" in "--password=x".
    fn insert_candidate(&mut self, text: &str) {
        if text.len() >= WORD_LENGTH_MIN || !text.bytes().all(|b| b.is_ascii_alphabetic()) {
            self.insert(text);
        }
        let parts: Vec<&str> = text.split(['=', ',', ' ', '"', '\'']).collect();
        parts.windows(2).filter(|two| is_secret_name(two[0])).for_each(|two| self.insert(two[1]));
        for (_, password) in userinfos(text).filter_map(|user| user.split_once(':')) {
            self.insert(password);
        }
    }

    /// Remembers the secrets in a file that the configuration refers to.
    fn collect_from_file(&mut self, key: &str, path: &Path) {
        let words: &[&str] = match key {
            "key_file" => &[],
            "keyring" => &["key", "="],
            "config" => &HAPROXY_SECRET_KEYWORDS,
            _ => return,
        };
        let Some(text) = read(path) else { return };
        for line in text.lines() {
            let mut before = "";
            for word in line.split_whitespace() {
                let follows = words.contains(&before) && !words.contains(&word);
                // The length limit skips the short words in the header of a key file.
                if (words.is_empty() && word.len() >= 16) || (follows && (before != "auth" || word.contains(':'))) {
                    self.insert(word);
                    // The value may have the form "user:password".
                    word.split_once(':').into_iter().for_each(|(_, password)| self.insert(password));
                }
                before = word;
            }
        }
    }

    /// Removes all known secrets from a text, and any value after a keyword such as "password".
    pub fn redact_text(&self, text: &str) -> String {
        redact_text(self.replace_known(text).trim_end_matches('\n')) + "\n"
    }

    fn replace_known(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // Replace the longest first, because one secret may contain another.
        let mut known: Vec<&String> = self.0.iter().collect();
        known.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for secret in known {
            if text.contains(secret.as_str()) {
                text = text.replace(secret.as_str(), REMOVED);
            }
        }
        text
    }
}

fn read(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_secrets_are_redacted_and_other_settings_are_kept() {
        let text = r#"
            # the old one was hunter22
            [cluster]
            name = "lb"
            [[group]]
            name = "db"
            [[group.resource]]
            kind = "script"
            command = ["/bin/db", "--password=swordfish1"]
            environment = { USER = "admin", PIN = 1234 }
            url = "https://joe:tiger99@example.net/"
        "#;
        let mut secrets = Secrets::default();
        let clean = secrets.redact_config(text, Path::new("/")).unwrap();
        for secret in ["hunter22", "swordfish1", "admin", "1234", "tiger99"] {
            assert!(!clean.contains(secret), "{secret} in\n{clean}");
        }
        assert!(clean.contains("name = \"db\"") && clean.contains("/bin/db") && clean.contains("USER"), "{clean}");
        let log = secrets.redact_text("connected as admin with swordfish1 or tiger99\n");
        assert_eq!(log, "connected as admin with [removed] or [removed]\n");
        assert_eq!(secrets.redact_config("no toml with \"quoted99\"", Path::new("/")), None);
        assert_eq!(secrets.redact_text("quoted99 at https://joe:x@host/\n"), "[removed] at https://[removed]@host/\n");
    }

    #[test]
    fn secret_after_a_flag_is_redacted_everywhere() {
        for command in [
            r#"["mysqladmin", "--password", "s3cret"]"#,
            r#"["mysqladmin", "-ps3cret"]"#,
            r#"["redis-cli", "-a", "s3cret", "ping"]"#,
            r#"["tool", "--api-key=s3cret"]"#,
            r#"["curl", "-H", "Authorization: Bearer s3cret", "http://x"]"#,
            r#"["/bin/sh", "-c", "mysqladmin -ps3cret ping"]"#,
        ] {
            let text = format!("command = {command}\nnote = \"see s3cret\"\n");
            let mut secrets = Secrets::default();
            let clean = secrets.redact_config(&text, Path::new("/")).unwrap();
            assert!(clean.contains("command") && !clean.contains("s3cret"), "{clean}");
            assert!(!secrets.redact_text(&format!("ran {command}")).contains("s3cret"), "{command}");
        }
    }

    #[test]
    fn command_keeps_its_executable_flags_and_paths() {
        let text = r#"command = ["/usr/bin/tool", "-c", "/etc/tool.conf", "--pin", "tiger", "--port=80", "joe:lion", "-xcat"]"#;
        let clean = Secrets::default().redact_config(text, Path::new("/")).unwrap();
        let kept = r#"command = ["/usr/bin/tool", "-c", "/etc/tool.conf", "--pin", "[removed]", "--port=80", "[removed]", "-x[removed]"]"#;
        assert_eq!(clean.trim_end(), kept);
    }

    #[test]
    fn secrets_in_referenced_files_are_redacted() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("cluster.key", "baton cluster key 1\n0123456789abcdef0123456789abcdef\n");
        write("ceph.keyring", "[client.baton]\n\tkey = AQBsecretsecret==\n\tcaps mon = \"profile rbd\"\n");
        write("haproxy.cfg", "frontend web\n  bind :80\n  stats auth admin:s3cr\n  user joe insecure-password tiger\n");
        let text = "[cluster]\nkey_file = \"cluster.key\"\n[[r]]\nkeyring = \"ceph.keyring\"\nconfig = { lb1 = \"haproxy.cfg\" }\n";
        let mut secrets = Secrets::default();
        secrets.redact_config(text, dir.path()).unwrap();
        let log = "0123456789abcdef0123456789abcdef AQBsecretsecret== s3cr tiger frontend profile\n";
        assert_eq!(secrets.redact_text(log), "[removed] [removed] [removed] [removed] frontend profile\n");
    }
}
