//! `haproxy`: runs the HAProxy tests against the versions in other Debian suites, without installing
//! them.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    run::{first_line, run, target_dir},
    setup, test,
};

/// The default of `binary` in `[[group.haproxy]]`. The agent does not search `PATH`.
const INSTALLED: &str = "/usr/sbin/haproxy";
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Options of `haproxy`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Debian suites from trixie on, including backports and experimental.
    #[arg(default_values = ["trixie", "forky"], value_name = "SUITE")]
    suites: Vec<String>,
    /// Test the installed HAProxy instead.
    #[arg(long, conflicts_with = "suites")]
    installed: bool,
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    // A build may replace this executable, after which its path cannot be determined.
    let xtask = env::current_exe()?;
    setup::ensure_for_tests()?;
    if arguments.installed {
        let version = version(Path::new(INSTALLED))?;
        println!("haproxy: testing version {version}");
        return test::with_haproxy(&version);
    }
    let mut failures = Vec::new();
    for suite in &arguments.suites {
        if let Err(error) = fetch(suite).and_then(|binary| test_binary(&xtask, &binary)) {
            failures.push(format!("{suite}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs the tests in a private mount namespace, in which `binary` covers the installed HAProxy.
fn test_binary(xtask: &Path, binary: &Path) -> Result<()> {
    let script = r#"mount --bind "$1" "$2" && PATH="${1%/*}:$PATH" exec "$3" haproxy --installed"#;
    run(Command::new("unshare").args(["--mount", "sh", "-c", script, "sh"]).arg(binary).arg(INSTALLED).arg(xtask))
}

fn version(binary: &Path) -> Result<String> {
    let banner = first_line(Command::new(binary).arg("-v")).unwrap_or_default();
    let version = banner.split(' ').nth(2).with_context(|| format!("{} reports no version", binary.display()))?;
    Ok(version.to_owned())
}

/// Unpacks a suite's HAProxy with its libraries, and returns a binary that runs on this machine.
fn fetch(suite: &str) -> Result<PathBuf> {
    let is_name = !suite.is_empty() && suite.chars().all(|letter| letter.is_ascii_lowercase() || letter == '-');
    ensure!(is_name, "invalid suite name");
    let dir = std::path::absolute(target_dir().join("haproxy").join(suite))?;
    ensure!(fs::remove_dir_all(&dir).is_ok() || !dir.exists(), "cannot remove {}", dir.display());
    for part in ["apt/lists/partial", "apt/archives/partial", "bin"] {
        fs::create_dir_all(dir.join(part)).with_context(|| format!("cannot create {part} in {}", dir.display()))?;
    }
    let (state, root, binary) = (dir.join("apt"), dir.join("root"), dir.join("bin/haproxy"));
    fs::write(state.join("sources.list"), sources(&mirror()?, suite))?;
    run(apt(&state).args(["update", "--error-on=any"]))?;
    // The suffix makes apt fail if only the base suite has the package.
    let packages = [&format!("haproxy/{suite}"), "patchelf"];
    run(apt(&state).args(["install", "--download-only", "--no-install-recommends", "-t", suite]).args(packages))?;
    for package in files(&state.join("archives"), |name| name.ends_with(".deb"))? {
        run(Command::new("dpkg-deb").arg("-x").arg(package).arg(&root))?;
    }
    fs::remove_dir_all(&state)?;
    relocate(&root, &binary)?;
    Ok(binary)
}

/// Writes a copy of HAProxy that uses the loader and the libraries in `root`. A wrapper script would
/// change the process name, and the master would bypass it when it executes itself for a reload.
fn relocate(root: &Path, output: &Path) -> Result<()> {
    let libraries = root.join(format!("usr/lib/{}-linux-gnu", env::consts::ARCH));
    let loader = files(&libraries, |name| name.starts_with("ld-linux"))?.pop();
    let loader = loader.with_context(|| format!("{} has no dynamic loader", libraries.display()))?;
    let mut patchelf = Command::new(&loader);
    patchelf.arg("--library-path").arg(&libraries).arg(root.join("usr/bin/patchelf"));
    // Unlike RUNPATH, RPATH also applies to the dependencies of libraries.
    patchelf.arg("--set-interpreter").arg(&loader).args(["--force-rpath", "--set-rpath"]).arg(&libraries);
    run(patchelf.arg("--output").arg(output).arg(root.join("usr/sbin/haproxy")))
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
fn apt(state: &Path) -> Command {
    let mut apt = Command::new("apt-get");
    apt.arg("-qq");
    for option in [
        &format!("Dir::Etc::sourcelist={}", state.join("sources.list").display()),
        &format!("Dir::State={}", state.display()),
        &format!("Dir::Cache={}", state.display()),
        "Dir::Etc::sourceparts=-",
        "Dir::State::status=/dev/null",
        "APT::Sandbox::User=root",
        "Debug::NoLocking=true",
    ] {
        apt.args(["-o", option]);
    }
    apt
}
