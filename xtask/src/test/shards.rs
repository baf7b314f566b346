//! Divides the tests into shards. Every test is in exactly one, and each takes at most an hour on 2
//! cores, including its build.

use std::process::Command;

use anyhow::{Result, ensure};

use super::nextest::TestId;
use crate::run::root;

/// A named part of the tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Shard {
    /// The lints, and every test that is in no other shard.
    Default,
    /// Operations on whole clusters: reloads, members, keys, configuration changes and recovery.
    Cluster,
    /// Real services, routers, cloud APIs, containers, and imported configurations.
    Services,
    /// The standard exercise on networks with various traits, and the faults of such networks.
    Sites,
    /// The standard exercise on VLANs, bonds, VRFs and other drivers, in emulated machines.
    GuestSites,
    /// The chaos and soak runs, the demo, and the proof that the lab detects a missing gate.
    Chaos,
    /// Storage, watchdogs, bonds and other kernels, in emulated machines.
    Guests,
    /// The exhaustive models, the mutations, and thousands of simulation seeds.
    Models,
    /// Rolling upgrades from each released version.
    Upgrades,
}

/// The prefixes of test names, with their shards. The first match applies.
const PREFIXES: &[(Shard, &[&str])] = &[
    (Shard::Guests, &["drbd::", "guests::", "imported::ipvs::", "storage::", "storage_guides::"]),
    (Shard::Default, &["sites::support_matrix::"]),
    (Shard::GuestSites, &["sites::in_guests::"]),
    (Shard::Sites, &["sites::"]),
    (Shard::Chaos, &["chaos::", "demo::", "soak::"]),
    (
        Shard::Models,
        &[
            "baton-cluster::change_model::",
            "baton-cluster::lease_model::",
            "baton-simulation::simulation::rule_left_out::",
        ],
    ),
    (
        Shard::Services,
        &[
            "announce::",
            "ceph::",
            "cluster::containers::",
            "cluster::dashboard::",
            "cluster::libvirt::",
            "cluster::sandbox::",
            "cluster::stacks::",
            "hosts::",
            "imported::",
            "keepalived::",
            "migration::",
            "moves::systemd::",
            "pacemaker::",
            "moves::balancers::files::",
            "moves::balancers::overload::",
            "moves::balancers::protocols::",
            "moves::balancers::restarts::",
            "moves::balancers::slow::",
            "moves::balancers::verifier::",
            "services::",
        ],
    ),
    (
        Shard::Cluster,
        &[
            "changes::",
            "cluster::addresses::",
            "cluster::admin_flags::",
            "cluster::attack::",
            "cluster::cluster_stop::",
            "cluster::disks::",
            "cluster::downtime::",
            "cluster::firewall::",
            "cluster::group_changes::",
            "cluster::how_to_setups::",
            "cluster::join::",
            "cluster::keys::",
            "cluster::live_reload::",
            "cluster::many_groups::",
            "cluster::membership::",
            "cluster::network_pair::",
            "cluster::placement::",
            "cluster::reachability::",
            "cluster::repeated_failovers::",
            "cluster::restart::",
            "cluster::risks::",
            "cluster::roles::",
            "cluster::slow_disks::",
            "cluster::subnets::",
            "cluster::systemd::",
            "cluster::top::",
            "cluster::wireguard::",
            "moves::balancers::workers::each_",
            "moves::false_alarms::downloads_",
            "moves::haproxy::",
            "moves::keepalive::",
            "moves::nat::",
            "moves::rapid::",
            "moves::recovery::",
            "moves::router::",
            "moves::stale_neighbor::",
            "moves::timing::",
            "moves::transfers::",
        ],
    ),
];

impl Shard {
    /// Returns the shard that runs a test.
    pub fn of(test: &TestId) -> Self {
        let name = test.name();
        let listed = PREFIXES.iter().find(|(_, prefixes)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
        listed.map_or(Self::Default, |(shard, _)| *shard)
    }

    /// The name on the command line.
    pub fn name(self) -> String {
        clap::ValueEnum::to_possible_value(&self).map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The prefixes of the paths whose changes this shard can detect.
    pub const fn paths(self) -> &'static [&'static str] {
        match self {
            Self::Default => &[""],
            Self::Cluster | Self::Services | Self::Sites | Self::GuestSites | Self::Chaos | Self::Guests => {
                &["Cargo.lock", "agent", "config", "tests/fixtures", "tests/src", "tests/tests"]
            }
            Self::Models => &[
                "agent-ebpf",
                "agent/cluster",
                "agent/node",
                "agent/placement",
                "agent/protocol",
                "agent/replication",
                "agent/types",
                "tests/simulation",
            ],
            Self::Upgrades => &["agent", "tests/src", "tests/tests/cluster/versions"],
        }
    }

    /// Returns whether a change of one of these files calls for this shard.
    pub fn is_touched_by(self, files: &[String]) -> bool {
        files.iter().any(|file| self.paths().iter().any(|path| file.starts_with(path)))
    }
}

/// Fails if a listed prefix matches no test. A renamed module would otherwise change its shard
/// unnoticed.
pub fn check_prefixes(tests: &[TestId]) -> Result<()> {
    let names: Vec<String> = tests.iter().map(TestId::name).collect();
    for prefix in PREFIXES.iter().flat_map(|(_, prefixes)| *prefixes) {
        ensure!(
            names.iter().any(|name| name.starts_with(prefix)),
            "no test begins with `{prefix}`; update xtask/src/test/shards.rs"
        );
    }
    Ok(())
}

/// Returns the files that differ from a revision.
pub fn changed_files(revision: &str) -> Result<Vec<String>> {
    let mut diff = Command::new("git");
    diff.current_dir(root()).args(["diff", "--name-only", "--no-renames", "--end-of-options", revision, "--"]);
    let output = diff.output()?;
    ensure!(output.status.success(), "cannot compare with {revision}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;

    use super::*;

    fn test(binary: &str, test: &str) -> TestId {
        TestId { binary: binary.to_owned(), test: test.to_owned() }
    }

    #[test]
    fn an_unlisted_test_is_in_the_default_shard() {
        assert_eq!(Shard::of(&test("baton-lab::imported", "ipvs::a")), Shard::Guests);
        assert_eq!(Shard::of(&test("baton-lab::imported", "differential::a")), Shard::Services);
        assert_eq!(Shard::of(&test("baton-lab::cluster", "new_module::a")), Shard::Default);
        // The lab's unit tests have modules with the names of its end-to-end suites.
        assert_eq!(Shard::of(&test("baton-lab", "chaos::cases::tests::a")), Shard::Default);
    }

    #[test]
    fn a_prefix_without_a_test_is_an_error() {
        let error = check_prefixes(&[test("baton-lab::drbd", "a")]).unwrap_err().to_string();
        assert!(error.contains("`guests::`"), "{error}");
    }

    #[test]
    fn a_change_selects_the_shards_that_can_detect_it() {
        let touched = |file: &str| -> Vec<Shard> {
            Shard::value_variants().iter().copied().filter(|shard| shard.is_touched_by(&[file.to_owned()])).collect()
        };
        assert_eq!(touched("docs/reference/cli.md"), [Shard::Default]);
        assert_eq!(touched("tests/simulation/src/lib.rs"), [Shard::Default, Shard::Models]);
        assert_eq!(touched("agent/cluster/src/core.rs"), Shard::value_variants());
    }
}
