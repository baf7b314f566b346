//! `baton key rotate`: takes all members through the three steps of a rotation.
//!
//! The progress is in the key files themselves, so the command resumes from any member. An
//! interrupted command may have left an agent reloading, so every request is retried.

use std::io::{self, Write as _};

use crate::{
    client::{Client, ClientError},
    configure::session::{CONNECT_TIMEOUT, RESTART_TIMEOUT, Session, retry},
    exit::{CliError, Exit},
};
use baton_cluster::ids::VoterId;
use baton_rollout::protocol::{KeyStep, MemberRequest};

pub(super) fn run(connect: impl Fn() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    let session = &match open(&connect) {
        Err(error) if may_be_reloading(&error) => retry(CONNECT_TIMEOUT, || open(&connect))?,
        opened => opened?,
    };
    let members = session.members();
    session.check_opt_in(&members)?;
    session.check_no_edits(&members)?;
    check_disks(session, &members)?;
    let (source, key) = new_key(session, &members)?;
    for &member in &members {
        if !session.inspect(member)?.file_keys.contains(&key) {
            perform(session, source, &KeyStep::Send { key, to: member })?;
        }
        activate(session, member, "accepts the new key")?;
    }
    for (step, result) in
        [(KeyStep::Switch(key), "signs with the new key"), (KeyStep::Retire(key), "has retired the old key")]
    {
        for &member in &members {
            perform(session, member, &step)?;
            activate(session, member, result)?;
        }
    }
    writeln!(io::stdout().lock(), "the key is rotated; all members use {key:08x}")?;
    Ok(Exit::Success)
}

/// Opens a session, and fails unless all members are running.
fn open(connect: impl Fn() -> Result<Client, CliError>) -> Result<Session, CliError> {
    let session = Session::open(connect()?)?;
    match session.members().into_iter().find(|member| !session.is_up(*member)) {
        Some(down) => Err(CliError::NotReady(format!(
            "{} is down and would be locked out; start, replace or remove it first",
            session.name(down)
        ))),
        None => Ok(session),
    }
}

fn may_be_reloading(error: &CliError) -> bool {
    match error {
        CliError::Client(ClientError::Unreachable { source, .. }) => source.kind() != io::ErrorKind::PermissionDenied,
        other => matches!(other, CliError::Client(_) | CliError::NotReady(_)),
    }
}

/// Fails unless every member can write to its data directory, which each restart needs. Storing the
/// running configuration is a harmless write that every version supports.
fn check_disks(session: &Session, members: &[VoterId]) -> Result<(), CliError> {
    for &member in members {
        retry(CONNECT_TIMEOUT, || session.ask(member, MemberRequest::Capture { files: Vec::new() }))?;
    }
    Ok(())
}

/// Performs a step on a member. Every step is idempotent.
fn perform(session: &Session, member: VoterId, step: &KeyStep) -> Result<(), CliError> {
    retry(CONNECT_TIMEOUT, || session.ask(member, MemberRequest::Key(step.clone())).map(drop))
}

/// Returns the key of the rotation in progress, or of a new one, and a member that has it.
fn new_key(session: &Session, members: &[VoterId]) -> Result<(VoterId, u32), CliError> {
    for &member in members {
        let state = session.inspect(member)?;
        // The file may have taken the last step before the agent did.
        let unfinished = state.file_keys.first().copied().filter(|_| state.running_keys.len() > 1);
        if let Some(key) = state.new_key.or(unfinished) {
            writeln!(io::stdout().lock(), "resuming the rotation to key {key:08x}")?;
            return Ok((member, key));
        }
    }
    // Concurrent commands ask the same member, and get the same key.
    let first = members.iter().copied().min().unwrap_or(session.status.id);
    perform(session, first, &KeyStep::Generate)?;
    let key = session.inspect(first)?.new_key;
    Ok((first, key.ok_or_else(|| CliError::Failed("the key file changed meanwhile; see `baton key list`".to_owned()))?))
}

/// Restarts a member's agent in place until it runs with its key file.
fn activate(session: &Session, member: VoterId, result: &str) -> Result<(), CliError> {
    retry(RESTART_TIMEOUT, || {
        let state = session.inspect(member)?;
        if state.running_keys == state.file_keys {
            return Ok(());
        }
        session.check_no_edits(&[member])?;
        session.ask(member, MemberRequest::LoadKeys)?;
        Err(CliError::Timeout(format!("{} has not restarted yet; run `baton key rotate` again", session.name(member))))
    })?;
    Ok(writeln!(io::stdout().lock(), "{} {result}", session.name(member))?)
}
