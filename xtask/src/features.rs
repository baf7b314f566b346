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
    // The simulation's `mutations` feature must differ. The next test covers it.
    let without_mutations = |line: String| {
        if line.starts_with("baton-cluster ") || line.starts_with("baton-node ") {
            line.trim_end_matches("mutations").to_owned()
        } else if line.starts_with("baton-testbed ") {
            // Only tests depend on this crate, and those of netlink must not need the BPF crates.
            line.trim_end_matches("bpf").to_owned()
        } else {
            line
        }
    };
    let all: BTreeSet<_> =
        packages(&["--workspace"]).into_iter().flat_map(|l| [l.clone(), without_mutations(l)]).collect();
    for member in ["baton", "baton-lab", "baton-netlink", "baton-quorum", "baton-resources", "xtask"] {
        let differing: Vec<_> = packages(&["--package", member]).difference(&all).cloned().collect();
        assert!(differing.is_empty(), "for {member}, name the missing features in agent/features: {differing:?}");
    }
}

#[test]
fn the_shipped_binary_cannot_disable_safety_rules() {
    let has_mutations = |selection: &[&str]| {
        let built = packages(&[&["--edges", "normal,build"], selection].concat());
        let core = built.iter().find(|line| line.starts_with("baton-cluster ")).expect("the core is built");
        core.ends_with("mutations")
    };
    assert!(has_mutations(&["--package", "baton-simulation"]), "this test no longer detects the feature");
    assert!(!has_mutations(&["--package", "baton"]));
    assert!(!has_mutations(&[]), "a plain `cargo build` must select only the agent");
}
