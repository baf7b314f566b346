//! Finds the secrets in a configuration, for diffs, support bundles and the check of the file's mode.
//!
//! Redaction has two passes. First, every value that may hold a secret, such as an environment
//! variable or a key named "password", is replaced. Then these values are removed from all other text.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use toml_edit::{Array, Document, Item, TableLike, Value};

use baton_host::{
    secrets::{
        KnownSecrets, REMOVED, find_in_command, is_secret_fence_parameter, is_secret_name, may_hold_secrets,
        redact_text,
    },
    url::{HttpUrl, userinfos},
};

/// A part of a webhook's path counts as a token from this length on.
const TOKEN_LENGTH_MIN: usize = 16;

/// Returns whether a configuration has a recognizable password, and not just a value that may be one.
pub fn contains_password(text: &str) -> bool {
    let mut redactor = Redactor::default();
    redactor.redact_toml(text);
    redactor.has_seen_password
}

#[derive(Debug, Default)]
pub struct Redactor {
    pub known: KnownSecrets,
    /// If set, the secrets in the files that a configuration names become known too. Relative paths start here.
    pub files_dir: Option<PathBuf>,
    has_seen_password: bool,
    /// The new values for the current document, by their byte range.
    replacements: Vec<(Range<usize>, String)>,
}

/// What the enclosing keys imply about a value.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Public,
    MayBeSecret,
    /// The `secrets` of a fence device, which are the paths of files.
    SecretFiles,
}

impl Redactor {
    /// Runs the first pass, which keeps comments and line numbers. Returns `None` for invalid TOML.
    pub fn redact_toml(&mut self, text: &str) -> Option<String> {
        let document = Document::parse(text).ok()?;
        self.visit_table(document.as_table(), Scope::Public);
        self.replacements.sort_by_key(|(span, _)| span.start);
        let mut redacted = String::new();
        let mut copied = 0;
        for (span, value) in self.replacements.drain(..) {
            redacted.push_str(text.get(copied..span.start)?);
            copied = span.end;
            redacted.push_str(&quote(&value, text.get(span)?.matches('\n').count()));
        }
        Some(redacted + text.get(copied..)?)
    }

    /// Runs the second pass, which also removes any value after a keyword such as "password".
    pub fn redact_text(&self, text: &str) -> String {
        redact_text(&self.known.replace(text))
    }

    fn visit_table(&mut self, table: &dyn TableLike, outer: Scope) {
        if table.get("kind").and_then(Item::as_str) == Some("rbd") && !table.contains_key("keyring") {
            let user = table.get("user").and_then(Item::as_str).unwrap_or("admin");
            self.read_file("keyring", &format!("/etc/ceph/ceph.client.{user}.keyring"));
        }
        for (key, item) in table.iter() {
            let scope = match outer {
                Scope::Public if key == "secrets" => Scope::SecretFiles,
                Scope::Public if may_hold_secrets(key) => Scope::MayBeSecret,
                _ => outer,
            };
            if key == "config"
                && let Some(by_node) = item.as_table_like()
            {
                by_node.iter().filter_map(|(_, path)| path.as_str()).for_each(|path| self.read_file(key, path));
            }
            match item {
                Item::Table(table) => self.visit_table(table, scope),
                Item::ArrayOfTables(tables) => tables.iter().for_each(|table| self.visit_table(table, scope)),
                Item::Value(value) => self.visit_value(key, value, scope),
                Item::None => {}
            }
        }
    }

    fn visit_value(&mut self, key: &str, value: &Value, scope: Scope) {
        match value {
            Value::InlineTable(table) => self.visit_table(table, scope),
            Value::Array(array) => self.visit_array(key, array, scope),
            Value::String(text) => {
                let redacted = self.redact_string(key, text.value(), scope);
                self.replace(value, redacted);
            }
            _ if scope == Scope::Public => {}
            _ => self.replace(value, REMOVED.to_owned()),
        }
    }

    fn visit_array(&mut self, key: &str, array: &Array, scope: Scope) {
        // In `["--password", "x"]`, the secret is the argument after the flag.
        let words: Vec<String> = array.iter().map(|value| value.as_str().unwrap_or_default().to_owned()).collect();
        let passwords = find_in_command(&words);
        passwords.iter().for_each(|password| self.add_password(password));
        for (position, (value, mut word)) in array.iter().zip(words).enumerate() {
            if passwords.contains(&word) {
                self.replace(value, REMOVED.to_owned());
            } else if key != "command" || scope != Scope::Public || !value.is_str() {
                self.visit_value(key, value, scope);
            } else if position > 0 {
                self.known.redact_argument(&mut word);
                self.replace(value, word);
            }
        }
    }

    fn redact_string(&mut self, key: &str, text: &str, scope: Scope) -> String {
        if scope == Scope::MayBeSecret && is_secret_fence_parameter(&key.to_ascii_lowercase()) {
            self.add_password(text);
        }
        if key == "url"
            && let Ok(url) = HttpUrl::parse(text)
        {
            for token in url.path_and_query().split('/').filter(|part| part.len() >= TOKEN_LENGTH_MIN) {
                self.add_password(token);
            }
        }
        if scope == Scope::Public && !is_secret_name(text) && userinfos(text).next().is_none() {
            self.read_file(key, text);
            return redact_text(text);
        }
        find_in_command(&[text.to_owned()]).iter().for_each(|password| self.add_password(password));
        self.known.insert_candidate(text);
        REMOVED.to_owned()
    }

    fn add_password(&mut self, password: &str) {
        self.known.insert(password);
        // A path only tells where the password is.
        self.has_seen_password |= !password.is_empty() && !Path::new(password).is_absolute();
    }

    fn read_file(&mut self, key: &str, path: &str) {
        if let Some(dir) = &self.files_dir {
            self.known.collect_from_file(key, &dir.join(path));
        }
    }

    fn replace(&mut self, value: &Value, redacted: String) {
        if value.as_str() != Some(&redacted)
            && let Some(span) = value.span()
        {
            self.replacements.push((span, redacted));
        }
    }
}

/// Writes a TOML string that spans this number of line breaks.
fn quote(value: &str, line_breaks: usize) -> String {
    // The escapes of JSON are valid in TOML.
    let quoted = serde_json::Value::from(value).to_string();
    if line_breaks == 0 {
        return quoted;
    }
    format!("\"\"{}{}\"\"\"", &quoted[..quoted.len() - 1], "\\\n".repeat(line_breaks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redacted_document_is_valid_and_keeps_its_lines() {
        let text = "\u{feff}environment = { A = \"\"\"\nlion\ntiger\"\"\", B = 1 } # ü\nname = 'web'\n";
        let redacted = Redactor::default().redact_toml(text).unwrap();
        assert!(Document::parse(&redacted).is_ok() && !redacted.contains("tiger"), "{redacted}");
        assert_eq!(redacted.lines().nth(3), Some("name = 'web'"));
    }

    #[test]
    fn passwords_are_told_from_their_locations_and_from_other_values() {
        for (text, expected) in [
            ("parameters.replication_passwd = 'lion'", true),
            ("environment.DB = 'postgres://joe:lion@db/'", true),
            ("command = ['tool', '--token', 'lion']", true),
            ("url = 'https://chat/hooks/0123456789abcdef'", true),
            ("url = 'http://am/api/v2/alerts'", false),
            ("command = ['tool', '--password-file', '/etc/a']", false),
            ("password_file = 'db'\nsecrets.password = 'power'\nenvironment.MODE = 'production'", false),
        ] {
            assert_eq!(contains_password(text), expected, "{text}");
        }
    }
}
