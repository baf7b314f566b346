//! Checks that the links in the manual resolve and that its commands parse.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use super::commands::{baton, text};

/// Returns the pages of the manual by canonical path.
pub fn pages() -> BTreeMap<PathBuf, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap();
    let mut found: Vec<PathBuf> =
        ["README.md", "CONTRIBUTING.md", "config/README.md"].map(|name| root.join(name)).into();
    let mut dirs = vec![root.join("docs")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|e| e == "md") {
                found.push(path);
            }
        }
    }
    found.into_iter().map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

/// Returns the lines of a page, each with a flag that is set inside a code block.
fn lines(page: &str) -> impl Iterator<Item = (bool, &str)> {
    let mut code = false;
    page.lines().filter_map(move |line| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        (!fence).then_some((code, line))
    })
}

/// Returns the link anchor of a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn anchors(page: &str) -> BTreeSet<String> {
    let headings = lines(page).filter(|(code, line)| !code && line.starts_with('#'));
    headings.map(|(_, line)| anchor(line.trim_start_matches('#'))).collect()
}

#[test]
fn every_relative_link_resolves() {
    let pages = pages();
    let mut links = 0;
    for (path, page) in &pages {
        let targets = lines(page).filter(|(code, _)| !code).flat_map(|(_, line)| line.split("](").skip(1));
        for target in targets.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|t| !t.contains("://")) {
            links += 1;
            let (file, part) = target.split_once('#').map_or((target, None), |(file, part)| (file, Some(part)));
            let file = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let file = file.canonicalize().unwrap_or_else(|_| panic!("{}: {target} does not exist", path.display()));
            let known = part.is_none_or(|part| pages.get(&file).is_some_and(|page| anchors(page).contains(part)));
            assert!(known, "{}: {target} has no such heading", path.display());
        }
    }
    assert!(links > 100, "{links}");
}

/// Returns the arguments of a command, up to the first placeholder or shell operator.
fn literal_arguments(command: &str) -> Vec<&str> {
    let is_placeholder = |word: &str| {
        word.contains(['[', '<', '…', '|', '&', '#', '>', '\\'])
            || word.chars().all(|c| c.is_ascii_uppercase() || c == '=')
    };
    command.split_whitespace().skip(1).take_while(|word| !is_placeholder(word)).collect()
}

#[test]
fn every_documented_command_parses() {
    let pages = pages();
    let user_pages = pages.iter().filter(|(path, _)| !path.components().any(|part| part.as_os_str() == "internals"));
    let mut commands = BTreeSet::new();
    for (code, line) in user_pages.flat_map(|(_, page)| lines(page)) {
        let pieces: Vec<&str> =
            if code { line.split(';').collect() } else { line.split('`').skip(1).step_by(2).collect() };
        let is_baton_command = |piece: &&str| piece.starts_with("baton ") && !piece.starts_with("baton as ");
        commands.extend(pieces.iter().map(|piece| piece.trim()).filter(is_baton_command).map(literal_arguments));
    }
    assert!(commands.len() > 50, "{commands:?}");
    for command in commands {
        // With `--help`, the command is parsed but not executed.
        let out = baton(&[&command[..], &["--help"]].concat());
        let stderr = text(&out.stderr);
        // The manual sometimes mentions an option without its value.
        assert!(
            out.status.success() || stderr.contains("a value is required"),
            "baton {}: {stderr}",
            command.join(" ")
        );
    }
}
