//! Checks that the troubleshooting page quotes only messages that the source still contains.

use std::{fs, path::Path};

use super::shared_mechanisms::source_files;

const PAGE: &str = include_str!("../../../docs/troubleshooting/messages.md");
/// Words that the agent inserts into a message. So is each word with a digit or a path.
const INSERTED: [&str; 5] = ["web", "arb", "…", "degrade", "install"];

/// Reduces a text to its words, so that quotes and continued lines do not matter.
fn words(text: &str) -> String {
    let words = text.split(|letter: char| !letter.is_ascii_alphabetic()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}

fn is_in(source: &str, message: &str) -> bool {
    let is_inserted = |word: &&str| {
        INSERTED.contains(&word.trim_matches([',', '"'])) || word.contains(|letter| matches!(letter, '0'..='9' | '/'))
    };
    message.split([':', ';']).all(|clause| {
        let clause: Vec<&str> = clause.split(' ').collect();
        clause.split(is_inserted).all(|fixed| source.contains(&words(&fixed.join(" "))))
    })
}

#[test]
fn every_quoted_message_exists() {
    let read = |file| words(fs::read_to_string(file).unwrap().split("mod tests {").next().unwrap());
    let source = source_files(Path::new(env!("CARGO_MANIFEST_DIR"))).iter().map(read).collect::<Vec<_>>().join("\n");
    assert!(!is_in(&source, "lb2 sends heartbeats but is not joined"));

    let messages = PAGE.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let (found, missing): (Vec<_>, Vec<_>) = messages.partition(|message| is_in(&source, message));
    assert!(!found.is_empty() && missing.is_empty(), "update messages.md: {missing:#?}");
}
