//! Tests the features with which the agent is built.

use std::collections::BTreeSet;

use crate::run::cargo;

/// Returns each package that is built, with its features.
fn packages(which: &[&str]) -> BTreeSet<String> {
    let output = cargo("tree").args(["--prefix", "none", "--format", "{p} {f}"]).args(which).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_shipped_binary_cannot_disable_safety_rules() {
    let has_mutations = |selection: &[&str]| {
        let built = packages(&[&["--edges", "normal,build"], selection].concat());
        let protocol = built.iter().find(|line| line.starts_with("baton-protocol ")).expect("the crate is built");
        protocol.ends_with("mutations")
    };
    assert!(has_mutations(&["--package", "baton-simulation"]), "this test no longer detects the feature");
    assert!(!has_mutations(&["--package", "baton"]));
    assert!(!has_mutations(&[]), "a plain `cargo build` must select only the agent");
}
