//! Collects the secrets of a configuration, so that they can be removed from any other text.

use std::{collections::BTreeSet, fs::File, io::Read as _, path::Path};

use super::{REMOVED, SECRET_LENGTH_MIN, is_secret_name, replace_values, url_passwords};

/// A possible secret that consists only of letters is searched for from this length on. Shorter
/// words, such as "node", are too common.
const WORD_LENGTH_MIN: usize = 8;
/// The maximum number of bytes read from a file with secrets.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// HAProxy keywords that are followed by a secret. See "stats auth", "user" and "password" in the
/// HAProxy manual.
const HAPROXY_SECRET_KEYWORDS: [&str; 5] = ["auth", "password", "insecure-password", "http-auth", "crt-password"];

/// The secrets found so far.
#[derive(Debug, Default)]
pub struct KnownSecrets(BTreeSet<String>);

impl KnownSecrets {
    /// Replaces every occurrence of a known secret.
    pub fn replace(&self, text: &str) -> String {
        replace_values(&self.0, text)
    }

    /// Redacts a command argument, since any flag may take a secret. Paths, short numbers and the
    /// flags themselves are kept.
    pub fn redact_argument(&mut self, word: &mut String) {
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
    pub fn insert(&mut self, secret: &str) {
        self.0.extend((secret.trim().len() >= SECRET_LENGTH_MIN).then(|| secret.trim().to_owned()));
    }

    /// Remembers a possible secret and the secrets within it, such as "x" in "--password=x".
    pub fn insert_candidate(&mut self, text: &str) {
        if text.len() >= WORD_LENGTH_MIN || !text.bytes().all(|b| b.is_ascii_alphabetic()) {
            self.insert(text);
        }
        let parts: Vec<&str> = text.split(['=', ',', ' ', '"', '\'']).collect();
        parts.windows(2).filter(|two| is_secret_name(two[0])).for_each(|two| self.insert(two[1]));
        url_passwords(text).for_each(|password| self.insert(password));
    }

    /// Remembers the secrets in a file that the configuration refers to under `key`.
    pub fn collect_from_file(&mut self, key: &str, path: &Path) {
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
}

fn read(path: &Path) -> Option<String> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
