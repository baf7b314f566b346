//! Generates the troubleshooting page's list of problems from their declarations, and checks that
//! the page quotes only messages that the source still contains.

use std::{env, fs, path::Path};

use super::shared_mechanisms::source_files;
use baton_cluster::health::catalog;

const PAGE: &str = include_str!("../../../docs/troubleshooting/messages.md");
const START: &str = "<!-- generated:problems -->\n";
const END: &str = "<!-- /generated:problems -->";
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
    let mut files = source_files(Path::new(env!("CARGO_MANIFEST_DIR")));
    // The declarations contain the examples themselves.
    files.retain(|file| !fs::read_to_string(file).unwrap().contains("declare! {"));
    let source = files.iter().map(read).collect::<Vec<_>>().join("\n");
    assert!(!is_in(&source, "lb2 sends heartbeats but is not joined"));

    let rows = PAGE.split_once(END).unwrap().1.lines();
    let quoted = rows.filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let messages = quoted.chain(catalog::all().flat_map(|declaration| declaration.examples).copied());
    let (found, missing): (Vec<_>, Vec<_>) = messages.partition(|message| is_in(&source, message));
    assert!(!found.is_empty() && missing.is_empty(), "update messages.md: {missing:#?}");
}

fn problem_tables() -> String {
    let mut text = String::new();
    for (title, declarations) in catalog::SECTIONS {
        text += &format!(
            "\n### {title}\n\n| code | severity | message | meaning and action |\n| --- | --- | --- | --- |\n"
        );
        for declaration in declarations {
            let examples: Vec<String> = declaration.examples.iter().map(|example| format!("`{example}`")).collect();
            let mark = if declaration.can_be_accepted { ", can be accepted" } else { "" };
            let severity = declaration.severity.label();
            text += &format!(
                "| `{}` | {severity}{mark} | {} | {} |\n",
                declaration.code,
                examples.join(", "),
                declaration.manual
            );
        }
    }
    text + "\n"
}

#[test]
fn the_list_of_problems_matches_the_declarations() {
    let (before, after) = (PAGE.split_once(START).unwrap().0, PAGE.split_once(END).unwrap().1);
    let generated = format!("{before}{START}{}{END}{after}", problem_tables());
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/troubleshooting/messages.md");
    if env::var_os("BATON_UPDATE_DOCS").is_some_and(|value| value == "1") {
        fs::write(&file, &generated).unwrap();
    }
    assert!(
        fs::read_to_string(file).unwrap() == generated,
        "messages.md is out of date; run `BATON_UPDATE_DOCS=1 cargo test -p baton --test cli manual_messages`"
    );
}
