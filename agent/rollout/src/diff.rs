//! Shows the difference between two bundles.

use std::{iter, path::Path, time::Duration};

use similar::TextDiff;
use toml_edit::{
    Array, DocumentMut,
    visit::{self, Visit},
};

use crate::{
    bundle::{Bundle, FileVersion},
    store::Store,
};
use baton_host::{sanitize, secrets};

/// After this time, the comparison settles for a longer difference.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A longer difference of one file is cut off.
const LINES_MAX: usize = 1_000;

/// Returns a unified diff of the configuration and of the files that `new` changes, without secrets.
pub fn between(store: &Store, old: &Bundle, new: &Bundle) -> String {
    let files = new.named().map(|(path, entry)| {
        let before = old.files.get(path);
        // If only some nodes have drifted, their version is the one that changes.
        let mut versions = before.into_iter().flat_map(|old| iter::once(&old.version).chain(old.originals.values()));
        let hash = |version: &Option<FileVersion>| version.as_ref().map(|version| version.hash.clone());
        match (before, versions.find(|version| hash(version) != hash(&entry.version))) {
            (Some(_), None) => String::new(),
            (_, old) => of_versions(store, path, old.and_then(Option::as_ref), entry.version.as_ref()),
        }
    });
    of_file("baton.toml", &old.configuration, &new.configuration) + &files.collect::<String>()
}

fn of_versions(store: &Store, path: &Path, old: Option<&FileVersion>, new: Option<&FileVersion>) -> String {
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
        (Ok(old), Ok(new)) => of_file(&name, &old, &new),
    }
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
    let omitted = text.lines().count().saturating_sub(LINES_MAX);
    let note = (omitted > 0).then(|| format!("({omitted} more lines)\n"));
    text.lines().take(LINES_MAX).map(redact).chain(note).collect()
}

/// Collects the secrets in argument lists, where a value need not be on the same line as its flag.
#[derive(Default)]
struct CommandSecrets(Vec<String>);

impl Visit<'_> for CommandSecrets {
    fn visit_table_like_kv(&mut self, key: &str, item: &toml_edit::Item) {
        // The path of a chat's webhook is its password.
        if key == "url"
            && let Some(Ok(url)) = item.as_str().map(baton_host::url::HttpUrl::parse)
        {
            self.0.extend(url.path_and_query().strip_prefix('/').filter(|path| !path.is_empty()).map(str::to_owned));
        }
        visit::visit_table_like_kv(self, key, item);
    }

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
