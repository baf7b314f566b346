//! Which end-to-end tests run: those that guard the lease always, the others when a change touches what they test, and in turns.

use std::process::Command;

use anyhow::Result;

use crate::run::{first_line, root};

/// Tests that need not run for every change.
struct Occasional {
    /// How their names begin: the test's program, and its module.
    tests: &'static str,
    /// What they test: files whose paths begin so.
    of: &'static [&'static str],
}

/// All others run always.
const OCCASIONAL: &[Occasional] = &[
    Occasional {
        tests: "drbd::",
        of: &[
            "agent/cli/src/drbd",
            "agent/cluster/src/state/storage",
            "agent/cluster/src/storage_",
            "agent/cluster/src/transition/storage",
            "agent/netlink/src/drbd",
            "agent/resources/src/drbd",
            "tests/src/vm/drbd",
        ],
    },
    Occasional {
        tests: "storage::",
        of: &["agent/resources/src/lvm", "agent/resources/src/rbd", "agent/resources/src/fencing", "tests/src/vm"],
    },
    Occasional {
        tests: "ceph::",
        of: &["agent/resources/src/rbd", "agent/resources/src/fencing/rbd", "tests/src/ceph.rs"],
    },
    Occasional { tests: "guests::a_node_whose_agent_stands_still", of: &["agent/resources/src/fencing/watchdog"] },
    Occasional { tests: "guests::an_export_of_nfs", of: &["agent/resources/src/filesystem"] },
    Occasional { tests: "guests::", of: &["agent-ebpf", "agent/kernel", "tests/src/vm"] },
    Occasional {
        tests: "services::",
        of: &["agent/resources/src/process", "agent/resources/src/ocf", "agent/resources/src/filesystem", "config"],
    },
    Occasional { tests: "chaos::", of: &["agent/src", "agent/quorum", "agent/backplane", "tests/src/chaos"] },
    Occasional {
        tests: "moves::unit::",
        of: &["agent/resources/src/haproxy", "agent/resources/src/systemd", "config"],
    },
    Occasional { tests: "moves::nat::", of: &["agent-ebpf", "agent/kernel", "agent/netlink", "agent/src/drains.rs"] },
    // That forgeries move nothing is tested always; this one is about memory and time.
    Occasional { tests: "cluster::attack::a_minute", of: &["agent-ebpf", "agent/backplane"] },
    Occasional { tests: "cluster::dashboard::", of: &["agent/telemetry", "agent/src/status", "config"] },
    Occasional { tests: "demo::", of: &["tests/src/bin/baton-demo"] },
    Occasional { tests: "keepalived::", of: &["tests/src/keepalived.rs"] },
    Occasional { tests: "pacemaker::", of: &["tests/src/pacemaker"] },
    // An agent of the first release is built for it.
    Occasional {
        tests: "versions::",
        of: &[
            "agent-ebpf",
            "agent/backplane",
            "agent/cluster/src/entry",
            "agent/cluster/src/message",
            "agent/cluster/src/protocol",
            "agent/cluster/src/state",
            "agent/config",
            "agent/keeper",
            "agent/quorum",
            "agent/src/peer_message",
            "tests/tests/cluster/versions",
        ],
    },
    Occasional { tests: "cluster::libvirt::", of: &["agent/resources/src/libvirt", "agent/src/isolator.rs"] },
    Occasional { tests: "cluster::containers::", of: &["agent/resources/src/lxc", "agent/src/isolator.rs"] },
    Occasional { tests: "cluster::stacks::", of: &["agent/src/executor", "agent/resources/src"] },
];

/// The occasional tests take this many commits to have all been run, besides.
const TURNS: u64 = 6;

/// Why a test runs, or that it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// It guards what every change may break, or the change is about what it tests.
    Runs,
    /// It is its turn.
    Turn,
    /// It is left out.
    Left,
}

/// What decides.
pub struct Suites {
    /// The files that have changed; `None`: everything runs.
    changed: Option<Vec<String>>,
    /// How many commits there are.
    commits: u64,
}

impl Suites {
    /// Everything.
    pub const fn all() -> Self {
        Self { changed: None, commits: 0 }
    }

    /// For what has changed since a revision; without one, in the six hours up to the newest commit.
    pub fn for_change(since: Option<&str>) -> Result<Self> {
        let git = |words: &[&str]| first_line(Command::new("git").current_dir(root()).args(words));
        let newest = git(&["log", "-1", "--format=%ct"]).and_then(|time| time.parse::<u64>().ok()).unwrap_or(0);
        let range = match since {
            Some(revision) => format!("{revision}..HEAD"),
            None => format!("--since={}", newest.saturating_sub(6 * 3_600)),
        };
        let output = Command::new("git")
            .current_dir(root())
            .args(["log", "--format=", "--name-only", "--no-renames", &range])
            .output()?;
        let mut changed: Vec<String> = String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect();
        changed.sort_unstable();
        changed.dedup();
        let commits = git(&["rev-list", "--count", "HEAD"]).and_then(|count| count.parse().ok()).unwrap_or(0);
        Ok(Self { changed: Some(changed), commits })
    }

    /// How many commits there are: what goes round from one to the next begins with this.
    pub const fn commits(&self) -> u64 {
        self.commits
    }

    /// Whether a test need not run for every change.
    pub fn is_occasional(test: &str) -> bool {
        OCCASIONAL.iter().any(|occasional| test.starts_with(occasional.tests))
    }

    /// Whether a test runs.
    pub fn choose(&self, test: &str) -> Choice {
        let Some(changed) = &self.changed else { return Choice::Runs };
        let suites = || OCCASIONAL.iter().filter(|occasional| test.starts_with(occasional.tests));
        // A test is about its own file, too.
        let own =
            format!("tests/tests/{}", test.rsplit_once("::").map_or(test, |(module, _)| module).replace("::", "/"));
        let tested = || suites().flat_map(|suite| suite.of).copied().chain([own.as_str()]);
        if !Self::is_occasional(test) || changed.iter().any(|file| tested().any(|prefix| file.starts_with(prefix))) {
            Choice::Runs
        } else if turn(test) == self.commits % TURNS {
            Choice::Turn
        } else {
            Choice::Left
        }
    }
}

/// When it is a test's turn: by its name, so that a new test does not put off the others.
fn turn(test: &str) -> u64 {
    test.bytes().fold(7, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(u64::from(byte))) % TURNS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_suites_test_is_there() {
        for prefix in OCCASIONAL.iter().flat_map(|suite| suite.of) {
            let (folder, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
            let mut files = std::fs::read_dir(root().join(folder)).unwrap();
            assert!(files.any(|file| file.unwrap().file_name().to_string_lossy().starts_with(name)), "{prefix}");
        }
    }

    #[test]
    fn a_test_runs_for_its_change_and_in_its_turn() {
        let suites = |file: &str, commits| Suites { changed: Some(vec![file.to_owned()]), commits };
        let test = "drbd::every_acknowledged_write_outlives_its_owner";
        assert_eq!(suites("agent/resources/src/drbd/mod.rs", 0).choose(test), Choice::Runs);
        assert_eq!(suites("tests/tests/drbd.rs", 0).choose(test), Choice::Runs);
        let watchdog = "guests::a_node_whose_agent_stands_still_is_reset_by_its_watchdog";
        for file in ["agent/resources/src/fencing/watchdog/mod.rs", "agent/kernel/src/gate.rs"] {
            assert_eq!(suites(file, 0).choose(watchdog), Choice::Runs);
        }
        let turns: Vec<_> = (0..TURNS).map(|commits| suites("docs/cli.md", commits).choose(test)).collect();
        assert_eq!(turns.iter().filter(|choice| **choice == Choice::Turn).count(), 1, "{turns:?}");
        assert_eq!(suites("docs/cli.md", 0).choose("failover::agent_killed"), Choice::Runs);
        assert_eq!(Suites::all().choose(test), Choice::Runs);
    }
}
