//! Derives the site's navigation from the table of contents in `docs/README.md`.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::{pages, paths};

/// Returns MkDocs' `nav`, with a section for each heading and an entry for each link below it.
/// A link to a directory's `README.md` stands for all pages in that directory.
///
/// `files` are the files in `docs/`. Each page among them must be listed.
pub fn from_index(index: &str, files: &[PathBuf]) -> Result<Value> {
    let mut unlisted: Vec<&PathBuf> = files.iter().filter(|file| paths::has_extension(file, "md")).collect();
    unlisted.retain(|file| *file != Path::new("README.md"));
    let mut sections = vec![json!({ "Contents": "README.md" })];
    for (heading, body) in index.split("\n## ").skip(1).filter_map(|section| section.split_once('\n')) {
        let mut entries = Vec::new();
        for link in body.split('[').skip(1) {
            let Some((title, rest)) = link.split_once("](") else { continue };
            let Some((target, _)) = rest.split_once([')', '#']) else { continue };
            let title = title.split_whitespace().collect::<Vec<_>>().join(" ");
            let page = pages::location(&paths::resolve(Path::new("docs/README.md"), target)?);
            unlisted.retain(|file| **file != page);
            if page.ends_with("README.md") && files.contains(&page) {
                let mut subsection = vec![page.clone()];
                subsection.extend(unlisted.extract_if(.., |file| file.parent() == page.parent()).cloned());
                entries.push(json!({ title: subsection }));
            } else {
                entries.push(json!({ title: page }));
            }
        }
        sections.push(json!({ heading: entries }));
    }
    if let Some(page) = unlisted.first() {
        bail!("docs/{} is missing from the table of contents; add it to docs/README.md", page.display());
    }
    Ok(sections.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: &str = "# Manual\n\n## Tasks\n\n- [Long\n  title](a.md)\n- [Kinds](kinds/README.md)\n";

    #[test]
    fn headings_and_directories_become_sections() {
        let files = ["README.md", "a.md", "a.png", "kinds/README.md", "kinds/b.md"].map(PathBuf::from);
        let tasks = json!({ "Tasks": [{ "Long title": "a.md" }, { "Kinds": ["kinds/README.md", "kinds/b.md"] }] });
        assert_eq!(from_index(INDEX, &files).unwrap()[1], tasks);
    }

    #[test]
    fn an_unlisted_page_is_an_error() {
        let error = from_index(INDEX, &["new.md".into()]).unwrap_err();
        assert!(error.to_string().contains("docs/new.md"), "{error}");
    }
}
