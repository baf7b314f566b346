//! `audit` checks the dependencies, and `release` turns a tag into packages with checksums.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{
    package::{self, Arguments, VERSION},
    run::{cargo_tool, output, root, run, target_dir},
    setup,
};

/// Fails on an advisory, a license or source that `deny.toml` does not allow, or a stale lock file.
pub fn audit() -> Result<()> {
    setup::ensure_cargo_tool("cargo-deny", "~0.22")?;
    run(cargo_tool("deny").args(["--locked", "check"]))
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    let git = |arguments: &[&str]| output(Command::new("git").args(arguments).current_dir(root()));
    let (tag, changes) = (format!("v{VERSION}"), git(&["status", "--porcelain"])?);
    ensure!(changes.is_empty(), "a release needs a clean work tree; commit or remove these files:\n{changes}");
    let is_tagged = git(&["tag", "--points-at", "HEAD"])?.lines().any(|line| line == tag);
    ensure!(is_tagged, "this commit does not have the tag of its version; run `git tag {tag}`, or check that tag out");

    let dir = target_dir().join("package").join(&tag);
    fs::create_dir_all(&dir)?;
    let mut files = package::execute(arguments)?;
    files.extend(["compose.yaml", "static-pod.yaml"].map(|name| root().join("config/container").join(name)));
    for package in files {
        let name = package.file_name().context("the package has no file name")?;
        fs::copy(&package, dir.join(name))?;
        let checksum = output(Command::new("sha256sum").arg(name).current_dir(&dir))?;
        fs::write(dir.join(name).with_added_extension("sha256"), checksum)?;
    }
    println!("the release is in {}", dir.display());
    Ok(())
}
