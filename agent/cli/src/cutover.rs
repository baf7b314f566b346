//! `baton cutover`: orders the change from the old daemon to Baton or back, and watches the agents perform it.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use crate::{
    client::{Client, ClientError},
    configure::{confirm, session::Session},
    exit::{CliError, Exit},
};
use baton_api::{
    health::{GroupState, join_names},
    status::{GroupStatus, Liveness, StatusReport},
};
use baton_config::OldDaemon;
use baton_migration::{
    MigrationStatus, Order,
    progress::{Attempt, Progress, Side},
    readiness::Plan,
};
use baton_rollout::protocol::{MemberReply, MemberRequest};
use baton_types::{health::catalog, ids::GroupId};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long the command waits for a step that keeps failing, or for a local agent that does not respond.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);
const START_TIME: Duration = Duration::from_secs(10);
const LISTED_MAX: usize = 8;

/// Arguments of `baton cutover`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Return to the old daemon, and run as a trial again
    #[arg(long)]
    rollback: bool,
    /// Only check the members
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Continue although a later failure or reboot might not be handled
    #[arg(long)]
    force: bool,
    /// The node on which the old daemon runs a group that has no VIP (repeatable)
    #[arg(long = "owner", value_name = "GROUP=NODE", conflicts_with = "rollback")]
    owners: Vec<String>,
}

pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    await_new_trial(&mut client);
    let mut session = Session::open(client)?;
    let Some(MigrationStatus { old_daemon, progress, .. }) = session.status.migration.clone() else {
        let message = "this cluster did not start as a trial; see docs/how-to/migrate-from-keepalived.md";
        return Err(CliError::refused("no_trial", message.to_owned()));
    };
    let target = if args.rollback { Side::OldDaemon } else { Side::Baton };
    let mut number = progress.attempt.number;
    if progress.attempt.target != target {
        number += 1;
        let order = order(args, &session, number, target)?;
        describe(&session, &submit(&session, &order)?, old_daemon)?;
        if args.dry_run {
            return Ok(Exit::Success);
        }
        if !args.yes {
            confirm(&format!("Begin the {}?", target.operation()))?;
        }
        submit(&session, &Order { dry_run: false, ..order })?;
    } else if progress.is_finished() || args.dry_run {
        let state = if progress.is_finished() { "is already in charge" } else { "is already taking over" };
        writeln!(io::stdout().lock(), "{} {state}; nothing was changed", name_of(target, old_daemon))?;
        return Ok(Exit::Success);
    }
    let end = watch(&mut session.client, number)?;
    for member in &end.unfinished {
        eprintln!("warning: {member} is unreachable, and follows when it returns. If it runs, it may still have a VIP");
    }
    if end.progress.attempt.target != target {
        return Err(CliError::Failed(format!(
            "the {} was undone, because {}. {} is in charge again; check `baton status`",
            target.operation(),
            end.progress.attempt.failure.as_deref().unwrap_or("another operator has requested that"),
            name_of(target.other(), old_daemon)
        )));
    }
    if target == Side::OldDaemon {
        note_directives(&session.status, old_daemon);
    }
    report_success(&mut session.client, &end)
}

/// The trial compares the two daemons, and only Baton obeys a ban or a temporary move.
fn note_directives(status: &StatusReport, old_daemon: OldDaemon) {
    for GroupStatus { name, bans, returns_to, .. } in &status.groups {
        if returns_to.is_some() || !bans.is_empty() {
            eprintln!(
                "note: {old_daemon} ignores the temporary move or the bans of {name}; run `baton unban {name}`, so \
                 that the trial does too"
            );
        }
    }
}

/// Gives a trial that has just started the time to form and to run its checks.
fn await_new_trial(client: &mut Client) {
    let began = Instant::now();
    let is_settled = |status: StatusReport| {
        Duration::from_nanos(status.uptime_ns) > START_TIME || status.trial().is_none_or(|it| it.blockers.is_empty())
    };
    while began.elapsed() < START_TIME && !client.status().is_ok_and(is_settled) {
        thread::sleep(POLL_INTERVAL);
    }
}

fn name_of(side: Side, old_daemon: OldDaemon) -> String {
    if side == Side::Baton { "Baton".to_owned() } else { old_daemon.to_string() }
}

/// Returns the order as a dry run.
fn order(args: &Args, session: &Session, number: u64, target: Side) -> Result<Order, CliError> {
    let mut owners = BTreeMap::new();
    for text in &args.owners {
        let (group, node) = text.split_once('=').unwrap_or_default();
        let Some((group, node)) = session.status.group(group).zip(session.member(node)) else {
            return Err(CliError::Usage(format!(
                "invalid `--owner` {text:?}; use GROUP=NODE with names from `baton status`"
            )));
        };
        owners.insert(GroupId::new(&group.name), node.id);
    }
    Ok(Order { number, target, owners, force: args.force, dry_run: true })
}

fn submit(session: &Session, order: &Order) -> Result<Plan, CliError> {
    match session.request(session.status.id, MemberRequest::Cutover(order.clone()))? {
        MemberReply::Cutover(plan) => Ok(plan),
        _ => Err(ClientError::Unexpected.into()),
    }
}

fn describe(session: &Session, plan: &Plan, old_daemon: OldDaemon) -> io::Result<()> {
    let Attempt { target, owners, .. } = &plan.progress.attempt;
    let mut out = io::stdout().lock();
    writeln!(
        out,
        "{} is ready to take over from {}.",
        name_of(*target, old_daemon),
        name_of(target.other(), old_daemon)
    )?;
    let stays: Vec<String> =
        owners.iter().map(|(group, node)| format!("{group} stays on {}", session.name(*node))).collect();
    if !stays.is_empty() {
        writeln!(out, "{}.", join_names(&stays, LISTED_MAX))?;
    }
    if *target == Side::OldDaemon {
        for group in &session.status.groups {
            let temporary = group.returns_to.as_ref().map(|(node, _)| node);
            if let Some(preferred) = group.fails_back_to.as_ref().or(temporary) {
                let name = &group.name;
                writeln!(
                    out,
                    "warning: {old_daemon} may then move {name} to {preferred}, which breaks connections; to keep \
                     them, run `baton move {name} {preferred}` first"
                )?;
            }
        }
    }
    for overridden in &plan.blockers {
        writeln!(out, "warning: {}", overridden.text)?;
    }
    if !plan.progress.may_undo {
        writeln!(out, "{old_daemon} is not running, so it will not be started if the cutover fails.")?;
    }
    Ok(())
}

/// Prints each step, and returns when all members that are online have finished.
fn watch(client: &mut Client, mut number: u64) -> Result<MigrationStatus, CliError> {
    let began = Instant::now();
    let mut printed = 0;
    let mut last_good = Instant::now();
    let mut problem = "it takes too long".to_owned();
    while began.elapsed() < TIMEOUT && last_good.elapsed() < STUCK_TIMEOUT {
        thread::sleep(POLL_INTERVAL);
        // The agent restarts during the cutover.
        let status = match client.status() {
            Ok(status) => status,
            Err(error) => {
                problem = error.to_string();
                continue;
            }
        };
        match status.conditions.iter().find(|it| it.is(&catalog::CUTOVER_STUCK)) {
            Some(stuck) => problem.clone_from(&stuck.cause),
            None => last_good = Instant::now(),
        }
        let migration = status.migration.as_ref().ok_or(ClientError::Unexpected)?;
        let Progress { attempt, steps_done, .. } = &migration.progress;
        if attempt.number != number {
            number = attempt.number;
            printed = 0;
            writeln!(io::stdout().lock(), "The {} is being undone:", attempt.target.other().operation())?;
        }
        let steps = attempt.target.steps();
        // An attempt that undoes another one neither checks nor verifies.
        for step in steps.iter().take(steps_done + 1).skip(printed) {
            printed += 1;
            if migration.progress.may_undo || (1 < printed && printed < steps.len()) {
                writeln!(io::stdout().lock(), "[{printed}/{}] {}", steps.len(), step.describe(migration.old_daemon))?;
            }
        }
        let is_online =
            |name: &String| status.voters.iter().any(|it| it.name == *name && it.liveness == Liveness::Alive);
        if migration.progress.is_finished() && !migration.unfinished.iter().any(is_online) {
            return Ok(migration.clone());
        }
    }
    Err(CliError::Timeout(format!("the agents have not finished, and keep trying: {problem}. See `baton status`")))
}

fn report_success(client: &mut Client, end: &MigrationStatus) -> Result<Exit, CliError> {
    let old = end.old_daemon;
    let target = end.progress.attempt.target;
    let mut out = io::stdout().lock();
    if target == Side::Baton {
        if !end.unfinished.is_empty() {
            return Err(CliError::Timeout("not all members have verified the cutover; see `baton status`".to_owned()));
        }
        let is_up = |status: &StatusReport, group: &GroupStatus| {
            matches!(status.state_of(group), GroupState::Serving | GroupState::Stopped)
        };
        client.wait(TIMEOUT, "not all groups are served", |status| status.groups.iter().all(|it| is_up(status, it)))?;
    }
    if end.progress.may_undo && !end.probes.is_empty() {
        writeln!(out, "Verified from another node: {}.", join_names(&end.probes, LISTED_MAX))?;
    } else {
        writeln!(out, "warning: no other node could compare the VIPs before and after; test them from a client")?;
    }
    match target {
        Side::Baton => writeln!(
            out,
            "Baton is in charge, and {old} is stopped and disabled.\n\
             To rehearse a failure, run `baton drill`. To go back, run `baton cutover --rollback`."
        )?,
        Side::OldDaemon => writeln!(out, "{old} is in charge, and Baton runs as a trial again.")?,
    }
    Ok(Exit::Success)
}
