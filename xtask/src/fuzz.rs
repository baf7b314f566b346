//! `fuzz`: the parsers of what comes from outside, driven by libFuzzer (cargo-fuzz) from the corpus in `tests/fuzz/corpus`.

use std::{fs, process::Command};

use anyhow::{Context, Result, bail};

use crate::{
    run::{cargo, find, root, run},
    setup,
};

/// No input is longer, in bytes.
const INPUT_BYTES_MAX: u32 = 16 << 10;
/// One input may take this many seconds; an endless loop counts as a crash.
const INPUT_SECONDS_MAX: u32 = 10;

/// Options of `fuzz`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Parsers to fuzz, named after the directories in `tests/fuzz/corpus` (default: all).
    parsers: Vec<String>,
    /// Number of inputs per parser.
    #[arg(long, default_value_t = 100_000)]
    runs: u64,
    /// Replace the corpus with the smallest set of inputs that has the same coverage.
    #[arg(long)]
    minimize: bool,
}

/// The verb. An input that makes a parser panic is in `tests/fuzz/artifacts`, and the program that found it names it.
pub fn verb(arguments: &Arguments) -> Result<()> {
    setup::ensure()?;
    if find("c++").is_none() {
        bail!("libFuzzer needs a C++ compiler, but `c++` was not found; install g++ or clang");
    }
    if find("cargo-fuzz").is_none() {
        run(cargo().args(["install", "cargo-fuzz", "--locked"]))?;
    }
    let all = all()?;
    if let Some(unknown) = arguments.parsers.iter().find(|name| !all.contains(name)) {
        bail!("unknown parser \"{unknown}\"; expected one of: {}", all.join(", "));
    }
    for parser in if arguments.parsers.is_empty() { &all } else { &arguments.parsers } {
        // New inputs go to a folder of their own: the corpus changes only on request.
        let found = root().join("tests/fuzz/target/found").join(parser);
        fs::create_dir_all(&found).with_context(|| format!("cannot create {}", found.display()))?;
        let corpus = root().join("tests/fuzz/corpus").join(parser);
        run(fuzz("run", parser).arg(&found).arg(&corpus).args([
            "--".to_owned(),
            format!("-runs={}", arguments.runs),
            format!("-max_len={INPUT_BYTES_MAX}"),
            format!("-timeout={INPUT_SECONDS_MAX}"),
            "-print_final_stats=1".to_owned(),
            "-verbosity=0".to_owned(),
        ]))?;
        if arguments.minimize {
            for file in fs::read_dir(&found)?.collect::<Result<Vec<_>, _>>()? {
                fs::rename(file.path(), corpus.join(file.file_name()))?;
            }
            run(fuzz("cmin", parser).arg(&corpus))?;
        }
    }
    Ok(())
}

/// cargo-fuzz for one parser. Without a sanitizer stable Rust will do; the parsers have no unsafe code that one would watch.
fn fuzz(verb: &str, parser: &str) -> Command {
    let mut command = cargo();
    command.args(["fuzz", verb, "--fuzz-dir", "tests/fuzz", "--sanitizer", "none", parser]);
    command
}

fn all() -> Result<Vec<String>> {
    let folder = root().join("tests/fuzz/corpus");
    let entries = fs::read_dir(&folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}
