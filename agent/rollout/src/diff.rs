//! Shows the difference between two bundles.

use std::time::Duration;

use similar::TextDiff;
use toml_edit::{
    Array, DocumentMut,
    visit::{self, Visit},
};

use crate::bundle::Bundle;
use baton_host::{sanitize, secrets};

/// After this time, the comparison settles for a longer difference.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a unified diff of the configuration and of the files in `new`, without secrets.
pub fn between(old: &Bundle, new: &Bundle) -> String {
    let files = new.files.iter().map(|(path, file)| {
        of_file(&path.display().to_string(), old.files.get(path).map_or("", |old| &old.text), &file.text)
    });
    of_file("baton.toml", &old.configuration, &new.configuration) + &files.collect::<String>()
}

fn of_file(name: &str, old: &str, new: &str) -> String {
    if old != new && [old, new].iter().any(|text| secrets::contains_private_key(text)) {
        return format!("{name} changes; it contains a private key and is not shown\n");
    }
    let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(old, new);
    let text = diff.unified_diff().header(name, name).to_string();
    let mut found = CommandSecrets::default();
    [old, new].iter().filter_map(|text| text.parse::<DocumentMut>().ok()).for_each(|toml| found.visit_document(&toml));
    let redact = |line: &str| {
        // With its marker, a removed `prefer` would look like the option `-pPASSWORD`.
        let (marker, content) = line.split_at_checked(1).unwrap_or(("", line));
        sanitize::mask_controls(&format!("{marker}{}", secrets::redact_values(&found.0, content))) + "\n"
    };
    text.lines().map(redact).collect()
}

/// Collects the secrets in argument lists, where a value need not be on the same line as its flag.
#[derive(Default)]
struct CommandSecrets(Vec<String>);

impl Visit<'_> for CommandSecrets {
    fn visit_array(&mut self, array: &Array) {
        let arguments: Vec<String> = array.iter().filter_map(|value| value.as_str().map(str::to_owned)).collect();
        self.0.extend(secrets::find_in_command(&arguments));
        visit::visit_array(self, array);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_and_secret_arguments_are_not() {
        let diff = of_file("a", "prefer = 1\n", "command = [\n\"tool\",\n\"--password\",\n\"hunter2\",\n]\n");
        assert!(diff.contains("\n-prefer = 1\n") && diff.contains("tool") && !diff.contains("hunter2"), "{diff}");
    }

    #[test]
    fn changed_lines_are_shown_without_secrets_or_escape_sequences() {
        let diff = of_file("a", "kept\n", "kept\nadded \u{1b}[2J\npassword = \"hunter2\"\n");
        assert!(diff.contains(" kept\n+added") && !diff.contains("hunter2") && !diff.contains('\u{1b}'), "{diff}");
        assert!(!of_file("a", "", "-----BEGIN PRIVATE KEY-----\nMIIE\n").contains("MIIE"));
        assert_eq!(of_file("a", "same\n", "same\n"), "");
    }
}
