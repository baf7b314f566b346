//! `site`: builds the manual as a static site with MkDocs, and checks its links.
//!
//! The manual is written to be read in the repository, so MkDocs gets an adapted copy of it.

mod link_check;
mod markdown;
mod navigation;
mod pages;
mod paths;

use std::{fs, process::Command};

use anyhow::{Context, Result};

use crate::{
    run::{root, run, target_dir},
    setup,
};

pub fn execute() -> Result<()> {
    setup::ensure_for_site()?;
    build()
}

/// Builds the site in `target/site/html`. Fails if a link is broken, or if a page is missing from
/// the table of contents.
pub fn build() -> Result<()> {
    let dir = target_dir().join("site");
    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    pages::copy(&root(), &dir.join("pages"))?;

    let docs = root().join("docs");
    let navigation = navigation::from_index(&paths::read(&docs.join("README.md"))?, &paths::files_below(&docs)?)?;
    let config = dir.join("mkdocs.yml");
    paths::write(&config, format!("{}\nnav: {navigation}\n", include_str!("mkdocs.yml")))?;
    run(Command::new(setup::MKDOCS).args(["build", "--config-file"]).arg(config))?;

    let html = dir.join("html");
    // The theme's error page has absolute links, which break if the site is published under a path.
    fs::remove_file(html.join("404.html")).context("cannot remove the theme's 404.html")?;
    link_check::check(&html)?;
    eprintln!("site: to read it, run: python3 -m http.server --bind 127.0.0.1 --directory {}", html.display());
    Ok(())
}
