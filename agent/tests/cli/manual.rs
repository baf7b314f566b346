//! The manual: its links lead somewhere, and this program understands its commands.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use super::commands::{baton, text};

/// The pages by their path, as the file system names it.
pub fn pages() -> BTreeMap<PathBuf, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap();
    let mut found: Vec<PathBuf> = ["README.md", "CONTRIBUTING.md"].map(|name| root.join(name)).into();
    let mut folders = vec![root.join("docs")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "md") {
                found.push(path);
            }
        }
    }
    found.into_iter().map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

/// The lines of a page, each with whether it is in a block of code.
fn lines(page: &str) -> impl Iterator<Item = (bool, &str)> {
    let mut code = false;
    page.lines().filter_map(move |line| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        (!fence).then_some((code, line))
    })
}

/// What a heading is called in a link.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn anchors(page: &str) -> BTreeSet<String> {
    let headings = lines(page).filter(|(code, line)| !code && line.starts_with('#'));
    headings.map(|(_, line)| anchor(line.trim_start_matches('#'))).collect()
}

#[test]
fn every_link_leads_somewhere() {
    let pages = pages();
    let mut links = 0;
    for (path, page) in &pages {
        let targets = lines(page).filter(|(code, _)| !code).flat_map(|(_, line)| line.split("](").skip(1));
        for target in targets.filter_map(|rest| Some(rest.split_once(')')?.0)).filter(|t| !t.contains("://")) {
            links += 1;
            let (file, part) = target.split_once('#').map_or((target, None), |(file, part)| (file, Some(part)));
            let file = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let file = file.canonicalize().unwrap_or_else(|_| panic!("{}: {target} is no file", path.display()));
            let known = part.is_none_or(|part| pages.get(&file).is_some_and(|page| anchors(page).contains(part)));
            assert!(known, "{}: {target} has no such heading", path.display());
        }
    }
    assert!(links > 100, "{links}");
}

/// The words of a command, up to what stands for something else.
fn words(command: &str) -> Vec<&str> {
    let stands_for = |word: &str| {
        word.contains(['[', '<', '…', '|', '&', '#', '>', '\\'])
            || word.chars().all(|c| c.is_ascii_uppercase() || c == '=')
    };
    command.split_whitespace().skip(1).take_while(|word| !stands_for(word)).collect()
}

#[test]
fn every_command_is_understood() {
    let pages = pages();
    let of_users = pages.iter().filter(|(path, _)| !path.components().any(|part| part.as_os_str() == "internals"));
    let mut commands = BTreeSet::new();
    for (code, line) in of_users.flat_map(|(_, page)| lines(page)) {
        let pieces: Vec<&str> =
            if code { line.split(';').collect() } else { line.split('`').skip(1).step_by(2).collect() };
        let of_baton = |piece: &&str| piece.starts_with("baton ") && !piece.starts_with("baton as ");
        commands.extend(pieces.iter().map(|piece| piece.trim()).filter(of_baton).map(words));
    }
    assert!(commands.len() > 50, "{commands:?}");
    for command in commands {
        // With this at its end a command is read, and not carried out.
        let out = baton(&[&command[..], &["--help"]].concat());
        let said = text(&out.stderr);
        // Some are named for an option, without its value.
        assert!(out.status.success() || said.contains("a value is required"), "baton {}: {said}", command.join(" "));
    }
}
