//! `baton package-files`: generates the files that a package ships beside the binary: the man pages,
//! the shell completions and the layout version of the BPF maps.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result};
use baton_ebpf::layout::LAYOUT_VERSION;
use clap_complete::{Shell, generate_to};

/// Arguments of `baton package-files`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Output directory
    dir: PathBuf,
}

pub(super) fn run(Args { dir }: &Args) -> Result<()> {
    let (man, completions) = (dir.join("man"), dir.join("completions"));
    for dir in [&man, &completions] {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    clap_mangen::generate_to(crate::definition(), &man).context("cannot write the man pages")?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        generate_to(shell, &mut crate::definition(), "baton", &completions)
            .with_context(|| format!("cannot write the completions for {shell}"))?;
    }
    fs::write(dir.join("layout"), format!("{LAYOUT_VERSION}\n")).context("cannot write the layout version")
}
