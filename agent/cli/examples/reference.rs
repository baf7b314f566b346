//! Writes into a folder what packages say of the program, and it need not say itself (`cargo xtask package`): man pages, the shells'
//! completions, and which layout its BPF maps have.

use std::{env, fs, path::PathBuf};

use anyhow::{Context, Result};
use baton_ebpf::layout::LAYOUT_VERSION;
use clap_complete::{Shell, generate_to};

fn main() -> Result<()> {
    let folder = PathBuf::from(env::args_os().nth(1).context("missing argument: the output directory")?);
    let (man, completions) = (folder.join("man"), folder.join("completions"));
    for folder in [&man, &completions] {
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    }
    clap_mangen::generate_to(baton_cli::definition(), &man).context("cannot write the man pages")?;
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        generate_to(shell, &mut baton_cli::definition(), "baton", &completions)
            .with_context(|| format!("cannot write the completions for {shell}"))?;
    }
    fs::write(folder.join("layout"), format!("{LAYOUT_VERSION}\n")).context("cannot write the layout version")
}
