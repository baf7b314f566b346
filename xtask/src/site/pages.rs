//! Copies the manual, and every other file of the repository that it links to, for MkDocs.
//!
//! The site therefore shows the examples of its own version, wherever it is hosted.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use super::{markdown, paths};

/// Writes the pages and images of the repository at `root` to `destination`.
pub fn copy(root: &Path, destination: &Path) -> Result<()> {
    let docs = Path::new("docs");
    let mut pending: Vec<PathBuf> = paths::files_below(&root.join(docs))?.iter().map(|file| docs.join(file)).collect();
    let mut copied = BTreeSet::new();
    while let Some(source) = pending.pop() {
        if !copied.insert(source.clone()) {
            continue;
        }
        let page = location(&source);
        if source.starts_with(docs) && !paths::has_extension(&source, "md") {
            let image = fs::read(root.join(&source)).with_context(|| format!("cannot read {}", source.display()))?;
            paths::write(&destination.join(page), image)?;
            continue;
        }
        let to_top = "../".repeat(page.components().count() - 1);
        let text = markdown::rewrite_links(&as_markdown(root, &source)?, |link| {
            let (file, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
            let target = paths::resolve(&source, file)?;
            ensure!(root.join(&target).exists(), "{}: broken link to {link}", source.display());
            let rewritten = format!("{to_top}{}{anchor}", location(&target).display());
            pending.push(target);
            Ok(rewritten)
        })?;
        paths::write(&destination.join(page), markdown::indent_lists(&text))?;
    }
    Ok(())
}

/// Returns the path under which MkDocs gets a file or directory of the repository.
pub fn location(source: &Path) -> PathBuf {
    if let Ok(page) = source.strip_prefix("docs") {
        return page.to_owned();
    }
    let suffix = if paths::has_extension(source, "md") { "" } else { ".md" };
    format!("repository/{}{suffix}", source.display()).into()
}

/// Returns a page unchanged, a directory as a list of links, and any other file as a code block.
fn as_markdown(root: &Path, source: &Path) -> Result<String> {
    let path = root.join(source);
    if paths::has_extension(source, "md") {
        return paths::read(&path);
    }
    let body = if path.is_dir() {
        let dir = source.file_name().unwrap_or_default().display();
        paths::files_below(&path)?.iter().map(|file| format!("- [`{0}`]({dir}/{0})\n", file.display())).collect()
    } else {
        let language = source.extension().unwrap_or_default().display();
        format!("```{language}\n{}\n```\n", paths::read(&path)?.trim_end())
    };
    Ok(format!("# {}\n\n{body}", source.display()))
}
