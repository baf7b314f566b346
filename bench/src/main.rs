//! Baton's benchmarks: failovers and switchovers compared with keepalived and Pacemaker, resource
//! stacks, and the cost of an idle agent and of the BPF programs.

mod affinity;
mod browser;
mod counts;
mod cpu_times;
mod database;
mod evacuate;
mod failover;
mod handoff;
mod idle;
mod matrix;
mod moves;
mod moves_killed;
mod moves_report;
mod moves_steering;
mod overhead;
mod page;
mod pair;
mod placement;
mod programs;
mod publish;
mod recovery;
mod recovery_scale;
mod report;
mod rollout;
mod stack;
mod stack_deaths;
mod stack_failover;
mod stalls;
mod stalls_plot;
mod stats;
mod takeover;
mod takeover_report;
mod timeline;
mod tunnel;
mod usage;
mod wrk;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "baton-bench", about = "Baton's benchmarks")]
struct Arguments {
    #[command(subcommand)]
    verb: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Run every published benchmark, and rewrite the results in the manual and the README.
    All(publish::Arguments),
    /// Measure client downtime during a failover, compared with keepalived.
    Failover(failover::Arguments),
    /// Measure how long TCP clients take to recover from a failover, compared with keepalived and Pacemaker.
    Recovery(recovery::Arguments),
    /// Measure what a pause or a brief network fault costs TCP clients, compared with keepalived.
    Stalls(stalls::Arguments),
    /// Measure the time from the failover decision to the first response, with 1 and 1,000 VIPs.
    Takeover(takeover::Arguments),
    /// Measure the effect of a switchover under load, compared with keepalived and Pacemaker.
    Move(moves::Arguments),
    /// Measure the rate of an upload to a draining node, over a direct path and through the tunnel.
    Tunnel(tunnel::Arguments),
    /// Measure what a good and a bad `baton config apply` cost a client.
    Rollout(rollout::Arguments),
    /// Measure the copying of HAProxy's runtime changes, and a switchover, with large configurations.
    Handoff(handoff::Arguments),
    /// Measure lost writes and downtime of replicated databases, compared with Patroni and Sentinel.
    Database(database::Arguments),
    /// Measure how long `baton standby` takes with up to 256 groups and 4,096 VIPs.
    Evacuate(evacuate::Arguments),
    /// Measure client downtime in a two-node cluster with fencing, compared with Pacemaker.
    Pair(pair::Arguments),
    /// Measure executor overhead, crash detection time and the failover of 70 groups.
    Stack(stack::Arguments),
    /// Measure the CPU and memory usage of idle agents.
    Idle(idle::Arguments),
    /// Measure HAProxy's request rate and latency with and without Baton.
    Overhead(overhead::Arguments),
    /// Measure the time to plan the placement of hundreds of groups after a node fails.
    Placement(placement::Arguments),
    /// Measure the size, rendering time, update delay and CPU cost of the status page.
    Page(page::Arguments),
    /// Measure the time per packet in the BPF programs.
    Programs(programs::Arguments),
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().verb {
        Benchmark::All(arguments) => publish::run(&arguments),
        Benchmark::Failover(arguments) => failover::run(&arguments),
        Benchmark::Recovery(arguments) => recovery::run(&arguments),
        Benchmark::Stalls(arguments) => stalls::run(&arguments),
        Benchmark::Takeover(arguments) => takeover::run(&arguments),
        Benchmark::Move(arguments) => moves::run(&arguments),
        Benchmark::Tunnel(arguments) => tunnel::run(&arguments),
        Benchmark::Evacuate(arguments) => evacuate::run(&arguments),
        Benchmark::Database(arguments) => database::run(&arguments),
        Benchmark::Handoff(arguments) => handoff::run(&arguments),
        Benchmark::Rollout(arguments) => rollout::run(&arguments),
        Benchmark::Pair(arguments) => pair::run(&arguments),
        Benchmark::Stack(arguments) => stack::run(&arguments),
        Benchmark::Idle(arguments) => idle::run(&arguments),
        Benchmark::Overhead(arguments) => overhead::run(&arguments),
        Benchmark::Placement(arguments) => placement::run(&arguments),
        Benchmark::Page(arguments) => page::run(&arguments),
        Benchmark::Programs(arguments) => programs::run(&arguments),
    }
}
