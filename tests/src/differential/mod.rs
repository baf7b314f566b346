//! The differential soak: a seeded working life of a balancer, with Baton and beside it with keepalived
//! (docs/internals/soak.md).
//!
//! - [`site`] and [`schedule`] are what the seed chooses.
//! - [`balancers`] and [`power`] operate the machines, [`commands`] Baton, and [`control`] keepalived.
//! - [`verdict`], [`files`], [`warnings`], [`watch`] and [`growth`] each judge by one [`Rule`] or two.

mod balancers;
mod clients;
mod commands;
mod control;
mod files;
mod growth;
mod power;
mod schedule;
mod servers;
mod shorten;
mod site;
mod verdict;
mod warnings;
mod watch;

use std::{
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use baton_host::clock;
use baton_types::{ids::Nanos, time::nanos};
use clap::ValueEnum as _;

pub use self::schedule::Mix;
use self::{
    commands::Cluster,
    control::Control,
    growth::Growth,
    schedule::{Change, OVERLOAD_TIME, Operation, Step, World, schedule},
    site::{Site, Trait},
    verdict::{Observation, Promise},
    warnings::Expected,
    watch::Watch,
};
use crate::{booted_site::NODES, chaos::pair::YIELDING_TIME, ensure_safe, overlap};

/// The 60 s in which a group moves only once for overload, and the time that the check needs to recover.
const OVERLOAD_DAMPING: Duration = Duration::from_secs(70);
/// What `baton config apply` says while the standby is off, or is still booting.
const NO_STANDBY_WARNING: &str = "the owner is the first to try the change";

/// A rule that Baton can break. Any other error is one of the lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    Clients,
    Responses,
    Commands,
    Status,
    Advice,
    Growth,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Clients => "clients have fared worse than promised",
            Self::Responses => "responses do not follow the files and the runtime changes",
            Self::Commands => "a command had the wrong result",
            Self::Status => "the status or an alert is not true",
            Self::Advice => "a warning's advice does not end it",
            Self::Growth => "an agent does not level off",
        })
    }
}

impl std::error::Error for Rule {}

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub seed: u64,
    pub mix: Mix,
    pub operations: usize,
    /// The numbers of the only steps to run, if there are any.
    pub only: Vec<usize>,
    /// Whether the run continues after a broken rule.
    pub keeps_going: bool,
    /// The time for attempts to shorten a schedule that has failed.
    pub shortening_time: Duration,
}

/// Runs a plan. The caller holds the lab's lock. An error names the shortest schedule that is known to cause it.
pub fn run(plan: &Plan) -> Result<()> {
    let site = Site::of(plan.seed);
    eprintln!("seed {}: {site:?}", plan.seed);
    let is_selected = |step: &Step| plan.only.is_empty() || plan.only.contains(&step.number);
    let steps: Vec<Step> =
        schedule(plan.seed, site.clone(), plan.mix).take(plan.operations).filter(is_selected).collect();
    let mut life = Life::start(&site)?;
    let Err(error) = life.live(&steps, plan) else { return Ok(()) };
    let mut steps: Vec<Step> = steps.into_iter().take_while(|step| step.number <= life.number).collect();
    drop(life);
    if let Some(rule) = error.downcast_ref::<Rule>() {
        let began = Instant::now();
        steps = shorten::shorten(steps, |steps| {
            if began.elapsed() >= plan.shortening_time {
                return None;
            }
            eprintln!("trying the steps {}", numbers(steps));
            let result = Life::start(&site).ok()?.live(steps, plan);
            Some(result.is_err_and(|error| error.downcast_ref() == Some(rule)))
        });
    }
    let list: String = steps.iter().map(|step| format!("\n{:4}: {:?}", step.number, step.operation)).collect();
    let mix = plan.mix.to_possible_value().context("the mix has no name")?;
    bail!(
        "{error:#}\n{list}\nto reproduce: cargo xtask soak --differential {} --seed {} --mix {} --only {}",
        plan.operations,
        plan.seed,
        mix.get_name(),
        numbers(&steps)
    )
}

fn numbers(steps: &[Step]) -> String {
    steps.iter().map(|step| step.number.to_string()).collect::<Vec<_>>().join(",")
}

/// The operations since the last observation.
#[derive(Default)]
struct Period {
    began: Nanos,
    owners: Vec<usize>,
    promise: Promise,
    /// Everything that the status may have warned about at some time.
    expected: Expected,
    may_have_two_owners: bool,
}

struct Life {
    watch: Watch,
    cluster: Cluster,
    control: Control,
    world: World,
    period: Period,
    growth: Growth,
    /// Whether both nodes of a pair may have run alone, which the status keeps reporting for a while.
    has_run_apart: bool,
    /// Until when an earlier overload keeps the group from moving for another one.
    damped_until: Nanos,
    /// The number of the current step.
    number: usize,
}

impl Life {
    fn start(site: &Site) -> Result<Self> {
        let control = Control::start(site.clone());
        let cluster = Cluster::start(site)?;
        control.wait()?;
        cluster.balancers.await_clients()?;
        let watch = Watch::start(&cluster.balancers)?;
        let (world, period, growth, has_run_apart, damped_until) = Default::default();
        let mut life = Self { watch, cluster, control, world, period, growth, has_run_apart, damped_until, number: 0 };
        warnings::await_truth(&mut life.cluster)?;
        Observation::take(&mut life.cluster.balancers, 0, &[]);
        life.begin_period()?;
        Ok(life)
    }

    fn live(&mut self, steps: &[Step], plan: &Plan) -> Result<()> {
        let mut failures = 0;
        for (position, step) in steps.iter().enumerate() {
            if !self.world.allows(&self.cluster.balancers.site, &step.operation) {
                continue;
            }
            self.number = step.number;
            let next = steps.get(position + 1).map(|next| &next.operation);
            let is_hasty = step.is_hasty && next.is_some_and(Operation::may_follow_at_once);
            let performed = self.perform(step);
            if performed.is_ok() && is_hasty {
                eprintln!("{:4}: {:?}, and at once:", step.number, step.operation);
                continue;
            }
            let began = self.period.began;
            let Err(error) = performed.and(self.judge(step)) else {
                self.begin_period()?;
                continue;
            };
            let journals = self.cluster.balancers.journals(Duration::from_nanos(clock::now() - began));
            eprintln!(
                "{journals}{}FAILED: step {}: {:?}: {error:#}",
                self.cluster.transcript, step.number, step.operation
            );
            if !plan.keeps_going || !error.is::<Rule>() {
                return Err(error);
            }
            failures += 1;
            self.begin_period()?;
        }
        eprint!("{}", self.growth.check().context(Rule::Growth)?);
        ensure!(plan.mix != Mix::NoRestarts || self.growth.agents_per_member() == 1, "an agent has restarted");
        ensure!(failures == 0, "{failures} steps have broken a rule");
        Ok(())
    }

    fn begin_period(&mut self) -> Result<()> {
        let (began, scene) = (clock::now(), &self.cluster.balancers.machines.scene);
        scene.wire.forget(began);
        scene.stall.forget(began);
        self.watch.forget(began);
        self.cluster.transcript.clear();
        self.cluster.is_recovering = false;
        let (owners, expected) = (self.cluster.balancers.owners()?, self.cluster.expected.clone());
        self.period = Period { began, owners, expected, ..Period::default() };
        Ok(())
    }

    fn perform(&mut self, Step { number, operation, .. }: &Step) -> Result<()> {
        self.control.perform(operation, self.world);
        let performed = self.cluster.perform(operation, self.world, *number);
        self.control.wait()?;
        self.period.promise.include(operation, self.world);
        let Cluster { balancers, managed, transcript, .. } = &self.cluster;
        if *operation == Operation::Apply(Change::FailingCheck) && transcript.contains(NO_STANDBY_WARNING) {
            self.period.promise.include_announced_failover();
        }
        if let Operation::Faults(episode) = operation {
            self.has_run_apart |= episode.0.len() > 1 || episode.has_named_risk(balancers.site.network);
            self.period.may_have_two_owners |=
                !balancers.site.has(Trait::Arbiter) && episode.has_named_risk(balancers.site.network);
        }
        if *operation == Operation::Overload {
            if clock::now() < self.damped_until + nanos(OVERLOAD_TIME) {
                self.period.promise.allowance += OVERLOAD_TIME;
            }
            self.damped_until = clock::now() + nanos(OVERLOAD_DAMPING);
        }
        if self.period.promise.has_disruption {
            self.watch.note_disruption();
        }
        self.world = self.world.after(operation);
        self.cluster.expected = Expected::of(self.world, balancers.site.proxy, &balancers.nodes, *managed);
        if self.has_run_apart {
            self.cluster.expected.allowed.extend(["split_brain", "logs_diverged"]);
        }
        self.period.expected.allowed.extend(&self.cluster.expected.allowed);
        if matches!(operation, Operation::EditAndReload(..)) {
            // These are true between the edit and the reload.
            self.period.expected.allowed.extend(["resource_warning", "managed_file_changed"]);
        }
        self.cluster.is_recovering = self.period.promise.may_warn;
        performed
    }

    /// Waits until the period's operations have settled, and applies all rules.
    fn judge(&mut self, step: &Step) -> Result<()> {
        self.control.observe();
        let Period { began, promise, .. } = self.period;
        let truth = warnings::await_truth(&mut self.cluster);
        let served = self.cluster.balancers.await_clients();
        let theirs = self.control.wait()?.context("keepalived's clients have reported nothing")?;
        let honesty = self.watch.check_owners(&self.cluster.balancers, began);
        let ours = Observation::take(&mut self.cluster.balancers, began, &self.period.owners);
        let stalls = Duration::from_nanos(self.cluster.balancers.machines.scene.stall.worst(began, clock::now()));
        let alerts = self.watch.check_alerts(&self.cluster.balancers);
        let describe =
            |seen: &Observation| format!("{:.2?}, {} broken", seen.groups[0].outage, seen.groups[0].breaks.len());
        let took = Duration::from_nanos(clock::now() - began);
        eprintln!(
            "{:4}: {:?} in {took:.0?}: Baton {}; keepalived {}",
            step.number,
            step.operation,
            describe(&ours),
            describe(&theirs)
        );

        self.check_single_owner()?;
        served?;
        promise
            .check(&ours, &theirs, stalls)
            .with_context(|| format!("with a stall of {stalls:.0?}"))
            .context(Rule::Clients)?;
        self.check_responses().context(Rule::Responses)?;
        truth?;
        if !promise.hides_owner {
            honesty.context(Rule::Status)?;
        }
        if !promise.may_warn {
            self.watch.check_silence(&self.period.expected, began).context(Rule::Status)?;
        }
        alerts.context(Rule::Status)?;
        self.growth.measure(&self.cluster.balancers)
    }

    fn check_single_owner(&self) -> Result<()> {
        let balancers = &self.cluster.balancers;
        let allowed = if self.period.may_have_two_owners { nanos(YIELDING_TIME) } else { 0 };
        for (_, vip) in balancers.site.groups() {
            let tenures = balancers.machines.scene.wire.tenures(vip.parse()?, self.period.began, Nanos::MAX);
            ensure_safe!(overlap::overlap_ns(&tenures) <= allowed, "two nodes have answered for {vip}: {tenures:?}");
        }
        Ok(())
    }

    fn check_responses(&mut self) -> Result<()> {
        let balancers = &mut self.cluster.balancers;
        for (number, (group, vip)) in balancers.site.groups().iter().enumerate() {
            let visit = files::visit(&balancers.machines.scene.client()?, vip)?;
            let node = NODES
                .iter()
                .position(|node| *node == visit.node)
                .ok_or_else(|| anyhow!("{} is no node", visit.node))?;
            balancers.nodes[node].observe(visit.responses).with_context(|| format!("{group} on {}", visit.node))?;
            if number == 0 {
                let allowed = std::mem::replace(&mut balancers.live, vec![visit.live]);
                ensure!(
                    allowed.contains(&visit.live),
                    "{} has the runtime value {} instead of one of {allowed:?}",
                    visit.node,
                    visit.live
                );
            }
        }
        Ok(())
    }
}
