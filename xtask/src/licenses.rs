//! Collects the licenses of the crates in the agent's binary, for the packages and the image.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use serde::Deserialize;

use crate::{
    package::Arch,
    run::{cargo, output},
};

/// The name of the file, which `agent/Cargo.toml` also lists.
pub const FILE: &str = "THIRD-PARTY-LICENSES";
const INTRODUCTION: &str =
    "Baton contains the standard library of Rust, whose license is MIT OR Apache-2.0, and these crates.
Their source is at https://crates.io. The texts of their licenses follow the list.\n\n";
/// The beginnings of the names of the files in which crates keep their terms.
const NAMES: [&str; 4] = ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Crate>,
}

#[derive(Deserialize)]
struct Crate {
    name: String,
    version: String,
    license: Option<String>,
    authors: Vec<String>,
    /// The project's own crates have none.
    source: Option<String>,
    manifest_path: PathBuf,
}

pub fn text(arch: Arch) -> Result<String> {
    let mut tree = cargo("tree");
    tree.args(["--package", "baton", "--edges", "normal,no-proc-macro", "--prefix", "none", "--target", arch.target()]);
    let tree = output(&mut tree)?;
    let linked: BTreeSet<_> = tree.lines().filter_map(|line| line.split(" (").next()?.split_once(" v")).collect();
    let metadata = output(cargo("metadata").args(["--format-version", "1", "--filter-platform", arch.target()]))?;
    let Metadata { packages } = serde_json::from_str(&metadata)?;

    let mut all = INTRODUCTION.to_owned();
    let mut users: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for it in packages.iter().filter(|it| it.source.is_some() && linked.contains(&(&*it.name, &*it.version))) {
        let license = it.license.as_deref().with_context(|| format!("the crate {} names no license", it.name))?;
        let texts = license_texts(it.manifest_path.parent().context("a manifest has no directory")?)?;
        // The copyright of a crate without such a file is only in its list of authors.
        let authors = if texts.is_empty() { format!(", by {}", it.authors.join(", ")) } else { String::new() };
        writeln!(all, "{} {}: {license}{}", it.name, it.version, authors.trim_end_matches(", by "))?;
        for text in texts {
            users.entry(text).or_default().insert(&it.name);
        }
    }
    for (text, names) in users {
        write!(all, "\n---- {} ----\n\n{text}\n", Vec::from_iter(names).join(", "))?;
    }
    Ok(all)
}

fn license_texts(dir: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.path().is_file() && NAMES.iter().any(|start| name.starts_with(start)) {
            texts.push(String::from_utf8_lossy(&fs::read(entry.path())?).trim().to_owned());
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_foreign_crates_of_the_binary_are_credited() {
        let text = text(Arch::default()).unwrap();
        let is_listed =
            |name: &str| text.lines().any(|line| line.starts_with(&format!("{name} ")) && line.contains(": "));
        assert!(is_listed("tokio") && is_listed("ring") && text.contains("Tokio Contributors"));
        assert!(!is_listed("baton-cluster") && !is_listed("serde_derive"));
        assert_eq!(include_str!("../../agent/Cargo.toml").matches(FILE).count(), 2);
    }
}
