//! Development tasks, which `cargo xtask --help` lists.
//!
//! This crate depends on none of the project's crates, so that `setup` can run before they can be
//! built.

#![forbid(unsafe_code)]

mod artifacts;
mod bench;
mod bpf;
mod build_times;
mod chaos;
mod check;
mod debian;
mod demo;
#[cfg(test)]
mod features;
mod fuzz;
mod haproxy;
mod image;
mod licenses;
mod lint;
mod nftables;
mod package;
mod qualify;
mod release;
mod run;
mod setup;
mod simulate;
mod site;
mod test;
mod toolchain;
mod versions;
mod vm;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Build, test and benchmark Baton")]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run rustfmt, clippy, the unit tests and a short simulation, without root or further tools.
    Check,
    /// Check and install the build and test dependencies.
    Setup(setup::Arguments),
    /// Run a cluster on this machine and demonstrate failovers.
    Demo(demo::Arguments),
    /// Run the lints and the default tests, or other shards of the tests.
    Test(test::Arguments),
    /// Run rustfmt, clippy, and the checks of generated files and of the site.
    Lint,
    /// Build the manual as a searchable static site, and check its links.
    Site,
    /// Run benchmarks, including comparisons with keepalived and Pacemaker.
    Bench(bench::Arguments),
    /// Recompile the BPF programs after a change in agent-ebpf.
    Bpf(bpf::Arguments),
    /// Measure how long a small change takes to build and test.
    BuildTimes,
    /// Run the cluster core under simulated faults.
    Simulate(simulate::Arguments),
    /// Run a real cluster under a seeded schedule of faults.
    Chaos(chaos::Arguments),
    /// Run real clusters under faults that last for minutes, checked by a TCP client.
    Soak(chaos::Arguments),
    /// Test clusters that mix this version with an earlier one.
    Versions(versions::Arguments),
    /// Test the HAProxy versions of other Debian suites.
    Haproxy(haproxy::Arguments),
    /// Test the gate with the nft of other Debian suites.
    Nftables(nftables::Arguments),
    /// Fuzz the parsers of external input using libFuzzer.
    Fuzz(fuzz::Arguments),
    /// Run tests in QEMU virtual machines, including on other kernels.
    Vm(vm::Arguments),
    /// Build the .deb and .rpm packages, and the container image.
    Package(package::Arguments),
    /// Build the container image from an existing binary.
    Image(image::Arguments),
    /// Check the dependencies for advisories and forbidden licenses.
    Audit,
    /// Run every shard, check and benchmark that a release needs, except those that have passed.
    Qualify(qualify::Arguments),
    /// Build the packages of a clean, tagged commit, with checksums.
    Release(package::Arguments),
}

/// Prints an error without a backtrace, which would push the reason for a failed test out of the
/// end of a CI log.
fn main() -> ExitCode {
    run(Arguments::parse().task).map_or_else(
        |error| {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run(task: Task) -> anyhow::Result<()> {
    match task {
        Task::Check => check::execute(),
        Task::Setup(arguments) => setup::execute(&arguments),
        Task::Demo(arguments) => demo::execute(&arguments),
        Task::Test(arguments) => test::execute(&arguments),
        Task::Lint => lint::execute(),
        Task::Site => site::execute(),
        Task::Bench(arguments) => bench::execute(&arguments),
        Task::Bpf(arguments) => bpf::execute(&arguments),
        Task::BuildTimes => build_times::execute(),
        Task::Simulate(arguments) => simulate::execute(&arguments),
        Task::Chaos(arguments) => chaos::execute("baton-chaos", &arguments),
        Task::Soak(arguments) => chaos::execute("baton-soak", &arguments),
        Task::Versions(arguments) => versions::execute(&arguments),
        Task::Haproxy(arguments) => haproxy::execute(&arguments),
        Task::Nftables(arguments) => nftables::execute(&arguments),
        Task::Fuzz(arguments) => fuzz::execute(&arguments),
        Task::Vm(arguments) => vm::execute(&arguments),
        Task::Package(arguments) => package::execute(&arguments).map(drop),
        Task::Image(arguments) => image::build(&arguments.binary, arguments.arch).map(drop),
        Task::Audit => release::audit(),
        Task::Qualify(arguments) => qualify::execute(&arguments),
        Task::Release(arguments) => release::execute(&arguments),
    }
}
