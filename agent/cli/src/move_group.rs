//! `baton move`: an operator moves a group, and sees how far it is and what its clients saw.

mod target;

use std::{
    io::{self, Write as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use super::{
    client::{Client, ClientError, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
    follow,
    restart::time,
};
use baton_api::{
    protocol::Request,
    status::{GroupStatus, MoveStage, MoveStatus, StatusReport},
};
use baton_cluster::ids::Nanos;
use baton_config::duration;
use baton_telemetry::wall;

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
    /// Do not wait for open connections on the old owner to drain
    #[arg(long)]
    no_drain: bool,
    /// Show what would happen without moving the group
    #[arg(long)]
    dry_run: bool,
    /// Move the group even if that breaks open connections
    #[arg(long)]
    force: bool,
    /// How long to wait for the group to run on the target; the move continues after a timeout
    #[arg(long, visible_alias = "within", value_name = "TIME", default_value = "10m", value_parser = time)]
    timeout: Nanos,
    /// Move the group back to its current owner after this time, such as 2h
    #[arg(long = "for", value_name = "TIME", value_parser = time)]
    lasts: Option<Nanos>,
}

/// How long it may take until the log says that the move has begun.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);
/// How often the status is looked at.
const LOOK: Duration = Duration::from_millis(50);

/// Gives the order and waits until the group runs on the node and the old owner's flows have ended. Ctrl-C ends the waiting, not the
/// move.
pub(super) fn run(args: &Args, file: &Path, mut client: Client) -> Result<Exit, Failure> {
    let Args { group, node, no_wait, no_drain, dry_run, force, timeout, lasts } = args;
    let node = &match node {
        Some(node) => node.clone(),
        None => target::choose(&mut client, file, group)?,
    };
    let present = client.status()?.groups.into_iter().find(|g| g.name == *group);
    let is_there = present.as_ref().is_some_and(|g| g.owner.as_ref() == Some(node) && g.moving_to.is_none());
    let before = present.and_then(|g| g.last_move).map_or(0, |m| m.began_ns);
    let request = |dry_run| Request::Move { group: group.clone(), node: node.clone(), force: *force, dry_run };
    if let Some(for_ns) = lasts.filter(|_| !dry_run && !is_there) {
        // What would be refused shall not leave a date behind.
        client.order(&request(true))?;
        client.order(&Request::Lend { group: group.clone(), for_ns })?;
        let lent = |s: &StatusReport| s.groups.iter().any(|g| g.name == *group && g.lent.is_some());
        let status = client.wait(LOGGED_WITHIN, NOT_APPLIED, lent)?;
        if let Some((home, until)) = status.group(group).and_then(|g| g.lent.as_ref()) {
            writeln!(io::stdout().lock(), "{group} will move back to {home} at {}", wall::minute(*until))?;
        }
    }
    let ordered = client.order(&request(*dry_run));
    if ordered.is_err() && lasts.is_some() && !dry_run && !is_there {
        writeln!(
            io::stderr().lock(),
            "{group} is still scheduled to move back; run `baton unban {group}` to cancel that"
        )?;
    }
    let message = ordered?;
    if is_there && lasts.is_some() {
        eprintln!("baton: warning: --for has no effect, because {group} is already on {node}");
    }
    if *no_wait || *dry_run || is_there {
        writeln!(io::stdout().lock(), "{message}")?;
        return Ok(Exit::Done);
    }
    let start = Instant::now();
    let (mut told, mut said) = (None, None);
    // Whether the log has named the node as the owner.
    let mut changed = false;
    loop {
        let status = client.status_of(group)?;
        let Some(now) = status.groups.into_iter().find(|g| g.name == *group) else {
            return Err(Failure::Late(format!("group {group} no longer exists")));
        };
        let owned = now.owner.as_deref() == Some(node);
        let newest = now.last_move.as_ref().filter(|m| m.to == *node && (m.began_ns > before || owned));
        let stage = newest.map(|m| m.stage);
        if let Some(m) = newest.filter(|m| told != Some(m.stage)) {
            told = Some(m.stage);
            tell(group, m, *no_drain)?;
        }
        changed |= owned || matches!(stage, Some(MoveStage::Draining | MoveStage::Done));
        if changed && !owned {
            let there = match &now.owner {
                Some(other) => format!("it is now on {other}"),
                None => format!("it now has no owner ({})", now.why),
            };
            let why = follow::failure(&now, node).unwrap_or_else(|| format!("see `baton events` on {node}"));
            return Err(Failure::Undone(format!("{group} was moved to {node} but did not stay there: {why}; {there}")));
        }
        if stage == Some(MoveStage::Abandoned) && !owned && told.is_some() {
            let given_up = newest.and_then(|m| m.given_up.as_deref());
            let why = obstacle(&mut client, &request(true), node, given_up);
            return Err(Failure::Undone(format!("the move of {group} to {node} was aborted: {why}")));
        }
        let progress = follow::progress(&now);
        if said != progress {
            if let Some(text) = &progress {
                writeln!(io::stdout().lock(), "{text}")?;
            }
            said = progress;
        }
        let drains = stage == Some(MoveStage::Draining) || now.draining_on.is_some();
        if owned && follow::is_up(&now) {
            if !drains || *no_drain {
                return done(group, &now);
            }
        } else if let Some(why) = follow::blocked(&now) {
            return Err(Failure::Late(why));
        } else if told.is_none() && !owned && start.elapsed() >= TAKEN_WITHIN {
            let why = obstacle(&mut client, &request(true), node, None);
            let limit = TAKEN_WITHIN.as_secs();
            return Err(Failure::Late(format!(
                "the request was accepted, but {group} did not start moving within {limit} s; {why}"
            )));
        } else if start.elapsed() >= Duration::from_nanos(*timeout) {
            let limit = duration::show(*timeout);
            return Err(Failure::Late(format!(
                "{group} is not running on {node} after {limit}; the move continues, see `baton group show \
                 {group}`"
            )));
        }
        thread::sleep(LOOK);
    }
}

/// What stands against a move that came to nothing: most often it still does, and is told in detail; else what the log says.
fn obstacle(client: &mut Client, dry: &Request, node: &str, given_up: Option<&str>) -> String {
    match client.order(dry) {
        Err(ClientError::Refused { message, .. }) => message,
        _ => given_up.map_or_else(|| format!("see the agent log on {node}"), str::to_owned),
    }
}

/// One line a stage.
fn tell(group: &str, m: &MoveStatus, no_drain: bool) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    let to = &m.to;
    match m.stage {
        MoveStage::Preparing => writeln!(out, "preparing {to} to take over {group}")?,
        MoveStage::Ready => writeln!(out, "{to} is ready after {}", show(m.prepared_ns))?,
        MoveStage::Draining => {
            let from = m.from.as_deref().unwrap_or("the old owner");
            writeln!(out, "switched over in {}; new connections go to {to}", show(m.moved_ns))?;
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
                    show(d.lasted_ns),
                    d.kept,
                    d.reset,
                    d.packets,
                    d.forwarded
                )?;
            }
            None if m.steers => writeln!(out, "the old owner did not report the result of the drain")?,
            None => writeln!(
                out,
                "switched over in {} without draining; any connections to services on the old owner were reset",
                show(m.moved_ns)
            )?,
        },
        MoveStage::Abandoned => {}
    }
    Ok(())
}

fn done(group: &str, now: &GroupStatus) -> Result<Exit, Failure> {
    let owner = now.owner.as_deref().unwrap_or("no node");
    writeln!(io::stdout().lock(), "{group} is running on {owner}")?;
    Ok(Exit::Done)
}

/// To tenths of a millisecond: what lies below means nothing to an operator.
fn show(nanos: u64) -> String {
    duration::show((nanos + 50_000) / 100_000 * 100_000)
}
