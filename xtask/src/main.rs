//! The project's own tasks: `cargo xtask setup | demo | test | bench | bpf | build-times | simulate | chaos | soak | versions | fuzz | vm | package`.
//!
//! It depends on none of the project's crates, so that `setup` can run before they can be built.

mod artifacts;
mod bench;
mod bpf;
mod build_times;
mod chaos;
mod demo;
#[cfg(test)]
mod features;
mod fuzz;
mod lint;
mod package;
mod run;
mod setup;
mod simulate;
mod test;
mod toolchain;
mod versions;
mod vm;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Baton's own tasks")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Find or install what building and testing need.
    Setup(setup::Arguments),
    /// A cluster on this machine that fails over while you watch.
    Demo(demo::Arguments),
    /// Build, and run a fixed set of tests. `--since` and `--all` add the lints and the slow suites.
    Test(test::Arguments),
    /// The format check, clippy, and the check of the BPF object.
    Lint,
    /// Benchmarks against the peers.
    Bench(bench::Arguments),
    /// Compile the BPF programs anew, after a change in agent-ebpf.
    Bpf(bpf::Arguments),
    /// How long a small change takes to build and test.
    BuildTimes,
    /// The cluster core in a simulated world of faults.
    Simulate(simulate::Arguments),
    /// A real cluster under a seeded schedule of faults.
    Chaos(chaos::Arguments),
    /// Real clusters under faults that last for minutes, judged by a TCP client.
    Soak(chaos::Arguments),
    /// Agents of an earlier version beside those of this one.
    Versions(versions::Arguments),
    /// The parsers of what comes from outside, under libFuzzer.
    Fuzz(fuzz::Arguments),
    /// Guests under QEMU: other kernels, and machines that share nothing.
    Vm(vm::Arguments),
    /// A .deb and an .rpm.
    Package(package::Arguments),
}

/// Prints an error without a backtrace, which would push the reason for a failed test out of the end of a CI log.
fn main() -> ExitCode {
    run(Arguments::parse().verb).map_or_else(
        |error| {
            eprintln!("Error: {error:#}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run(verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Setup(arguments) => setup::verb(&arguments),
        Verb::Demo(arguments) => demo::verb(&arguments),
        Verb::Test(arguments) => test::verb(&arguments),
        Verb::Lint => lint::verb(),
        Verb::Bench(arguments) => bench::verb(&arguments),
        Verb::Bpf(arguments) => bpf::verb(&arguments),
        Verb::BuildTimes => build_times::verb(),
        Verb::Simulate(arguments) => simulate::verb(&arguments),
        Verb::Chaos(arguments) => chaos::verb("baton-chaos", &arguments),
        Verb::Soak(arguments) => chaos::verb("baton-soak", &arguments),
        Verb::Versions(arguments) => versions::verb(&arguments),
        Verb::Fuzz(arguments) => fuzz::verb(&arguments),
        Verb::Vm(arguments) => vm::verb(&arguments),
        Verb::Package(arguments) => package::verb(&arguments),
    }
}
