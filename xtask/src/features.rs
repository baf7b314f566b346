//! Tests `agent/features`: building a single crate must not recompile any dependency.

use std::collections::BTreeSet;

use crate::run::cargo;

/// Returns each package that is built, with its features.
fn packages(which: &[&str]) -> BTreeSet<String> {
    let output = cargo().args(["tree", "--prefix", "none", "--format", "{p} {f}"]).args(which).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn dependencies_have_the_same_features_whatever_is_built() {
    let all = packages(&["--workspace"]);
    for member in ["baton", "baton-lab", "baton-netlink", "baton-quorum", "baton-resources", "xtask"] {
        let differing: Vec<_> = packages(&["--package", member]).difference(&all).cloned().collect();
        assert!(differing.is_empty(), "for {member}, name the missing features in agent/features: {differing:?}");
    }
}
