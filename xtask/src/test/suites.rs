//! Selects the tests to run: always a fixed set, and the slow suites on request.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::run::{first_line, root};

/// End-to-end tests that are too slow for the fixed set.
#[derive(Clone, Copy)]
struct Suite {
    /// The prefix of the test names: the test binary, then the module or test.
    tests: &'static str,
    /// The prefixes of the paths that the suite tests.
    paths: &'static [&'static str],
}

/// Slow suites with the paths that they test. Tests that no list in this file names are in the
/// fixed set.
const SLOW: &[Suite] = &[
    Suite {
        tests: "drbd::",
        paths: &[
            "agent/cli/src/drbd",
            "agent/cluster/src/state/storage",
            "agent/cluster/src/storage_",
            "agent/cluster/src/transition/storage",
            "agent/netlink/src/drbd",
            "agent/resources/src/kinds/drbd",
            "tests/src/vm/drbd",
        ],
    },
    Suite {
        tests: "storage::",
        paths: &[
            "agent/resources/src/kinds/lvm",
            "agent/resources/src/kinds/rbd",
            "agent/resources/src/fencing",
            "tests/src/vm",
        ],
    },
    Suite { tests: "ceph::", paths: &["agent/resources/src/kinds/rbd", "tests/src/ceph.rs"] },
    Suite { tests: "guests::watchdog_resets_a_node", paths: &["agent/resources/src/fencing/watchdog"] },
    Suite { tests: "guests::nfs_export", paths: &["agent/resources/src/kinds/filesystem"] },
    Suite { tests: "guests::", paths: &["agent-ebpf", "agent/kernel", "tests/src/vm"] },
    Suite { tests: "services::patroni::", paths: &["agent/resources/src/kinds/check", "agent/cluster/src/transition"] },
    Suite {
        tests: "services::",
        paths: &[
            "agent/resources/src/kinds/process",
            "agent/resources/src/kinds/ocf",
            "agent/resources/src/kinds/filesystem",
            "config",
        ],
    },
    Suite {
        tests: "chaos::",
        paths: &["agent/src", "agent/node", "agent/quorum", "agent/backplane", "tests/src/chaos", "tests/src/oracle"],
    },
    Suite {
        tests: "soak::",
        paths: &[
            "agent/src",
            "agent/node",
            "agent/cluster",
            "agent/quorum",
            "agent/backplane",
            "tests/src/soak",
            "tests/src/oracle",
        ],
    },
    Suite {
        tests: "moves::systemd::",
        paths: &["agent/resources/src/kinds/haproxy", "agent/resources/src/kinds/systemd", "config"],
    },
    Suite { tests: "moves::nat::", paths: &["agent-ebpf", "agent/kernel", "agent/netlink", "agent/src/drains"] },
    Suite { tests: "cluster::dashboard::", paths: &["agent/telemetry", "agent/src/observe", "config"] },
    Suite {
        tests: "announce::",
        paths: &["agent/resources/src/bgp", "agent/resources/src/kinds/vip", "agent/src", "config", "tests/src/routed"],
    },
    Suite {
        tests: "changes::",
        paths: &["agent/rollout", "agent/src", "agent/cli", "agent/cluster", "agent/quorum", "config"],
    },
    Suite { tests: "demo::", paths: &["tests/src/bin/baton-demo"] },
    Suite { tests: "keepalived::", paths: &["tests/src/keepalived.rs"] },
    Suite { tests: "imported::", paths: &["agent/import", "agent/cli/src/import"] },
    Suite { tests: "pacemaker::", paths: &["tests/src/pacemaker"] },
    Suite {
        tests: "cluster::libvirt::",
        paths: &["agent/resources/src/kinds/libvirt", "agent/src/groups/isolator.rs"],
    },
    Suite { tests: "cluster::containers::", paths: &["agent/resources/src/kinds/lxc", "agent/src/groups/isolator.rs"] },
    Suite { tests: "cluster::stacks::", paths: &["agent/src/executor", "agent/resources/src"] },
];

/// Slow modules that test the agent as a whole, so that any change of its source runs them.
const GENERAL: &[&str] = &[
    "cluster::addresses::",
    "cluster::admin_flags::",
    "cluster::attack::",
    "cluster::cluster_stop::",
    "cluster::disks::",
    "cluster::downtime::",
    "cluster::firewall::",
    "cluster::group_changes::",
    "cluster::join::",
    "cluster::keys::",
    "cluster::live_reload::",
    "cluster::many_groups::",
    "cluster::membership::",
    "cluster::placement::",
    "cluster::repeated_failovers::",
    "cluster::restart::",
    "cluster::risks::",
    "cluster::roles::",
    "cluster::sandbox::",
    "cluster::subnets::",
    "cluster::systemd::",
    "cluster::top::",
    "moves::haproxy::",
    "moves::keepalive::",
    "moves::recovery::",
    "moves::router::",
    "moves::stale_neighbor::",
    "moves::transfers::",
];

/// Slow suites whose tests each need the whole machine for minutes. They run last, one at a time.
const LONG: &[&str] = &["chaos::", "demo::", "drbd::", "guests::", "imported::ipvs::", "moves::systemd::", "storage::"];

fn slow() -> impl Iterator<Item = Suite> {
    SLOW.iter().copied().chain(GENERAL.iter().map(|tests| Suite { tests, paths: &["agent", "config", "tests/src"] }))
}

/// The paths that the upgrade tests cover. These tests need a build of each released agent.
const UPGRADES: &[&str] = &[
    "agent-ebpf",
    "agent/backplane",
    "agent/cluster/src/entry",
    "agent/cluster/src/message",
    "agent/cluster/src/protocol",
    "agent/cluster/src/state",
    "agent/config",
    "agent/restart-helper",
    "agent/quorum",
    "agent/src/peer_message",
    "tests/tests/cluster/versions",
];
/// The exhaustive models and the mutation searches.
const MODEL_TESTS: &str = "binary_id(/^baton-cluster::(lease|change)_model$/) \
    | (package(baton-simulation) & test(/^rule_left_out::/))";
/// The paths that the models and the long simulation run cover.
const MODELS: &[&str] = &["agent/cluster", "agent/node", "agent-ebpf", "tests/simulation"];

impl Suite {
    fn filter(self) -> String {
        let (binary, prefix) = self.tests.split_once("::").unwrap_or((self.tests, ""));
        format!("(binary_id(=baton-lab::{binary}) & test(/^{prefix}/))")
    }

    fn is_long(self) -> bool {
        LONG.iter().any(|long| self.tests.starts_with(long))
    }

    /// The path of the suite's own source, without the extension.
    fn source(self) -> String {
        let module = self.tests.rsplit_once("::").map_or(self.tests, |(module, _)| module);
        format!("tests/tests/{}", module.replace("::", "/"))
    }
}

/// Which slow suites run in addition to the fixed set.
pub enum Selection {
    /// No slow suites.
    Fixed,
    /// The suites that test one of these changed files.
    Changed(Vec<String>),
    /// All slow suites.
    All,
}

impl Selection {
    /// Selects the suites for the files that differ from a revision.
    pub fn changed_since(revision: &str) -> Result<Self> {
        let output =
            git().args(["diff", "--name-only", "--no-renames", "--end-of-options", revision, "--"]).output()?;
        ensure!(output.status.success(), "cannot compare with {revision}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(Self::Changed(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()))
    }

    fn touches(&self, paths: &[&str]) -> bool {
        match self {
            Self::Fixed => false,
            Self::Changed(files) => files.iter().any(|file| paths.iter().any(|path| file.starts_with(path))),
            Self::All => true,
        }
    }

    fn includes(&self, suite: &Suite) -> bool {
        self.touches(suite.paths) || self.touches(&[&suite.source()])
    }

    /// Whether to upgrade from the released versions.
    pub fn includes_upgrades(&self) -> bool {
        self.touches(UPGRADES)
    }

    /// Whether to run the models, the mutation searches and thousands of additional simulation
    /// seeds.
    pub fn includes_models(&self) -> bool {
        self.touches(MODELS)
    }

    /// Whether to run clippy and the check of the BPF object.
    pub const fn includes_lints(&self) -> bool {
        !matches!(self, Self::Fixed)
    }

    /// The nextest filterset of the selected long tests, if there are any.
    pub fn long_filter(&self) -> Option<String> {
        let long = slow().filter(|suite| suite.is_long() && self.includes(suite));
        long.map(Suite::filter).reduce(|all, next| format!("{all} | {next}"))
    }

    /// The nextest filterset of the selected tests, except the long ones.
    pub fn filter(&self) -> String {
        let all_slow: Vec<String> = slow().map(Suite::filter).collect();
        let fixed = format!("not ({MODEL_TESTS} | {})", all_slow.join(" | "));
        let models = self.includes_models().then(|| MODEL_TESTS.to_owned());
        let added = slow().filter(|suite| !suite.is_long() && self.includes(suite)).map(Suite::filter);
        [fixed].into_iter().chain(models).chain(added).collect::<Vec<_>>().join(" | ")
    }

    /// The names of the suites that do not run.
    pub fn omitted(&self) -> String {
        let mut names: Vec<&str> = slow().filter(|suite| !self.includes(suite)).map(|suite| suite.tests).collect();
        names.extend((!self.includes_upgrades()).then_some("the upgrades from released versions"));
        names.extend((!self.includes_models()).then_some("the models, the mutations and more simulation seeds"));
        names.extend((!self.includes_lints()).then_some("the lints (`cargo xtask lint`)"));
        if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
    }
}

/// The number of commits in the history.
pub fn commits() -> u64 {
    first_line(git().args(["rev-list", "--count", "HEAD"])).and_then(|count| count.parse().ok()).unwrap_or(0)
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(root());
    git
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_path_exists() {
        let sources: Vec<String> = slow().map(Suite::source).collect();
        let listed = SLOW.iter().flat_map(|suite| suite.paths).chain(UPGRADES).chain(MODELS).copied();
        for prefix in listed.chain(sources.iter().map(String::as_str)) {
            let (dir, name) = prefix.rsplit_once('/').unwrap_or(("", prefix));
            let mut files = std::fs::read_dir(root().join(dir)).unwrap();
            assert!(files.any(|file| file.unwrap().file_name().to_string_lossy().starts_with(name)), "{prefix}");
        }
    }

    /// Without this check, renaming a test would silently remove it from its suite.
    #[test]
    fn every_listed_test_prefix_matches_a_test() {
        for suite in slow().filter(|suite| !suite.tests.ends_with("::")) {
            let (_, prefix) = suite.tests.rsplit_once("::").unwrap();
            let source = std::fs::read_to_string(root().join(suite.source() + ".rs")).unwrap();
            assert!(source.contains(&format!("fn {prefix}")), "{}", suite.tests);
        }
    }

    #[test]
    fn a_slow_suite_runs_only_for_a_change_that_touches_it() {
        let omits_drbd = |selection: Selection| selection.omitted().contains("drbd::");
        let changed = |file: &str| Selection::Changed(vec![file.to_owned()]);
        assert!(omits_drbd(Selection::Fixed) && omits_drbd(changed("docs/reference/cli.md")));
        assert!(
            !omits_drbd(changed("agent/resources/src/kinds/drbd/mod.rs"))
                && !omits_drbd(changed("tests/tests/drbd.rs"))
        );
        assert_eq!(Selection::All.omitted(), "nothing");
        assert_eq!(changed("docs/reference/cli.md").filter(), Selection::Fixed.filter());
    }

    #[test]
    fn every_slow_suite_is_in_exactly_one_phase() {
        let (first, last) = (Selection::All.filter(), Selection::All.long_filter().unwrap());
        let added = first.strip_prefix(&Selection::Fixed.filter()).unwrap();
        for suite in slow() {
            assert_ne!(added.contains(&suite.filter()), last.contains(&suite.filter()), "{}", suite.tests);
        }
        assert_eq!(Selection::Fixed.long_filter(), None);
    }
}
