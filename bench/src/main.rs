//! Baton's benchmarks: failover against the peers, the takeover's phases, stacks of resources, what an idle agent and the BPF programs cost.

mod browser;
mod evacuate;
mod failover;
mod idle;
mod matrix;
mod moves;
mod moves_killed;
mod moves_report;
mod moves_steering;
mod page;
mod pair;
mod placement;
mod programs;
mod report;
mod stack;
mod stack_deaths;
mod stack_failover;
mod stats;
mod takeover;
mod takeover_report;
mod timeline;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(name = "baton-bench", about = "Baton's benchmarks")]
struct Arguments {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// What a client sees of a failover, beside keepalived.
    Failover(failover::Arguments),
    /// From the decision to the client's first answer, for one VIP and for a thousand.
    Takeover(takeover::Arguments),
    /// What a planned move costs the clients of a service under load, beside keepalived and Pacemaker.
    Move(moves::Arguments),
    /// How long `baton standby` takes with up to 256 groups and 4,096 VIPs.
    Evacuate(evacuate::Arguments),
    /// What a client sees when one of two machines without an arbiter dies, beside Pacemaker.
    Pair(pair::Arguments),
    /// What the executor adds to a stack of resources, how fast a death is noticed, and how long seventy groups take to fail over.
    Stack(stack::Arguments),
    /// CPU and memory of an idle agent.
    Idle(idle::Arguments),
    /// How long the leader thinks about where hundreds of groups go when a node dies.
    Placement(placement::Arguments),
    /// How large the status page is, when a browser paints it and shows a failover, and what open pages cost the agent.
    Page(page::Arguments),
    /// What the BPF programs cost a packet.
    Programs(programs::Arguments),
}

fn main() -> anyhow::Result<()> {
    match Arguments::parse().verb {
        Verb::Failover(arguments) => failover::run(&arguments),
        Verb::Takeover(arguments) => takeover::run(&arguments),
        Verb::Move(arguments) => moves::run(&arguments),
        Verb::Evacuate(arguments) => evacuate::run(&arguments),
        Verb::Pair(arguments) => pair::run(&arguments),
        Verb::Stack(arguments) => stack::run(&arguments),
        Verb::Idle(arguments) => idle::run(&arguments),
        Verb::Placement(arguments) => placement::run(&arguments),
        Verb::Page(arguments) => page::run(&arguments),
        Verb::Programs(arguments) => programs::run(&arguments),
    }
}
