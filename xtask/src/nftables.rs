//! `nftables`: runs the tests of the gate in nftables with the nft of other Debian suites, each of which must load
//! the ruleset that it has listed.

use std::env;

use anyhow::{Context, Result};

use crate::{debian, setup, test};

/// Options of `nftables`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Debian suites.
    #[arg(default_values = ["bullseye", "bookworm", "trixie", "forky"], value_name = "SUITE")]
    suites: Vec<String>,
}

pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure_for_tests()?;
    let mut paths = Vec::new();
    for suite in &arguments.suites {
        let binary = debian::fetch(suite, "nftables", "nft").with_context(|| format!("cannot fetch nft of {suite}"))?;
        let usual = env::var_os("PATH").unwrap_or_default();
        let path = binary.parent().map(Into::into).into_iter().chain(env::split_paths(&usual));
        paths.push((suite.as_str(), env::join_paths(path)?));
    }
    test::with_nft(&paths)
}
