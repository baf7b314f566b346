//! `baton move`: moves a group, and reports the progress and the effect on client connections.

mod target;

use std::{
    io::{self, Write as _},
    path::Path,
    time::{Duration, Instant},
};

use super::{
    client::{Client, ClientError},
    exit::{CliError, Exit},
    group_progress,
};
use baton_api::{
    protocol::Request,
    status::{GroupStatus, MoveStage, MoveStatus, StatusReport},
};
use baton_config::duration;
use baton_protocol::{entry::MoveReason, reachability::Finding};
use baton_telemetry::timestamp;
use baton_types::{health::catalog, ids::Nanos};

/// Arguments of `baton move`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Group to move
    group: String,
    /// Target node [default: the best eligible standby]
    node: Option<String>,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
    /// Do not wait for open connections on the old owner to drain, or for its database to rejoin
    #[arg(long)]
    no_drain: bool,
    /// Show what would happen without moving the group
    #[arg(long)]
    dry_run: bool,
    /// Move the group even if that breaks open connections or the target is worse, and skip preparations that fail
    #[arg(long)]
    force: bool,
    /// How long to wait for the group to run on the target; the move continues after a timeout
    #[arg(long, visible_alias = "within", value_name = "TIME", default_value = "10m", value_parser = duration::parse_positive)]
    timeout: Nanos,
    /// Move the group back to its current owner after this time, such as 2h
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_positive)]
    duration_ns: Option<Nanos>,
}

impl Args {
    /// Returns the arguments of a move to the best standby that does not wait for the old owner.
    pub(super) fn to_best_standby(group: &str, timeout: Nanos) -> Self {
        Self {
            group: group.to_owned(),
            node: None,
            no_wait: false,
            no_drain: true,
            dry_run: false,
            force: false,
            timeout,
            duration_ns: None,
        }
    }
}

/// How long to wait until the cluster state shows that the move has begun.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the cluster to undo a move after which clients cannot reach the target.
const UNDO_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the old owner of a routed group needs to notice that its replies are dropped.
const REPLY_CHECK_TIME: Duration = Duration::from_secs(3);

/// How long to wait for the old primary of a database to become a replica.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Requests the move, then waits until the group runs on the target and the old owner has drained.
/// Ctrl-C does not cancel the move.
pub(super) fn run(args: &Args, file: &Path, mut client: Client) -> Result<Exit, CliError> {
    let Args { group, node, no_wait, no_drain, dry_run, force, timeout, duration_ns } = args;
    let node = &match node {
        Some(node) => node.clone(),
        None => target::choose(&mut client, file, group, *force)?,
    };
    let status = client.status()?;
    print_side_effects(&status, group)?;
    let present = status.groups.into_iter().find(|g| g.name == *group);
    let is_on_target = present.as_ref().is_some_and(|g| g.owner.as_ref() == Some(node) && g.moving_to.is_none());
    let previous_move = present.and_then(|g| g.last_move);
    let previous_move_ns = previous_move.map_or(0, |m| m.began_ns);
    let request = |dry_run| Request::Move { group: group.clone(), node: node.clone(), force: *force, dry_run };
    if let Some(for_ns) = *duration_ns
        && !dry_run
        && !is_on_target
    {
        // Do a dry run first, so that a refused move does not leave a move back scheduled.
        client.execute(&request(true))?;
        client.command(&Request::ScheduleReturn { group: group.clone(), for_ns })?;
        let status = client.status()?;
        if let Some((original_owner, until)) = status.group(group).and_then(|g| g.returns_to.as_ref()) {
            writeln!(
                io::stdout().lock(),
                "{group} will move back to {original_owner} at {}",
                timestamp::format_minute(*until)
            )?;
        }
    }
    let response = client.command(&request(*dry_run));
    if response.is_err() && duration_ns.is_some() && !dry_run && !is_on_target {
        writeln!(
            io::stderr().lock(),
            "{group} is still scheduled to move back; run `baton unban {group}` to cancel that"
        )?;
    }
    let message = response?;
    if is_on_target && duration_ns.is_some() {
        eprintln!("baton: warning: --for has no effect, because {group} is already on {node}");
    }
    if *no_wait || *dry_run || is_on_target {
        writeln!(io::stdout().lock(), "{message}")?;
        return Ok(Exit::Success);
    }
    let start = Instant::now();
    let (mut last_stage, mut last_progress) = (None, None);
    // Whether the target has been the owner at any time during this move.
    let mut owner_changed = false;
    let mut has_warned = false;
    let mut has_listed_skipped = false;
    let mut reachable_at = start;
    let mut confirmed_at = None;
    loop {
        let status = client.group_status(group)?;
        let skipped = status.skipped_preparations(group).map(str::to_owned);
        let lost_replies = lost_replies(&status, group);
        let Some(current) = status.groups.into_iter().find(|g| g.name == *group) else {
            return Err(CliError::Timeout(format!("group {group} no longer exists")));
        };
        let owned = current.owner.as_deref() == Some(node);
        let newest = current.last_move.as_ref().filter(|m| m.to == *node && (m.began_ns > previous_move_ns || owned));
        let stage = newest.map(|m| m.stage);
        if let Some(m) = newest.filter(|m| last_stage != Some(m.stage)) {
            last_stage = Some(m.stage);
            print_stage(group, m, *no_drain)?;
        }
        if owned
            && !has_listed_skipped
            && let Some(skipped) = skipped
        {
            has_listed_skipped = true;
            warn_skipped(&skipped);
        }
        owner_changed |= owned || matches!(stage, Some(MoveStage::Draining | MoveStage::Done));
        if owned
            && !has_warned
            && let Some(preferred) = &current.fails_back_to
        {
            has_warned = true;
            eprintln!(
                "baton: warning: {group} will soon fail back to {preferred}; to prevent that, run `baton standby \
                 {preferred}`, or move it with --for"
            );
        }
        if owner_changed && !owned {
            let location = match &current.owner {
                Some(other) => format!("it is now on {other}"),
                None => format!("it now has no owner ({})", current.why),
            };
            let reason = match group_progress::failure(&current, node) {
                Some(failure) => failure,
                None if current.reason == MoveReason::Failback => "it has failed back, as configured".to_owned(),
                None => format!("see `baton events` on {node}"),
            };
            return Err(CliError::Failed(format!(
                "{group} was moved to {node} but did not stay there: {reason}; {location}"
            )));
        }
        if stage == Some(MoveStage::Abandoned) && !owned && last_stage.is_some() {
            let abort_reason = newest.and_then(|m| m.abort_reason.as_deref());
            let reason = failure_reason(&mut client, &request(true), node, abort_reason);
            return Err(CliError::Failed(format!("the move of {group} to {node} was aborted: {reason}")));
        }
        let progress = group_progress::progress(&current);
        if last_progress != progress {
            if let Some(text) = &progress {
                writeln!(io::stdout().lock(), "{text}")?;
            }
            last_progress = progress;
        }
        let drains = stage == Some(MoveStage::Draining) || current.draining_on.is_some();
        let cut_off = if owned { current.cut_off(node) } else { None };
        match cut_off {
            None => reachable_at = Instant::now(),
            Some(found) if reachable_at.elapsed() >= UNDO_TIMEOUT => {
                return Err(CliError::Failed(format!(
                    "{group} is on {node}, but clients cannot reach it: {}; see `baton status`",
                    found.reason
                )));
            }
            Some(_) => {}
        }
        let is_confirmed = cut_off.is_none()
            && current.reachability.get(node).is_none_or(|found| found.finding != Finding::Confirming);
        if owned && group_progress::is_up(&current) && is_confirmed {
            if let Some(problem) = lost_replies {
                return Err(CliError::Failed(format!("{group} is running on {node}, but {problem}")));
            }
            let confirmed_for = confirmed_at.get_or_insert_with(Instant::now).elapsed();
            let awaits_replies = is_routed(&current, node) && confirmed_for < REPLY_CHECK_TIME;
            if !drains || (*no_drain && !awaits_replies) {
                let exit = print_result(group, &current)?;
                if !current.replicated.is_empty() && !no_drain {
                    wait_for_replica(&mut client, group)?;
                }
                return Ok(exit);
            }
        } else if let Some(reason) = group_progress::blocked_reason(&current) {
            return Err(CliError::Timeout(reason));
        } else if last_stage.is_none() && !owned && start.elapsed() >= START_TIMEOUT {
            let reason = failure_reason(&mut client, &request(true), node, None);
            let limit = START_TIMEOUT.as_secs();
            return Err(CliError::Timeout(format!(
                "the request was accepted, but {group} did not start moving within {limit} s; {reason}"
            )));
        } else if start.elapsed() >= Duration::from_nanos(*timeout) {
            let limit = duration::show(*timeout);
            return Err(CliError::Timeout(format!(
                "{group} is not running on {node} after {limit}; the move continues, see `baton group show \
                 {group}`"
            )));
        }
        client.wait_for_change()?;
    }
}

/// Returns the problem if the node that the group has just left reports that its replies are dropped.
fn lost_replies(status: &StatusReport, group: &str) -> Option<String> {
    let from = status.group(group)?.last_move.as_ref()?.from.as_deref()?;
    let mut problems = status.conditions.iter().filter(|problem| problem.is(&catalog::REPLIES_LOST));
    let problem = problems.find(|problem| problem.subject.group() == Some(group) && problem.is_on(from))?;
    Some(problem.condition.to_string())
}

/// Whether a router or a cloud provider has had to follow the owner.
fn is_routed(group: &GroupStatus, owner: &str) -> bool {
    group.spare_ranks.is_some() || group.reachability.get(owner).is_some_and(|it| it.finding == Finding::Delivered)
}

pub(super) fn warn_skipped(text: &str) {
    eprintln!("baton: warning: {}", baton_host::sanitize::strip_controls(text));
}

/// After a promotion, a database has no current replica for a moment. An operator who went on
/// immediately could not move it back.
fn wait_for_replica(client: &mut Client, group: &str) -> Result<(), CliError> {
    let has_replica = |status: &StatusReport| {
        status.group(group).is_some_and(|found| found.candidates.iter().any(|node| Some(node) != found.owner.as_ref()))
    };
    match client.wait(REJOIN_TIMEOUT, "no replica is in sync", has_replica) {
        Ok(_) => writeln!(io::stdout().lock(), "a replica is in sync again")?,
        // The move itself has succeeded.
        Err(_) => writeln!(io::stdout().lock(), "no replica can take over yet; see `baton status`")?,
    }
    Ok(())
}

/// Names the state of a database that a move does not carry over.
fn print_side_effects(status: &StatusReport, group: &str) -> io::Result<()> {
    for problem in &status.conditions {
        let is_accepted = status.accepted_risks.contains(&*problem.code);
        if problem.is(&catalog::FAILOVER_SIDE_EFFECT) && problem.subject.group() == Some(group) && !is_accepted {
            writeln!(io::stderr().lock(), "baton: warning: {}", problem.condition)?;
        }
    }
    Ok(())
}

/// Explains why a move did not happen. The cause usually persists, so a dry run describes it in
/// detail. Otherwise, this falls back to the recorded abort reason.
fn failure_reason(client: &mut Client, dry_run: &Request, node: &str, abort_reason: Option<&str>) -> String {
    match client.execute(dry_run) {
        Err(ClientError::Refused { message, .. }) => message,
        _ => abort_reason.map_or_else(|| format!("see the agent log on {node}"), str::to_owned),
    }
}

/// Prints the current stage of a move.
fn print_stage(group: &str, m: &MoveStatus, no_drain: bool) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    let to = &m.to;
    match m.stage {
        MoveStage::Preparing => writeln!(out, "preparing {to} to take over {group}")?,
        MoveStage::Ready => writeln!(out, "{to} is ready after {}", format_duration(m.prepared_ns))?,
        MoveStage::Draining => {
            let from = m.from.as_deref().unwrap_or("the old owner");
            writeln!(out, "switched over in {}; new connections go to {to}", format_duration(m.moved_ns))?;
            if !no_drain {
                writeln!(out, "draining open connections on {from} (Ctrl-C stops waiting; the drain continues)")?;
            }
        }
        MoveStage::Done => match &m.drained {
            Some(d) => {
                let ended = d.kept.saturating_sub(d.reset);
                writeln!(
                    out,
                    "drained in {}: {} connections kept ({ended} closed normally, {} reset), {} packets \
                     delivered to them, {} new flows forwarded by the old owner",
                    format_duration(d.lasted_ns),
                    d.kept,
                    d.reset,
                    d.packets,
                    d.forwarded
                )?;
            }
            None if m.steers => writeln!(out, "the old owner did not report the result of the drain")?,
            None => writeln!(
                out,
                "ownership changed in {} without draining; any connections to services on the old owner were reset",
                format_duration(m.moved_ns)
            )?,
        },
        MoveStage::Abandoned => {}
    }
    Ok(())
}

fn print_result(group: &str, current: &GroupStatus) -> Result<Exit, CliError> {
    let owner = current.owner.as_deref().unwrap_or("no node");
    writeln!(io::stdout().lock(), "{group} is running on {owner}")?;
    if let Some(found) = current
        .reachability
        .get(owner)
        .filter(|found| found.finding == Finding::Unverified && current.spare_ranks.is_some())
    {
        eprintln!("baton: warning: the route to {owner} is unverified: {}", found.reason);
    }
    Ok(Exit::Success)
}

/// Formats a duration, rounded to 0.1 ms.
fn format_duration(nanos: u64) -> String {
    duration::show_rounded(nanos, 100_000)
}
