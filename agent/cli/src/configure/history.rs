//! The `baton config` commands that work with earlier revisions.

use std::io::{self, Write as _};

use super::Change;
use serde_json::{Value, json};

use super::{
    change::{self, Options},
    session::Session,
};
use crate::exit::{CliError, Exit};
use baton_config as config;
use baton_host::sanitize::mask_controls;
use baton_protocol::entry::{Revision, RevisionEntry};
use baton_rollout::{bundle::Bundle, diff, document};
use baton_telemetry::timestamp::format_millis;

pub(super) fn list(session: &Session, as_json: bool) -> Result<Exit, CliError> {
    let (history, mut out) = (session.history(), io::stdout().lock());
    let pending: Vec<String> = session.record.pending.iter().map(|id| session.name(*id)).collect();
    let managed = managed_files(session);
    if as_json {
        let entry = |it: &Revision| json!({ "revision": it.number, "time": it.time, "author": it.author, "description": it.description, "trial_ends": it.trial_ends });
        writeln!(
            out,
            "{:#}",
            json!({ "revisions": history.iter().map(entry).collect::<Vec<Value>>(), "pending": pending, "managed_files": managed })
        )?;
        return Ok(Exit::Success);
    }
    if history.is_empty() {
        writeln!(out, "no configuration was applied with `baton config apply` yet")?;
    }
    for it in history {
        let time = format_millis(it.time.as_unix_seconds().saturating_mul(1_000_000_000));
        let trial =
            it.trial_ends.map_or("", |_| if history.last() == Some(it) { " (on trial)" } else { " (trial ended)" });
        writeln!(out, "{:>4}  {time}  {}: {}{trial}", it.number, it.author, it.description)?;
    }
    if !pending.is_empty() {
        writeln!(out, "the newest revision is not installed on {} yet", pending.join(", "))?;
    }
    if let Some(paths) = managed.filter(|paths| !paths.is_empty()) {
        writeln!(out, "\nManaged files:")?;
        paths.iter().try_for_each(|path| writeln!(out, "  {}", mask_controls(path)))?;
    }
    Ok(Exit::Success)
}

/// Returns `None` if no running member has the newest revision.
fn managed_files(session: &Session) -> Option<Vec<String>> {
    let Some(newest) = session.history().last() else { return Some(Vec::new()) };
    let state = session.state_after(newest.number).ok()?;
    Some(state.files.keys().filter(|path| state.managed(path).is_some()).map(|it| it.display().to_string()).collect())
}

fn find(session: &Session, number: Option<u64>) -> Result<Revision, CliError> {
    let found = session.history().iter().rfind(|it| number.is_none_or(|number| number == it.number));
    found.cloned().ok_or_else(|| CliError::Usage("there is no such revision; see `baton config history`".to_owned()))
}

/// Returns the files that a revision replaced.
fn before(session: &Session, revision: &Revision) -> Result<Bundle, CliError> {
    match &revision.previous {
        Some(previous) => session.bundle(previous),
        None => session.bundle(&find(session, Some(revision.number.saturating_sub(1)))?.bundle),
    }
}

pub(super) fn diff(session: &Session, number: Option<u64>) -> Result<Exit, CliError> {
    let (old, new) = if number.is_some() {
        session.check_admin()?;
        let revision = find(session, number)?;
        (before(session, &revision)?, session.bundle(&revision.bundle)?)
    } else {
        let configuration = document::split(&config::read(&session.record.file)?).map_err(CliError::Agent)?.0;
        (Bundle::of_configuration(session.running_parts()?.0), Bundle::of_configuration(configuration))
    };
    write!(io::stdout().lock(), "{}", diff::between(&session.record.store, &old, &new))?;
    Ok(Exit::Success)
}

pub(super) fn roll_back(session: &mut Session, number: Option<u64>, options: &Options) -> Result<Exit, CliError> {
    let revision = find(session, number)?;
    session.check_admin()?;
    if number.is_none() && (revision.trial_ends.is_some() || session.record.is_rolling_out()) {
        options.print(&diff::between(
            &session.record.store,
            &session.bundle(&revision.bundle)?,
            &before(session, &revision)?,
        ));
        if !options.dry_run {
            options.confirm()?;
            change::revert_newest(session, "config rollback")?;
            change::watch(session, revision.number + 1, options)?;
        }
        return options
            .print_result(session, if options.dry_run { "valid" } else { "applied" }, None)
            .map(|()| Exit::Success);
    }
    if number.is_none() && revision.previous.is_none() {
        let undone = revision.number.saturating_sub(1);
        return Err(CliError::NotReady(format!(
            "revision {undone} has already been reverted; to apply it again, run `baton config rollback {undone}`"
        )));
    }
    let (target, description) = match number {
        None => (before(session, &revision)?, format!("rollback of revision {}", revision.number)),
        Some(number) => (session.state_after(number)?, format!("rollback to revision {number}")),
    };
    for source in session.history().iter().filter(|source| source.number >= revision.number) {
        session.check_signature(source)?;
    }
    let mut change = Change::new(target.configuration.clone(), &description);
    change.files.extend(target.named().map(|(path, entry)| (path.clone(), entry.clone())));
    // Later revisions may have changed other files, which return to their earlier versions too.
    for later in session.history().iter().filter(|later| later.number > revision.number) {
        for (path, entry) in before(session, later)?.named() {
            change.files.entry(path.clone()).or_insert_with(|| entry.clone());
        }
    }
    change.directories = target.directories;
    change::apply(session, change, options)
}

pub(super) fn confirm(session: &mut Session) -> Result<Exit, CliError> {
    let Revision { number, trial_ends, description, .. } = find(session, None)?;
    if trial_ends.is_none() {
        return Err(CliError::NotReady(format!("no revision is on trial; the newest is {number} ({description})")));
    }
    session.propose(RevisionEntry::Confirm(number))?;
    writeln!(io::stdout().lock(), "revision {number} is confirmed")?;
    Ok(Exit::Success)
}
