//! `build-times`: measures how long it takes to test and build after a one-line change.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use crate::{
    run::{cargo, root, run},
    setup,
};

/// The file that is edited. Most other crates depend on its crate.
const EDITED_FILE: &str = "agent/netlink/src/rtnl/route.rs";

/// Appends a line to a file, and restores the file when dropped.
struct TemporaryEdit {
    file: PathBuf,
    before: String,
}

impl TemporaryEdit {
    fn new(file: &Path) -> Result<Self> {
        let before = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let edit = Self { file: file.to_owned(), before };
        fs::write(file, format!("{}\n/// An added line.\nconst _: () = ();\n", edit.before))?;
        Ok(edit)
    }
}

impl Drop for TemporaryEdit {
    fn drop(&mut self) {
        if let Err(error) = fs::write(&self.file, &self.before) {
            eprintln!("cannot restore {}; remove the added lines manually ({error})", self.file.display());
        }
    }
}

pub fn execute() -> Result<()> {
    setup::ensure()?;
    let tests = "test --package baton-netlink --lib";
    let build = "build --package baton";
    run(&mut cargo(tests))?;
    run(&mut cargo(build))?;
    let edit = TemporaryEdit::new(&root().join(EDITED_FILE))?;
    let until_tested = timed(tests)?;
    let until_built = timed(build)?;
    drop(edit);
    println!("one line changed in {EDITED_FILE}");
    println!("  run the crate's unit tests: {:5.1} s", until_tested.as_secs_f64());
    println!("  build the binary:           {:5.1} s", until_built.as_secs_f64());
    Ok(())
}

fn timed(arguments: &str) -> Result<Duration> {
    let begin = Instant::now();
    run(&mut cargo(arguments))?;
    Ok(begin.elapsed())
}
