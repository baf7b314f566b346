//! Shows a change, commits it, and follows the members until they have installed it.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _, Write as _},
    path::PathBuf,
    time::Duration,
};

use serde_json::{Value, json};

use super::{
    preview::{self, Preview},
    session::Session,
};
use crate::exit::{CliError, Exit};
use baton_config::duration;
use baton_host::{clock, sanitize};
use baton_protocol::entry::{Purpose, Revision, RevisionEntry, RolloutPlan};
use baton_rollout::{bundle::FileEntry, permissions::Permissions};
use baton_types::ids::{MILLISECOND, Nanos, VoterId};

/// How long to wait for each member, in addition to its health gate. The agents revert a revision
/// before that.
const TURN_TIMEOUT: Duration = Duration::from_secs(90);
const SUPERSEDE_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_SETTLE: Nanos = 3_000 * MILLISECOND;
const DESCRIPTION_CHARS_MAX: usize = 200;

/// How the next revision differs from the newest one.
#[derive(Default)]
pub(crate) struct Change {
    pub configuration: String,
    pub files: BTreeMap<PathBuf, FileEntry>,
    pub directories: BTreeMap<PathBuf, Permissions>,
    pub forget: Vec<PathBuf>,
    pub description: String,
    pub purpose: Purpose,
    pub warnings: Vec<String>,
}

impl Change {
    pub fn new(configuration: String, description: &str) -> Self {
        let description =
            sanitize::mask_controls(description).replace('\n', " ").chars().take(DESCRIPTION_CHARS_MAX).collect();
        Self { configuration, description, ..Self::default() }
    }
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Options {
    /// Validate the change and show its effect, but do not apply it
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Revert the change after this time, unless `baton config confirm` is run
    #[arg(long = "try", value_name = "TIME", value_parser = duration::parse_positive)]
    pub trial: Option<Nanos>,
    /// How long each node must be healthy before the next one gets the change [default: 3s]
    #[arg(long, value_name = "TIME", value_parser = duration::parse_positive)]
    pub settle: Option<Nanos>,
    /// Apply the change even if it fails health checks, has an invalid certificate or adds a VIP that is in
    /// use, and replace a change that is in progress
    #[arg(long)]
    pub force: bool,
    /// Print the result as JSON, and everything else on standard error
    #[arg(long)]
    pub json: bool,
}

impl Options {
    /// Prints text for people. The change continues if nobody reads it.
    pub(super) fn print(&self, text: &str) {
        drop(if self.json { writeln!(io::stderr(), "{text}") } else { writeln!(io::stdout(), "{text}") });
    }

    pub(super) fn confirm(&self) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        confirm("Apply this change?")
    }

    pub(super) fn print_result(
        &self,
        session: &Session,
        result: &str,
        preview: Option<&Preview>,
    ) -> Result<(), CliError> {
        let names = |ids: &[VoterId]| ids.iter().map(|id| session.name(*id)).collect::<Vec<_>>();
        let report: Value = json!({
            "result": result,
            "code": result,
            "message": session.history().last().map(|newest| &newest.description),
            "revision": session.history().last().map(|newest| newest.number),
            "diff": preview.map_or("", |it| &it.diff),
            "effects": preview.map_or(&[][..], |it| &it.effects),
            "warnings": preview.map_or(&[][..], |it| &it.warnings),
            "validated_by": names(preview.map_or(&[], |it| &it.running)),
            "pending": names(&session.record.pending),
        });
        Ok(if self.json { writeln!(io::stdout().lock(), "{report:#}") } else { Ok(()) }?)
    }
}

/// Fails unless the operator agrees.
pub(crate) fn confirm(question: &str) -> Result<(), CliError> {
    if !io::stdin().is_terminal() {
        return Err(CliError::Usage(
            "nothing was changed, because standard input is not a terminal; add `--yes`".to_owned(),
        ));
    }
    if prompt(question)? { Ok(()) } else { Err(CliError::Failed("canceled; nothing was changed".to_owned())) }
}

pub(super) fn prompt(question: &str) -> io::Result<bool> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}

/// Applies a change to all members.
pub(crate) fn apply(session: &mut Session, change: Change, options: &Options) -> Result<Exit, CliError> {
    // A command that was interrupted and is run again waits for its own change.
    if let Some(newest) = session.history().last().cloned()
        && session.record.is_rolling_out()
        && !options.force
        && session.bundle(&newest.bundle)?.configuration == change.configuration
    {
        options.print(&format!("waiting for revision {}", newest.number));
        watch(session, newest.number, options)?;
    }
    make_way(session, options)?;
    if session.inspect(session.status.id)?.has_local_edit {
        options.print("warning: this command does not apply the edit of [this]; run `baton reload` on this machine");
    }
    let Some(preview) = preview::prepare(session, &change, options.force)? else {
        options.print("all running members already have this configuration");
        return options.print_result(session, "unchanged", None).map(|()| Exit::Success);
    };
    options.print(&describe(session, &preview));
    if options.dry_run {
        return options.print_result(session, "valid", Some(&preview)).map(|()| Exit::Success);
    }
    options.confirm()?;
    let (number, time) = (session.record.next_number(), clock::unix_time());
    let plan = RolloutPlan {
        purpose: if options.force { Purpose::Forced } else { change.purpose },
        settle_ns: options.settle.unwrap_or(DEFAULT_SETTLE),
        ..preview.plan.clone()
    };
    // A group may have moved while the operator was reading.
    session.refresh()?;
    let revision = Revision {
        number,
        bundle: preview.bundle.clone(),
        previous: Some(preview.previous.clone()),
        members: preview.order(session),
        validated_by: preview.running.clone(),
        trial_ends: options.trial.map(|trial| time + Duration::from_secs(trial.div_ceil(1_000_000_000))),
        time,
        author: session.author(),
        description: change.description,
        plan: Some(plan),
    };
    session.propose(RevisionEntry::Commit(Box::new(revision)))?;
    options.print(&format!("committed revision {number}; the members install it even if you interrupt this command"));
    watch(session, number, options)?;
    let revert = session.history().iter().find(|next| next.number == number + 1 && next.previous.is_none());
    if let Some(revert) = revert {
        options.print_result(session, "reverted", Some(&preview))?;
        return Ok(CliError::Failed(format!(
            "the members have returned to the previous configuration ({})",
            revert.description
        ))
        .report());
    }
    options.print_result(session, "applied", Some(&preview))?;
    if let Some(trial) = session.history().last().and_then(Revision::trial_ns) {
        options.print(&format!(
            "run `baton config confirm` within {}, or revision {number} is reverted",
            duration::show(trial)
        ));
    }
    Ok(Exit::Success)
}

/// Fails while another change is in progress. With `--force`, that change is reverted instead.
fn make_way(session: &mut Session, options: &Options) -> Result<(), CliError> {
    let Some(newest) = session.history().last() else { return Ok(()) };
    let problem = if newest.trial_ends.is_some() {
        "is on trial; run `baton config confirm` or `baton config rollback` first".to_owned()
    } else if session.record.is_rolling_out()
        && let Some(&member) = session.record.queue.first()
    {
        format!(
            "is still being installed on {}; wait for it, or cancel it with `baton config rollback`",
            session.name(member)
        )
    } else {
        return Ok(());
    };
    if !options.force || options.dry_run {
        return Err(CliError::refused(
            "change_in_progress",
            format!("revision {} by {} {problem}", newest.number, newest.author),
        ));
    }
    options.print(&format!("revision {} by {} must be reverted first", newest.number, newest.author));
    options.confirm()?;
    revert_newest(session, "it was superseded")?;
    // A member that is stuck must not hold up the repair.
    match session.watch(SUPERSEDE_TIMEOUT, "", is_finished) {
        Err(CliError::Timeout(_)) => Ok(()),
        other => other,
    }
}

pub(super) fn revert_newest(session: &mut Session, reason: &str) -> Result<(), CliError> {
    let revert =
        session.history().last().and_then(|newest| newest.revert(clock::unix_time(), session.author(), reason));
    revert.map_or(Ok(()), |revert| session.propose(RevisionEntry::Revert(Box::new(revert))))
}

fn is_finished(session: &Session) -> bool {
    !session.record.is_rolling_out() && !session.record.queue.iter().any(|member| session.is_up(*member))
}

fn describe(session: &Session, preview: &Preview) -> String {
    let lines = preview.effects.iter().map(|effect| {
        format!("  {}{}\n", effect.text, if effect.breaks_connections { " (connections break)" } else { "" })
    });
    let is_harmless = preview.effects.iter().all(|effect| !effect.breaks_connections);
    let names: Vec<String> = preview.running.iter().map(|id| session.name(*id)).collect();
    format!(
        "{}\nEffect:\n{}{}{}Valid on {}.",
        preview.diff,
        lines.collect::<String>(),
        if is_harmless { "  no connection breaks if the change works\n" } else { "" },
        preview.warnings.iter().map(|warning| format!("warning: {warning}\n")).collect::<String>(),
        names.join(", ")
    )
}

/// Prints the progress until all running members have revision `number`, or its revert.
pub(super) fn watch(session: &mut Session, mut number: u64, options: &Options) -> Result<(), CliError> {
    let plan = session.history().last().and_then(|newest| newest.plan.clone()).unwrap_or_default();
    let runs = session.status.groups.iter().flat_map(|group| &group.runs);
    let has_proxy =
        runs.flat_map(|it| &it.run.resources).any(|it| it.class() == baton_telemetry::run::ResourceClass::Proxy);
    let loading = if has_proxy { baton_config::Haproxy::RELOAD_TIMEOUT } else { Duration::ZERO };
    let turn = TURN_TIMEOUT + loading + Duration::from_nanos(plan.health_timeout_ns.saturating_add(plan.settle_ns));
    let late =
        format!("revision {number} is not installed everywhere yet; see `baton config history` and `baton status`");
    let mut reported = Vec::new();
    session.watch(turn * session.status.voters.len() as u32, &late, |session| {
        let Some(newest) = session.history().last().filter(|newest| newest.number >= number) else { return false };
        if newest.number > number {
            options.print(&format!("revision {}: {}", newest.number, newest.description));
            (number, reported) = (newest.number, Vec::new());
        }
        for member in newest.members.iter().filter(|member| !session.record.pending.contains(member)) {
            if !reported.contains(member) {
                options.print(&format!("{}: revision {number} is in effect", session.name(*member)));
                reported.push(*member);
            }
        }
        is_finished(session)
    })?;
    for member in &session.record.pending {
        options.print(&format!("{}: down; it catches up when it returns", session.name(*member)));
    }
    Ok(())
}
