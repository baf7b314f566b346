//! A registry of the parsers of external input: the network, the disk, the configuration, the
//! output of other programs, and the kernel.
//!
//! Each parser registers itself from its own file. `cargo xtask fuzz` runs libFuzzer on one parser
//! through `tests/fuzz`. The tests of each crate [`replay`] the resulting corpus with random
//! mutations. A parser may reject any input, but must not panic.

#![forbid(unsafe_code)]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

const MUTANTS_PER_INPUT: u64 = 300;
/// The maximum number of mutations in one mutant.
const MUTATIONS_MAX: usize = 8;

/// A registered parser.
pub struct Parser {
    /// The snake-case name of the parser, its corpus directory and its fuzz binary.
    pub name: &'static str,
    /// Parses arbitrary bytes.
    pub read: fn(&[u8]),
}

#[doc(hidden)]
pub use inventory;

inventory::collect!(Parser);

/// Registers a parser.
#[macro_export]
macro_rules! parser {
    ($name:literal, $read:expr) => {
        $crate::inventory::submit! { $crate::Parser { name: $name, read: $read } }
    };
}

/// Returns the parser with this name.
pub fn find(name: &str) -> Option<&'static Parser> {
    inventory::iter::<Parser>.into_iter().find(|parser| parser.name == name)
}

/// Decodes bytes as UTF-8 and replaces invalid sequences, as the agent does with command output.
pub fn text(bytes: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(bytes)
}

/// Runs each parser of the crate under test on its corpus and on mutations of the corpus.
///
/// # Panics
/// Panics if a parser panics, has no corpus, or has no binary in `tests/fuzz`.
pub fn replay() {
    let manifest = fs::read_to_string(corpus().join("../Cargo.toml")).expect("tests/fuzz/Cargo.toml can be read");
    let mut failed = Vec::new();
    let mut names = BTreeSet::new();
    for parser in inventory::iter::<Parser> {
        assert!(names.insert(parser.name), "duplicate parser name: {}", parser.name);
        assert!(
            manifest.contains(&format!("name = \"{}\"", parser.name)),
            "tests/fuzz/Cargo.toml has no binary {}",
            parser.name
        );
        let inputs = inputs(parser.name);
        assert!(!inputs.is_empty(), "{} has no input", parser.name);
        let panics = |bytes: &[u8]| std::panic::catch_unwind(|| (parser.read)(bytes)).is_err();
        let bad = inputs.iter().enumerate().find_map(|(number, input)| {
            let mutants = (0..MUTANTS_PER_INPUT).map(|seed| {
                let mut random = SmallRng::seed_from_u64(seed << 32 | number as u64);
                mutate(input, &inputs, &mut random)
            });
            std::iter::once(input.clone()).chain(mutants).find(|bytes| panics(bytes))
        });
        failed.extend(bad.map(|bytes| format!("{}: {:?}", parser.name, String::from_utf8_lossy(&bytes))));
    }
    assert!(!names.is_empty(), "this crate registers no parser");
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus")
}

fn inputs(name: &str) -> Vec<Vec<u8>> {
    let dir = corpus().join(name);
    let files = fs::read_dir(&dir).unwrap_or_else(|e| panic!("{name} has no corpus at {}: {e}", dir.display()));
    let mut files: Vec<_> = files.map(|file| file.expect("the corpus directory is readable").path()).collect();
    files.sort();
    files.iter().map(|file| fs::read(file).expect("the corpus file is readable")).collect()
}

/// Applies the basic mutations of libFuzzer, without coverage feedback: flips bits, replaces bytes,
/// removes or repeats ranges, truncates, and splices in parts of other inputs.
fn mutate(input: &[u8], others: &[Vec<u8>], random: &mut SmallRng) -> Vec<u8> {
    let mut bytes = input.to_vec();
    for _ in 0..random.random_range(1..=MUTATIONS_MAX) {
        let at = random.random_range(0..=bytes.len());
        let end = random.random_range(at..=bytes.len().min(at + 64));
        match random.random_range(0..6) {
            0 if at < bytes.len() => bytes[at] ^= 1 << random.random_range(0..8),
            1 if at < bytes.len() => bytes[at] = [0, 1, 0x7f, 0x80, 0xff, b'"', b'-', b'9'][at % 8],
            2 => drop(bytes.drain(at..end)),
            3 => drop(bytes.splice(at..at, bytes[at..end].to_vec())),
            4 => bytes.truncate(at),
            _ => {
                let other = &others[random.random_range(0..others.len())];
                let from = random.random_range(0..=other.len());
                let to = random.random_range(from..=other.len().min(from + 256));
                drop(bytes.splice(at..end, other[from..to].iter().copied()));
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the corpus directories with the `parser!` calls in the sources.
    #[test]
    fn each_corpus_has_its_parser() {
        let mut registered = BTreeSet::new();
        let mut dirs = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../../agent")];
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(&dir).unwrap().map(Result::unwrap) {
                let path = entry.path();
                if path.is_dir() {
                    dirs.push(path);
                } else if path.extension().is_some_and(|e| e == "rs") {
                    let text = fs::read_to_string(&path).unwrap();
                    let names = text.split("parser!(\"").skip(1).filter_map(|rest| rest.split('"').next());
                    registered.extend(names.map(str::to_owned));
                }
            }
        }
        let corpora = fs::read_dir(corpus()).unwrap().map(|f| f.unwrap().file_name().into_string().unwrap());
        assert_eq!(corpora.collect::<BTreeSet<_>>(), registered);
    }
}
