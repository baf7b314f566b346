//! Shows the difference between two bundles.

use std::time::Duration;

use similar::TextDiff;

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
    if old != new && [old, new].iter().any(|text| text.contains("PRIVATE KEY-----")) {
        return format!("{name} changes; it contains a private key and is not shown\n");
    }
    let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(old, new);
    let text = diff.unified_diff().header(name, name).to_string();
    text.lines().map(|line| secrets::redact_text(&sanitize::mask_controls(line)) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_lines_are_shown_without_secrets_or_escape_sequences() {
        let diff = of_file("a", "kept\n", "kept\nadded \u{1b}[2J\npassword = \"hunter2\"\n");
        assert!(diff.contains(" kept\n+added") && !diff.contains("hunter2") && !diff.contains('\u{1b}'), "{diff}");
        assert!(!of_file("a", "", "-----BEGIN PRIVATE KEY-----\nMIIE\n").contains("MIIE"));
        assert_eq!(of_file("a", "same\n", "same\n"), "");
    }
}
