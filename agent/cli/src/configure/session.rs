//! The connection through which a command reaches all members. It outlasts restarts of the agent.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use crate::{
    client::{Client, ClientError, RECONNECT_INTERVAL},
    exit::CliError,
};
use baton_api::{
    protocol::{ErrorKind, Request, Response},
    status::{Liveness, StatusReport, VoterStatus},
};
use baton_cluster::{entry::RevisionEntry, ids::VoterId};
use baton_config::{self as config, ClusterKey, Config};
use baton_rollout::{
    bundle::Bundle,
    document,
    protocol::{MemberReply, MemberRequest, MemberState, Record},
};

/// How long an agent may take to restart in place and rejoin.
pub(crate) const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member whose heartbeats arrive may take to respond.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Session {
    pub client: Client,
    pub status: StatusReport,
    pub record: Record,
}

/// Repeats an attempt until it succeeds, and returns the last error after the timeout.
pub(crate) fn retry<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T, CliError>) -> Result<T, CliError> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < timeout => thread::sleep(RECONNECT_INTERVAL),
            result => return result,
        }
    }
}

impl Session {
    pub fn open(mut client: Client) -> Result<Self, CliError> {
        let status = client.status()?;
        client.send(&Request::Revisions {})?;
        match client.receive() {
            Ok(Response::Revisions { record }) => Ok(Self { client, status, record }),
            Err(ClientError::Refused { kind: ErrorKind::BadRequest, .. }) => Err(CliError::NotReady(
                "the running agent is too old for this command; run `baton reload` on every member".to_owned(),
            )),
            other => Err(other.err().unwrap_or(ClientError::Unexpected).into()),
        }
    }

    /// Reads the state again, and waits for the local agent if it is restarting.
    pub fn refresh(&mut self) -> Result<(), CliError> {
        *self = retry(RESTART_TIMEOUT, || Self::open(self.client.reconnect()?))?;
        Ok(())
    }

    pub fn member(&self, name: &str) -> Option<&VoterStatus> {
        self.status.voters.iter().find(|member| member.name == name)
    }

    pub fn name(&self, id: VoterId) -> String {
        self.status
            .voters
            .iter()
            .find(|member| member.id == id)
            .map_or_else(|| format!("member {id}"), |it| it.name.clone())
    }

    pub fn is_up(&self, id: VoterId) -> bool {
        self.status
            .voters
            .iter()
            .any(|it| it.id == id && !matches!(it.liveness, Liveness::Unreachable | Liveness::NeverSeen))
    }

    /// Returns the configured members in the order in which they should reload: owners last.
    pub fn members(&self) -> Vec<VoterId> {
        let mut members: Vec<&VoterStatus> = self.status.voters.iter().collect();
        members.sort_by_key(|member| self.status.groups.iter().any(|group| group.owner.as_ref() == Some(&member.name)));
        members.iter().map(|member| member.id).collect()
    }

    pub fn ask(&self, member: VoterId, ask: MemberRequest) -> Result<MemberReply, CliError> {
        let mut client = self.client.reconnect()?;
        // The agent has its own timeouts.
        client.disable_read_timeout()?;
        client.send(&Request::Member { member, ask })?;
        match client.receive() {
            Ok(Response::Member { reply }) => Ok(reply),
            Err(ClientError::Refused { kind, code, message }) => {
                Err(ClientError::Refused { kind, code, message: format!("{}: {message}", self.name(member)) }.into())
            }
            other => Err(other.err().unwrap_or(ClientError::Unexpected).into()),
        }
    }

    /// Returns a member's state once its agent has rejoined the cluster.
    pub fn inspect(&self, member: VoterId) -> Result<MemberState, CliError> {
        retry(CONNECT_TIMEOUT, || match self.ask(member, MemberRequest::Inspect)? {
            MemberReply::State(state) if state.is_ready => Ok(state),
            _ => {
                Err(CliError::NotReady(format!("{} has not joined the cluster; see `baton status`", self.name(member))))
            }
        })
    }

    /// Fails unless all members that are running accept changes.
    pub fn check_opt_in(&self, members: &[VoterId]) -> Result<(), CliError> {
        let mut refusals = Vec::new();
        for member in members.iter().copied().filter(|member| self.is_up(*member)) {
            refusals.extend(self.inspect(member)?.refusal.map(|refusal| format!("{}: {refusal}", self.name(member))));
        }
        if refusals.is_empty() { Ok(()) } else { Err(CliError::NotReady(refusals.join("\n"))) }
    }

    /// Fails if a running member's file has an edit that is not in effect. A command that shows no
    /// difference for confirmation must neither activate nor overwrite such an edit.
    pub fn check_no_edits(&self, members: &[VoterId]) -> Result<(), CliError> {
        for member in members.iter().copied().filter(|member| self.is_up(*member)) {
            if self.inspect(member)?.has_shared_edit() {
                let name = self.name(member);
                return Err(CliError::NotReady(format!(
                    "the configuration file on {name} has an edit that is not applied; apply or undo it first \
                     (`baton config diff` on {name} shows it)"
                )));
            }
        }
        Ok(())
    }

    pub fn propose(&mut self, entry: RevisionEntry) -> Result<(), CliError> {
        self.client.reconnect()?.execute(&Request::Revise { entry })?;
        self.refresh()
    }

    /// Returns a bundle that any member has.
    pub fn bundle(&self, name: &str) -> Result<Bundle, CliError> {
        self.ask(self.status.id, MemberRequest::Fetch { bundle: name.to_owned() })?;
        self.record.store.get(name).map_err(CliError::Agent)
    }

    /// Returns a member's running configuration, with its versions of the files in `like`.
    pub fn capture(&self, member: VoterId, like: &Bundle) -> Result<Bundle, CliError> {
        match self.ask(member, MemberRequest::Capture { files: like.files.keys().cloned().collect() })? {
            MemberReply::Bundle(name) => self.bundle(&name),
            _ => Err(ClientError::Unexpected.into()),
        }
    }

    pub fn local_section(&self) -> Result<String, CliError> {
        // A file that is not valid TOML is reported when it is parsed or validated.
        Ok(document::split(&config::read_with_local(&self.record.file)?).unwrap_or_default().1)
    }

    /// Validates a text as this member. `file` only names it in errors.
    pub fn parse(&self, file: &Path, text: &str) -> Result<Config, CliError> {
        let has_none = document::split(text).is_ok_and(|(_, local)| local.is_empty());
        let text = if has_none { document::join(text, &self.local_section()?) } else { text.to_owned() };
        let (name, unused_key) = (Some(&*self.status.node), ClusterKey::from_bytes([0; 32]));
        Ok(config::check_text(file, &text, name, &unused_key, baton_resources::KINDS)?.config)
    }

    /// Names the operator for the history.
    pub fn author(&self) -> String {
        let user = std::env::var("SUDO_USER").unwrap_or_else(|_| "root".to_owned());
        format!("{} on {}", baton_host::sanitize::mask_controls(&user), self.status.node)
    }
}
