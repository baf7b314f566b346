//! Shows the difference between two bundles.

use std::{iter, path::Path, time::Duration};

use similar::{DiffableStr as _, TextDiff};

use crate::{
    bundle::{Bundle, FileVersion},
    redact::Redactor,
    store::Store,
};
use baton_host::{sanitize, secrets};

/// After this time, the comparison settles for a longer difference.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A longer difference of one file is cut off.
const LINES_MAX: usize = 1_000;

/// Returns a unified diff of the configuration and of the files that `new` changes, without secrets.
pub fn between(store: &Store, old: &Bundle, new: &Bundle) -> String {
    let mut redactor = Redactor::default();
    let configuration = of_file(&mut redactor, "baton.toml", &old.configuration, &new.configuration);
    let files = new.named().map(|(path, entry)| {
        let before = old.files.get(path);
        // If only some nodes have drifted, their version is the one that changes.
        let mut versions = before.into_iter().flat_map(|old| iter::once(&old.version).chain(old.originals.values()));
        let hash = |version: &Option<FileVersion>| version.as_ref().map(|version| version.hash.clone());
        match (before, versions.find(|version| hash(version) != hash(&entry.version))) {
            (Some(_), None) => String::new(),
            (_, old) => of_versions(&mut redactor, store, path, old.and_then(Option::as_ref), entry.version.as_ref()),
        }
    });
    configuration + &files.collect::<String>()
}

fn of_versions(
    redactor: &mut Redactor,
    store: &Store,
    path: &Path,
    old: Option<&FileVersion>,
    new: Option<&FileVersion>,
) -> String {
    let name = sanitize::mask_controls(&path.to_string_lossy());
    let text = |version: Option<&FileVersion>| match version {
        None => Ok(String::new()),
        Some(version) if version.is_secret => Err("not every user may read it"),
        Some(version) => {
            let contents = store.contents(version).map_err(|_| "only nodes have it")?;
            String::from_utf8(contents).ok().filter(|text| !text.contains('\0')).ok_or("it is binary")
        }
    };
    match (text(old), text(new)) {
        _ if new.is_none() => format!("{name} is removed\n"),
        (Err(reason), _) | (_, Err(reason)) => format!("{name} changes; it is not shown, because {reason}\n"),
        (Ok(old), Ok(new)) => of_file(redactor, &name, &old, &new),
    }
}

fn of_file(redactor: &mut Redactor, name: &str, old: &str, new: &str) -> String {
    if old != new && [old, new].iter().any(|text| secrets::contains_private_key(text)) {
        return format!("{name} changes; it contains a private key and is not shown\n");
    }
    // The originals are compared, so that a changed secret still appears as a changed line.
    let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(old, new);
    let redacted = [old, new].map(|text| redactor.redact_toml(text).unwrap_or_else(|| text.to_owned()));
    let [old_lines, new_lines] = redacted.each_ref().map(|text| text.as_str().tokenize_lines());
    let mut lines = Vec::new();
    let mut omitted = 0_usize;
    for hunk in diff.unified_diff().iter_hunks() {
        if lines.len() < LINES_MAX {
            lines.push(hunk.header().to_string());
        }
        for change in hunk.iter_changes() {
            if lines.len() >= LINES_MAX {
                omitted += 1;
                continue;
            }
            let line = match change.new_index() {
                Some(index) => new_lines.get(index),
                None => change.old_index().and_then(|index| old_lines.get(index)),
            };
            let line = line.copied().unwrap_or_default().trim_end_matches(['\r', '\n']);
            lines.push(format!("{}{}", change.tag(), redactor.redact_text(line)));
            if change.missing_newline() {
                lines.push("\\ No newline at end of file".to_owned());
            }
        }
    }
    if lines.is_empty() {
        return String::new();
    }
    if omitted > 0 {
        lines.push(format!("({omitted} more lines)"));
    }
    sanitize::mask_controls(&format!("--- {name}\n+++ {name}\n{}\n", lines.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_file(name: &str, old: &str, new: &str) -> String {
        super::of_file(&mut Redactor::default(), name, old, new)
    }

    #[test]
    fn a_value_that_a_support_bundle_hides_appears_only_as_a_changed_line() {
        for template in ["environment.PIN = 'X'\n", "command = ['tool', '--pin', 'X']\n", "url = 'https://chat/X'\n"] {
            let diff = of_file("a", &template.replace('X', "lion"), &template.replace('X', "tiger"));
            assert!(!diff.contains("lion") && !diff.contains("tiger"), "{diff}");
            assert_eq!(diff.matches(secrets::REMOVED).count(), 2, "{diff}");
        }
    }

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
