//! Unpacks Debian packages of any suite and architecture, and makes a program run without being installed.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    package::Arch,
    run::{first_line, output, run, target_dir},
};

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Unpacks a package with its libraries, and returns a runnable copy of its `program` in `/usr/sbin`.
pub fn fetch(suite: &str, package: &str, program: &str) -> Result<PathBuf> {
    let is_name = !suite.is_empty() && suite.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-');
    ensure!(is_name, "invalid suite name");
    let dir = std::path::absolute(target_dir().join(package).join(suite))?;
    // The suffix makes apt fail if only the base suite has the package.
    unpack(&dir, suite, Arch::default(), &[&format!("{package}/{suite}"), "patchelf"])?;
    let binary = dir.join("bin").join(program);
    fs::create_dir_all(dir.join("bin"))?;
    relocate(&dir.join("root"), program, &binary)?;
    Ok(binary)
}

/// Empties `dir`, and unpacks packages with their dependencies into its subdirectory `root`. Returns the address of
/// the source of each package, by its name.
pub fn unpack(dir: &Path, suite: &str, arch: Arch, packages: &[&str]) -> Result<BTreeMap<String, String>> {
    ensure!(fs::remove_dir_all(dir).is_ok() || !dir.exists(), "cannot remove {}", dir.display());
    let state = dir.join("apt");
    for part in ["lists/partial", "archives/partial"] {
        fs::create_dir_all(state.join(part)).with_context(|| format!("cannot create {part} in {}", state.display()))?;
    }
    fs::write(state.join("sources.list"), sources(&mirror()?, suite))?;
    run(apt(&state, arch).args(["update", "--error-on=any"]))?;
    run(apt(&state, arch).args(["install", "--download-only", "--no-install-recommends", "-t", suite]).args(packages))?;
    let mut origins = BTreeMap::new();
    for package in files(&state.join("archives"), |name| name.ends_with(".deb"))? {
        run(Command::new("dpkg-deb").arg("-x").arg(&package).arg(dir.join("root")))?;
        let format = "${Package} https://snapshot.debian.org/package/${source:Package}/${source:Version}/";
        let line = output(Command::new("dpkg-deb").args(["--show", "--showformat", format]).arg(&package))?;
        origins.extend(line.split_once(' ').map(|(name, source)| (name.to_owned(), source.trim().to_owned())));
    }
    fs::remove_dir_all(&state)?;
    Ok(origins)
}

/// Writes a copy of a program that uses the loader and the libraries in `root`. A wrapper script would
/// change the process name, and HAProxy's master would bypass it when it executes itself for a reload.
fn relocate(root: &Path, program: &str, copy: &Path) -> Result<()> {
    let libraries = root.join(format!("usr/lib/{}-linux-gnu", env::consts::ARCH));
    // Before Debian 13, some packages install below /lib.
    let unmerged = root.join(format!("lib/{}-linux-gnu", env::consts::ARCH));
    if unmerged.exists() {
        run(Command::new("cp").arg("-a").arg(unmerged.join(".")).arg(&libraries))?;
    }
    let loader = files(&libraries, |name| name.starts_with("ld-linux"))?.pop();
    let loader = loader.with_context(|| format!("{} has no dynamic loader", libraries.display()))?;
    let mut patchelf = Command::new(&loader);
    patchelf.arg("--library-path").arg(&libraries).arg(root.join("usr/bin/patchelf"));
    // Unlike RUNPATH, RPATH also applies to the dependencies of libraries.
    patchelf.arg("--set-interpreter").arg(&loader).args(["--force-rpath", "--set-rpath"]).arg(&libraries);
    run(patchelf.arg("--output").arg(copy).arg(root.join("usr/sbin").join(program)))
}

fn files(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))?.flatten();
    Ok(entries.filter(|entry| is_wanted(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect())
}

fn mirror() -> Result<String> {
    let uri = first_line(Command::new("apt-get").args(["indextargets", "--format", "$(REPO_URI)", "Label: Debian"]));
    uri.filter(|uri| !uri.is_empty()).context("apt knows no Debian mirror; configure one and run `apt-get update`")
}

/// Returns the apt sources of a suite, and of the suite that it extends.
fn sources(mirror: &str, suite: &str) -> String {
    let base = if suite == "experimental" { Some("sid") } else { suite.split_once('-').map(|(base, _)| base) };
    let line = |suite| format!("deb [signed-by={KEYRING} target=Packages] {mirror} {suite} main\n");
    base.into_iter().chain([suite]).map(line).collect()
}

/// Creates an apt command with private sources and state, for which no package is installed.
fn apt(state: &Path, arch: Arch) -> Command {
    let mut apt = Command::new("apt-get");
    apt.arg("-qq");
    for option in [
        &format!("Dir::Etc::sourcelist={}", state.join("sources.list").display()),
        &format!("Dir::State={}", state.display()),
        &format!("Dir::Cache={}", state.display()),
        &format!("APT::Architecture={}", arch.debian_name()),
        &format!("APT::Architectures={}", arch.debian_name()),
        "Dir::Etc::sourceparts=-",
        "Dir::State::status=/dev/null",
        "APT::Sandbox::User=root",
        "Debug::NoLocking=true",
    ] {
        apt.args(["-o", option]);
    }
    apt
}
