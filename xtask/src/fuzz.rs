//! `fuzz`: runs cargo-fuzz on the parsers of external input, starting from `tests/fuzz/corpus`.

use std::{fs, process::Command};

use anyhow::{Context, Result, bail};

use crate::{
    run::{cargo_tool, find, root, run},
    setup,
};

const INPUT_BYTES_MAX: u32 = 16 << 10;
/// An input that takes longer counts as a crash, which catches endless loops.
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

/// Fuzzes the parsers. An input that causes a panic is saved in `tests/fuzz/artifacts`, and its
/// path is printed.
pub fn execute(arguments: &Arguments) -> Result<()> {
    setup::ensure()?;
    if find("c++").is_none() {
        bail!("libFuzzer needs a C++ compiler, but `c++` was not found; install g++ or clang");
    }
    setup::ensure_cargo_tool("cargo-fuzz", "~0.13")?;
    let all = parser_names()?;
    if let Some(unknown) = arguments.parsers.iter().find(|name| !all.contains(name)) {
        bail!("unknown parser \"{unknown}\"; expected one of: {}", all.join(", "));
    }
    for parser in if arguments.parsers.is_empty() { &all } else { &arguments.parsers } {
        // New inputs go to a separate directory, so that the corpus changes only with `--minimize`.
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
                #[expect(clippy::disallowed_methods, reason = "moves existing files")]
                fs::rename(file.path(), corpus.join(file.file_name()))?;
            }
            run(fuzz("cmin", parser).arg(&corpus))?;
        }
    }
    Ok(())
}

/// Creates a cargo-fuzz command for one parser. The parsers have no unsafe code, so no sanitizer is
/// used and stable Rust is enough.
fn fuzz(subcommand: &str, parser: &str) -> Command {
    let mut command = cargo_tool("fuzz");
    command.args([subcommand, "--fuzz-dir", "tests/fuzz", "--sanitizer", "none", parser]);
    command
}

fn parser_names() -> Result<Vec<String>> {
    let dir = root().join("tests/fuzz/corpus");
    let entries = fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))?;
    let mut names = Vec::new();
    for entry in entries {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}
