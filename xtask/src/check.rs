//! `check`: everything that needs only Rust. It installs nothing and does not need root.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::{
    lint,
    run::{cargo, cargo_tool, run},
};

/// The unit tests that are left out, by what they need. Each text is part of a test's name.
/// `cargo xtask test` runs them all.
const LEFT_OUT: &[(&str, &[&str])] = &[
    (
        "root",
        &[
            "full_disk_keeps_the_old_file",
            "files::private_view::",
            "process_runs_as_the_user",
            "realtime::tests::",
            "command_reads_its_input",
            "connections_are_counted_by_address",
            "notify_socket_name_cannot_be_squatted",
            "links_of_another_user",
            "symlink_owned_by_another_user",
            "loopback_addresses_reply_to_a_ping",
            "process_starts_inside_its_cgroups",
            "kinds::process::tests::",
            "action_left_by_the_previous_agent",
            "a_file_keeps_its_owner_acl",
            "links_and_huge_or_special_files",
            "a_process_that_has_a_device_open",
        ],
    ),
    (
        "root, and libvirt, LXC or systemd",
        &[
            "kinds::libvirt::tests::",
            "kinds::libvirt::pending_migrations::",
            "kinds::lxc::tests::",
            "kinds::systemd::tests::",
        ],
    ),
    ("openssl", &["https_verifies_the_certificate", "https_requires_a_trusted_certificate", "certificates::tests::"]),
    (
        "crmsh, curl, pgrep or promtool",
        &[
            "crmsh_converts_its_own_text",
            "the_lines_of_a_crmsh_text",
            "email_notifications_become_an_alert",
            "imported_scripts_keep_their_result",
            "tracked_processes_are_matched",
            "promtool_accepts_the_output",
        ],
    ),
];
/// These crates consist of the lab, which needs root, and its benchmarks.
const LAB_CRATES: [&str; 2] = ["baton-lab", "baton-bench"];
/// The number of seeds for each size of cluster.
const SEEDS: &str = "25";

pub fn execute() -> Result<()> {
    run(cargo_tool("fmt").args(["--all", "--check"])).context("the format check failed; run `cargo fmt --all`")?;
    lint::clippy()?;

    let left_out = describe_left_out(&list_unit_tests()?, LEFT_OUT)?;
    let mut tests = unit_tests();
    for pattern in LEFT_OUT.iter().flat_map(|(_, patterns)| *patterns) {
        tests.args(["--skip", pattern]);
    }
    run(tests.arg("--quiet"))?;

    for members in ["2", "3", "5"] {
        run(cargo("run").args(["--package", "baton-simulation", "--", "--seeds", SEEDS, "--voters", members]))?;
    }
    println!("\ncheck: passed. `cargo xtask test` also runs the lab, the integration tests, and:");
    for line in left_out {
        println!("  {line}");
    }
    Ok(())
}

/// Returns the command for the unit tests. Further arguments go to the test harness.
fn unit_tests() -> Command {
    let mut command = cargo("test");
    command.args(["--workspace", "--lib", "--bins", "--no-fail-fast"]);
    for name in LAB_CRATES {
        command.args(["--exclude", name]);
    }
    command.arg("--");
    command
}

fn list_unit_tests() -> Result<String> {
    let output = unit_tests().arg("--list").stderr(Stdio::inherit()).output().context("cannot run cargo")?;
    ensure!(output.status.success(), "cannot build the unit tests; see the compiler output above");
    Ok(String::from_utf8(output.stdout)?)
}

/// Counts the tests that are left out. Fails if a pattern is outdated.
fn describe_left_out(listing: &str, left_out: &[(&str, &[&str])]) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for (need, patterns) in left_out {
        for pattern in *patterns {
            ensure!(listing.contains(pattern), "no unit test matches `{pattern}`; update xtask/src/check.rs");
        }
        let count = listing.lines().filter(|test| patterns.iter().any(|pattern| test.contains(pattern))).count();
        lines.push(format!("{count} unit tests that need {need}"));
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = "mount::a: test\nmount::b: test\nparse::a: test\n";

    #[test]
    fn tests_that_are_left_out_are_counted() {
        assert_eq!(describe_left_out(LISTING, &[("root", &["mount::"])]).unwrap(), ["2 unit tests that need root"]);
    }

    #[test]
    fn a_pattern_without_a_test_is_an_error() {
        assert!(describe_left_out(LISTING, &[("root", &["renamed::"])]).is_err());
    }
}
