//! Generates the files that `cargo xtask package` ships beside the binary: the man pages, the shell
//! completions and the layout version of the BPF maps.

use std::{env, fs, path::PathBuf};

use anyhow::{Context, Result};
use baton_ebpf::layout::LAYOUT_VERSION;
use clap_complete::{Shell, generate_to};

fn main() -> Result<()> {
    let dir = PathBuf::from(env::args_os().nth(1).context("missing argument: the output directory")?);
    let (man, completions) = (dir.join("man"), dir.join("completions"));
    for dir in [&man, &completions] {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    clap_mangen::generate_to(baton_cli::definition(), &man).context("cannot write the man pages")?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        generate_to(shell, &mut baton_cli::definition(), "baton", &completions)
            .with_context(|| format!("cannot write the completions for {shell}"))?;
    }
    fs::write(dir.join("layout"), format!("{LAYOUT_VERSION}\n")).context("cannot write the layout version")
}
