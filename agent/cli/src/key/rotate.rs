//! `baton key rotate`: begins a rotation, and watches the members carry it out.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    time::Duration,
};

use crate::{
    client::{Client, ClientError},
    configure::session::Session,
    exit::{CliError, Exit},
};
use baton_protocol::{
    entry::{RevisionEntry, Rotation},
    keys::KeyPhase,
};
use baton_rollout::protocol::MemberRequest;
use baton_types::ids::VoterId;

/// How long to wait for an agent that an earlier command has left reloading.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may take for its three restarts in place.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(connect: impl Fn() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    let mut session = Session::open(match connect() {
        Err(CliError::Client(ClientError::Unreachable { path, .. })) => Client::connect_within(&path, RELOAD_TIMEOUT)?,
        connected => connected?,
    })?;
    let members = session.members();
    let key = match session.record.rotation {
        Some(key) if phases(&session, key).any(|(_, phase)| phase > KeyPhase::Lacks) => key,
        _ => begin(&mut session, &members)?,
    };
    let mut out = io::stdout().lock();
    writeln!(out, "rotating to key {key:08x}; the members finish even if you interrupt this command")?;
    let (mut reported, late) =
        (BTreeMap::new(), "the rotation has not finished yet, and continues; see `baton status` and `baton key list`");
    session.watch(MEMBER_TIMEOUT * members.len() as u32, late, |session| {
        for (member, phase) in phases(session, key) {
            let step = match phase {
                KeyPhase::Lacks => continue,
                KeyPhase::Accepts => "accepts the new key",
                KeyPhase::Signs => "signs with the new key",
                KeyPhase::Done => "has retired the old key",
            };
            if reported.insert(member, phase) != Some(phase) {
                // The rotation continues if nobody reads this.
                writeln!(out, "{} {step}", session.name(member)).ok();
            }
        }
        session.record.rotation.is_none() && phases(session, key).all(|(_, phase)| phase == KeyPhase::Done)
    })?;
    writeln!(out, "the key is rotated; all members use {key:08x}")?;
    Ok(Exit::Success)
}

fn phases(session: &Session, key: u32) -> impl Iterator<Item = (VoterId, KeyPhase)> {
    session.status.voters.iter().map(move |member| {
        let keys: Vec<u32> = member.keys.iter().flat_map(|key| u32::from_str_radix(key, 16)).collect();
        (member.id, KeyPhase::of(&keys, key))
    })
}

/// Commits a rotation, and returns the fingerprint of its key.
fn begin(session: &mut Session, members: &[VoterId]) -> Result<u32, CliError> {
    // An arbiter without BPF sends no heartbeats while it reloads.
    if session.watch(RELOAD_TIMEOUT, "", |session| members.iter().all(|member| session.is_up(*member))).is_err() {
        let down: Vec<String> =
            members.iter().filter(|member| !session.is_up(**member)).map(|member| session.name(*member)).collect();
        return Err(CliError::NotReady(format!(
            "{} is down and would be locked out; start, replace or remove it first",
            down.join(", ")
        )));
    }
    session.check_opt_in(members)?;
    // Each restart must write to the data directory, which this request tests.
    session
        .request_all(members, &MemberRequest::Capture { like: None })
        .into_iter()
        .try_for_each(|reply| reply.map(drop))?;
    let key = new_key(session, members)?;
    session.propose(RevisionEntry::Rotate(Rotation { key, signature: None })).map(|()| key)
}

/// Returns the key of a rotation that was begun by hand or by an earlier version, or a new one.
fn new_key(session: &Session, members: &[VoterId]) -> Result<u32, CliError> {
    for &member in members {
        if let Some(key) = session.inspect(member)?.new_key {
            return Ok(key);
        }
    }
    // Concurrent commands choose the same member, and get the same key.
    let first = members.iter().copied().min().unwrap_or(session.status.id);
    session.request(first, MemberRequest::GenerateKey)?;
    session
        .inspect(first)?
        .new_key
        .ok_or_else(|| CliError::Failed("the key file changed meanwhile; see `baton key list`".to_owned()))
}
