//! `build-times`: measures how long it takes to test and build after a one-line change.

use std::{
    collections::BTreeSet,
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
const EDITED_FILE: &str = "agent/netlink/src/route.rs";

/// The longest structs of the driver and of a group's task.
const STRUCTS: [(&str, &str); 2] = [("agent/src/driver.rs", "Driver"), ("agent/src/executor/group.rs", "Group")];
/// How the two paths through the code begin in docs/internals/architecture.md.
const PATHS: [&str; 2] =
    ["From a missed heartbeat to the failover", "From `baton move` to the end of the last connection"];

/// Appends a line to a file, and restores the file when dropped.
struct TemporaryEdit {
    file: PathBuf,
    before: String,
}

impl TemporaryEdit {
    fn new(file: &Path) -> Result<Self> {
        let before = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let edit = Self { file: file.to_owned(), before };
        fs::write(file, format!("{}\n/// A line more.\nconst _: () = ();\n", edit.before))?;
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
    let tests = ["test", "--package", "baton-netlink", "--lib"];
    let build = ["build", "--package", "baton"];
    run(cargo().args(tests))?;
    run(cargo().args(build))?;
    let edit = TemporaryEdit::new(&root().join(EDITED_FILE))?;
    let until_tested = timed(&tests)?;
    let until_built = timed(&build)?;
    drop(edit);
    println!("one line changed in {EDITED_FILE}");
    println!("  run the crate's unit tests: {:5.1} s", until_tested.as_secs_f64());
    println!("  build the binary:           {:5.1} s", until_built.as_secs_f64());
    for (file, name) in STRUCTS {
        println!("fields of {name}: {}", fields(&read(file)?, name));
    }
    let architecture = read("docs/internals/architecture.md")?;
    for path in PATHS {
        println!("files {}: {}", path.to_lowercase(), files_of_path(&architecture, path));
    }
    Ok(())
}

fn read(file: &str) -> Result<String> {
    fs::read_to_string(root().join(file)).with_context(|| format!("cannot read {file}"))
}

/// How many fields a struct has, as rustfmt writes it.
fn fields(source: &str, name: &str) -> usize {
    let body = source.lines().skip_while(|line| !line.ends_with(&format!("struct {name} {{")));
    body.take_while(|line| *line != "}").filter(|line| line.ends_with(',') && !line.contains("///")).count()
}

/// How many files the table names that follows a sentence; one that it comes back to counts once.
fn files_of_path(page: &str, sentence: &str) -> usize {
    let table =
        page.lines().skip_while(|line| !line.starts_with(sentence)).skip(2).take_while(|line| line.starts_with('|'));
    table.flat_map(|row| row.split('`')).filter(|word| word.ends_with(".rs")).collect::<BTreeSet<_>>().len()
}

fn timed(arguments: &[&str]) -> Result<Duration> {
    let begin = Instant::now();
    run(cargo().args(arguments))?;
    Ok(begin.elapsed())
}
