//! Shows a change, commits it, and follows the members until they have installed it.

use std::{
    io::{self, IsTerminal as _, Write as _},
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    outcome,
    preview::{self, Preview},
    session::Session,
};
use crate::{
    client::RECONNECT_INTERVAL,
    exit::{CliError, Exit},
};
use baton_cluster::{
    entry::{Revision, RevisionEntry},
    ids::{Nanos, VoterId},
};
use baton_config::duration;
use baton_host::{clock, sanitize};
use baton_rollout::bundle::Bundle;

/// How long to wait for the next member. The agents revert a revision before that.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);
/// How long to wait for the last member while it is down.
const DOWN_TIMEOUT: Duration = Duration::from_secs(20);
const DESCRIPTION_CHARS_MAX: usize = 200;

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
    /// Print the result as JSON, and everything else on standard error
    #[arg(long)]
    pub json: bool,
}

impl Options {
    /// Prints text for people. The change continues if nobody reads it.
    pub(super) fn say(&self, text: &str) {
        drop(if self.json { writeln!(io::stderr(), "{text}") } else { writeln!(io::stdout(), "{text}") });
    }

    pub(super) fn confirm(&self) -> Result<(), CliError> {
        if self.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(CliError::Usage(
                "nothing was changed, because standard input is not a terminal; add `--yes`".to_owned(),
            ));
        }
        eprint!("Apply this change? [y/N] ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        let is_yes = matches!(&*answer.trim().to_lowercase(), "y" | "yes");
        if is_yes { Ok(()) } else { Err(CliError::Failed("canceled; nothing was changed".to_owned())) }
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
            "revision": session.record.history.last().map(|newest| newest.number),
            "diff": preview.map_or("", |it| &it.diff),
            "effects": preview.map_or(&[][..], |it| &it.effects),
            "warnings": preview.map_or(&[][..], |it| &it.warnings),
            "validated_by": names(preview.map_or(&[], |it| &it.running)),
            "pending": names(&session.record.pending),
        });
        Ok(if self.json { writeln!(io::stdout().lock(), "{report:#}") } else { Ok(()) }?)
    }
}

/// Applies a bundle to all members.
pub(crate) fn apply(
    session: &mut Session,
    bundle: Bundle,
    description: &str,
    options: &Options,
) -> Result<Exit, CliError> {
    check_idle(session)?;
    if session.inspect(session.status.id)?.has_local_edit {
        options.say("warning: this command does not apply the edit of [this]; run `baton reload` on this machine");
    }
    let Some(preview) = preview::prepare(session, &bundle)? else {
        options.say("all running members already have this configuration");
        if !bundle.files.is_empty() {
            options.say("nothing was reloaded; if you copied the files yourself, run `baton resource reload`");
        }
        return options.print_result(session, "unchanged", None).map(|()| Exit::Success);
    };
    if let Some(service) = preview.added_services.first().filter(|_| options.trial.is_some()) {
        return Err(CliError::Usage(format!(
            "nothing was changed, because a revert could not stop the new resource {service}; omit `--try`"
        )));
    }
    options.say(&describe(session, &preview));
    if options.dry_run {
        return options.print_result(session, "valid", Some(&preview)).map(|()| Exit::Success);
    }
    options.confirm()?;
    let (number, time) = (session.record.history.last().map_or(0, |newest| newest.number) + 1, clock::unix_time());
    let revision = Revision {
        number,
        bundle: preview.bundle.clone(),
        previous: Some(preview.previous.clone()),
        members: preview.members.clone(),
        validated_by: preview.running.clone(),
        trial_ends: options.trial.map(|trial| time + trial.div_ceil(1_000_000_000)),
        time,
        author: session.author(),
        description: sanitize::mask_controls(description)
            .replace('\n', " ")
            .chars()
            .take(DESCRIPTION_CHARS_MAX)
            .collect(),
    };
    session.propose(RevisionEntry::Commit(Box::new(revision)))?;
    options.say(&format!("committed revision {number}; the members install it even if you interrupt this command"));
    let mut last = follow(session, number, options)?;
    let outages = if last.number == number { outcome::outages(session, &preview.affected_groups)? } else { Vec::new() };
    // A trial may have ended in the meantime.
    session.refresh()?;
    if session.record.history.last().is_some_and(|newest| newest.number > last.number) {
        last = follow(session, last.number, options)?;
    }
    let is_reverted = last.number == number + 1 && last.previous.is_none();
    if is_reverted {
        options.print_result(session, "reverted", Some(&preview))?;
        return Err(CliError::Failed(format!(
            "the members have returned to the previous configuration ({})",
            last.description
        )));
    }
    options.print_result(session, if outages.is_empty() { "applied" } else { "outage" }, Some(&preview))?;
    if !outages.is_empty() {
        let stop = if preview.added_services.is_empty() { "" } else { "`baton group stop GROUP` and then " };
        return Err(CliError::Failed(format!(
            "revision {number} is installed, but not all groups are served\n{}\n\
             Fix the cause, or run {stop}`baton config rollback`",
            outages.join("\n")
        )));
    }
    if let Some(end) = last.trial_ends.filter(|_| last.number == number) {
        let left = end.saturating_sub(clock::unix_time());
        options.say(&format!("run `baton config confirm` within {left} s, or revision {number} is reverted"));
    }
    Ok(Exit::Success)
}

fn check_idle(session: &Session) -> Result<(), CliError> {
    let Some(newest) = session.record.history.last() else { return Ok(()) };
    let is_installing =
        |id: &&VoterId| newest.previous.is_some() && newest.validated_by.contains(id) && session.is_up(**id);
    let is_recent = clock::unix_time().saturating_sub(newest.time) < PROGRESS_TIMEOUT.as_secs();
    let problem = match session.record.pending.iter().find(is_installing).filter(|_| is_recent) {
        _ if newest.trial_ends.is_some() => {
            "is on trial; run `baton config confirm` or `baton config rollback` first".to_owned()
        }
        Some(member) => format!("is still being installed on {}; try again in a moment", session.name(*member)),
        None => return Ok(()),
    };
    Err(CliError::NotReady(format!("revision {} by {} {problem}", newest.number, newest.author)))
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
        if is_harmless { "  no connection breaks\n" } else { "" },
        preview.warnings.iter().map(|warning| format!("warning: {warning}\n")).collect::<String>(),
        names.join(", ")
    )
}

/// Prints each member that has installed revision `number` or a later one. Returns the newest
/// revision once all running members have it.
pub(super) fn follow(session: &mut Session, mut number: u64, options: &Options) -> Result<Revision, CliError> {
    let (mut reported, mut last_progress) = (Vec::new(), Instant::now());
    loop {
        // An agent that has just restarted replays the log from an earlier point.
        if let Some(newest) = session.record.history.last().filter(|newest| newest.number >= number) {
            if newest.number > number {
                options.say(&format!("revision {}: {}", newest.number, newest.description));
                (number, reported) = (newest.number, Vec::new());
            }
            let pending = &session.record.pending;
            for member in newest.members.iter().filter(|member| !pending.contains(member)) {
                if !reported.contains(member) {
                    options.say(&format!("{}: revision {number} is in effect", session.name(*member)));
                    reported.push(*member);
                    last_progress = Instant::now();
                }
            }
            let is_awaited = |id: &VoterId| {
                newest.validated_by.contains(id) && (session.is_up(*id) || last_progress.elapsed() < DOWN_TIMEOUT)
            };
            if !pending.iter().any(is_awaited) {
                pending
                    .iter()
                    .for_each(|id| options.say(&format!("{}: down; it catches up when it returns", session.name(*id))));
                return Ok(newest.clone());
            }
        }
        if last_progress.elapsed() >= PROGRESS_TIMEOUT {
            return Err(CliError::Timeout(format!(
                "revision {number} is not installed everywhere yet; see `baton config history` and `baton status`"
            )));
        }
        thread::sleep(RECONNECT_INTERVAL);
        session.refresh()?;
    }
}
