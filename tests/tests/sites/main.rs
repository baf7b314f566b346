//! The sites, and the faults that only some networks have (docs/internals/sites.md).

mod addresses;
mod forwarding;
mod lifetimes;
mod machines;
mod neighbors;
mod support_matrix;

use std::path::Path;

use anyhow::Result;
use baton_lab::{
    lock::Exclusive,
    sites::{
        Product, Site,
        Trait::{self, *},
        exercise::{self, Exercise},
        guests::Software,
    },
    stall::repeat_if_stalled,
    vm::kernel::{Kernel, WITH_ALL_DRIVERS},
};

macro_rules! sites {
    ($module:ident: $($name:ident = $traits:expr;)+) => {
        mod $module {
            use super::*;
            pub const SITES: &[(&str, &[Trait])] = &[$((stringify!($name), &$traits)),+];
            $(
                #[test]
                fn $name() -> Result<()> {
                    let _lock = Exclusive::take()?;
                    $module(&$traits)
                }
            )+
        }
    };
}

sites! { in_namespaces:
    home_lab = [OneInterface, Dhcp, ConflictDetection];
    two_cards_on_one_switch = [CardsOnOneSwitch];
    two_cards_in_one_subnet = [CardsInOneSubnet];
    hypervisor = [BridgeWithGuests, RateLimitedGateway];
    macvlan_host = [OneInterface, Macvlan];
    docker_host = [Docker, HostFirewall];
    private_cloud = [OneInterface, SourceFilter, HostFirewall];
    campus = [ArpInspection, SlowGateway, ConflictDetection];
    fabric = [ArpSuppression];
    fabric_without_flooding = [NoFlooding];
    overlay = [OneInterface, DistributedGateway];
    two_routers = [OneInterface, RouterPair, ArpInspection];
    ipv6_only = [Ipv6Only];
    filtered_ipv6 = [Ipv6Only, SourceFilter, HostFirewall];
    // Support: platforms, imitated: Unprivileged LXC
    // Tested: Agents in a user namespace.
    // Not tested: Proxmox.
    unprivileged_lxc = [UnprivilegedLxc, OneInterface, HostFirewall];
    unprivileged_lxc_with_ipv6 = [UnprivilegedLxc, Ipv6Only];
    docker_with_net_admin = [DockerCapabilities, Docker];
    // Support: platforms, imitated: RHEL 8
    // Tested: A kernel that refuses TCX, pidfds and real-time priority.
    // Not tested: Its kernel and its glibc.
    rhel_8 = [NoTcx, NoPidfd, NoRealtime];
    // Support: platforms, imitated: RHEL 9 with Cilium
    // Tested: A kernel that calls itself 5.14 and has TCX, with a program that attaches like Cilium's.
    // Not tested: Its kernel, its glibc, Cilium itself.
    rhel_9_with_cilium = [BackportedTcx];
    // Support: platforms, imitated: arm64 before Linux 5.18, as in Ubuntu 22.04
    // Tested: An x86-64 kernel that refuses TCX and compare-and-exchange in eBPF.
    // Not tested: The arm64 binary and packages.
    arm64_before_5_18 = [NoTcx, NoAtomicExchange];
    policed_uplink = [NoTcx, IngressQdisc];
    hypervisor_without_tcx = [NoTcx, BridgeWithGuests];
    crowded_docker_host = [ManyInterfaces, Docker];
}

sites! { in_guests:
    vlan_beside_an_untagged_network = [Vlan, E1000e];
    bond = [Bond];
    bridge_on_a_vlan_on_a_bond = [BridgeOnVlanOnBond];
    vrf = [Vrf, Vmxnet3];
    open_vswitch = [OpenVswitch];
}

fn in_namespaces(traits: &[Trait]) -> Result<()> {
    exercise::run_all(traits, None)
}

fn in_guests(traits: &[Trait]) -> Result<()> {
    let kernel = Kernel::for_test(env!("CARGO_TARGET_TMPDIR"), WITH_ALL_DRIVERS)?;
    exercise::run_all(traits, Some(Software { kernel: &kernel, init: Path::new(env!("CARGO_BIN_EXE_baton-guest")) }))
}

/// Runs a scenario, which gets the owner, on a healthy cluster. The cluster must be healthy again afterward.
fn on_site(traits: &[Trait], product: Product, scenario: impl Fn(&mut Exercise, usize) -> Result<()>) -> Result<()> {
    repeat_if_stalled(|| {
        let _lock = Exclusive::take()?;
        let (site, builder) = Site::build(traits, product)?;
        Exercise::start(site, builder, product, None)?.step("the scenario", &scenario)
    })
}

/// Checks that something has failed for this reason.
fn ensure_refused<T>(result: Result<T>, reason: &str) -> Result<()> {
    let error = result.err().map(|error| format!("{error:#}"));
    anyhow::ensure!(
        error.as_ref().is_some_and(|error| error.contains(reason)),
        "expected {reason:?}, but got {error:?}"
    );
    Ok(())
}

/// Appends lines to the last group in a node's file, and returns the file's former text.
fn append(exercise: &Exercise, node: usize, lines: &str) -> Result<String> {
    let file = configuration(exercise, node);
    let before = std::fs::read_to_string(&file)?;
    std::fs::write(file, format!("{before}\n{lines}\n"))?;
    Ok(before)
}

fn configuration(exercise: &Exercise, node: usize) -> std::path::PathBuf {
    let lab = &exercise.scene.lab;
    baton_lab::baton::Baton::dir(lab, &lab.nodes[node]).join("baton.toml")
}
