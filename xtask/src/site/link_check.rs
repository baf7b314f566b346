//! Checks the links within the built site. MkDocs 1.4 checks neither anchors nor the theme's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};

use super::paths;

pub fn check(site: &Path) -> Result<()> {
    let mut files = BTreeMap::new();
    for file in paths::files_below(site)? {
        let html = if paths::has_extension(&file, "html") { paths::read(&site.join(&file))? } else { String::new() };
        files.insert(file, html);
    }
    let broken = broken_links(&files)?;
    ensure!(broken.is_empty(), "the site has broken links:\n{}", broken.join("\n"));
    Ok(())
}

/// Describes each link whose file or anchor is missing. `files` has every file with its HTML, if any.
fn broken_links(files: &BTreeMap<PathBuf, String>) -> Result<Vec<String>> {
    let anchors: BTreeMap<_, _> = files.iter().map(|(file, html)| (file, attributes(html, "id"))).collect();
    let mut broken = Vec::new();
    for (page, html) in files {
        let links = attributes(html, "href").into_iter().chain(attributes(html, "src"));
        for link in links.filter(|link| !paths::is_external(link)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = anchors.get(&paths::resolve(page, file)?);
            if !target.is_some_and(|ids| anchor.is_empty() || ids.contains(anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    Ok(broken)
}

/// Returns the values of an attribute in all tags of a page.
fn attributes<'a>(html: &'a str, name: &str) -> BTreeSet<&'a str> {
    let prefix = format!(" {name}=\"");
    let tags = html.split('<').filter_map(|rest| rest.split('>').next());
    tags.filter_map(|tag| tag.split_once(&prefix)?.1.split('"').next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_and_anchors_are_reported() {
        let links = r#"<a href="../b.html#here"><a href="../b.html#gone"><img src="c.png">"#;
        let files = [("dir/a.html".into(), links.into()), ("b.html".into(), r#"<h2 id="here">"#.into())];
        assert_eq!(broken_links(&files.into()).unwrap(), ["dir/a.html: ../b.html#gone", "dir/a.html: c.png"]);
    }
}
