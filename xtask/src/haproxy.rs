//! `haproxy`: runs the HAProxy tests against the versions in other Debian suites, without installing
//! them.

use std::{env, path::Path, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{
    debian,
    run::{first_line, run},
    setup, test,
};

/// The default of `binary` in `[[group.haproxy]]`. The agent does not search `PATH`.
const INSTALLED: &str = "/usr/sbin/haproxy";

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
        if let Err(error) = debian::fetch(suite, "haproxy", "haproxy").and_then(|binary| test_binary(&xtask, &binary)) {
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
