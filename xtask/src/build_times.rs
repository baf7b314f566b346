//! `build-times`: measures how long it takes from an edit of a failover rule to the start of an end-to-end test.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context, Result};

use crate::{
    run::{cargo, root, run},
    setup,
};

const EDITED_FILE: &str = "agent/cluster/src/failover/delay.rs";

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
    let build = "build --workspace --bin baton --test failover";
    run(&mut cargo(build))?;
    let _edit = TemporaryEdit::new(&root().join(EDITED_FILE))?;
    let began = Instant::now();
    run(&mut cargo(build))?;
    println!("an end-to-end test can start {:.0} s after an edit of {EDITED_FILE}", began.elapsed().as_secs_f64());
    Ok(())
}
