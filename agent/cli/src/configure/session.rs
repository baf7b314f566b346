//! The connection through which a command reaches all members. It outlasts restarts of the agent.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use crate::{
    client::{Client, ClientError},
    exit::CliError,
};
use baton_api::{
    protocol::{ErrorKind, Request, Response},
    status::{StatusReport, VoterStatus},
};
use baton_config::{self as config, ClusterKey, Config};
use baton_protocol::entry::{Revision, RevisionEntry};
use baton_rollout::{
    admin_key::AdminKey,
    bundle::Bundle,
    document,
    protocol::{MemberReply, MemberRequest, MemberState, Record},
    store,
};
use baton_types::ids::{Role, VoterId};

pub(crate) struct Session {
    pub client: Client,
    pub status: StatusReport,
    pub record: Record,
}

fn query(client: &mut Client) -> Result<(StatusReport, Record), CliError> {
    let record = match client.repeatable(&Request::Revisions {}) {
        Ok(Response::Revisions { record }) => *record,
        Err(ClientError::Refused { kind: ErrorKind::BadRequest, .. } | ClientError::InvalidJson(_)) => {
            let message = "the running agent is too old for this command; run `baton reload` on every member";
            return Err(CliError::refused("old_version", message.to_owned()));
        }
        other => return Err(other.err().unwrap_or(ClientError::Unexpected).into()),
    };
    match client.repeatable(&Request::Status { group: None })? {
        Response::Status { status } => Ok((*status, record)),
        _ => Err(ClientError::Unexpected.into()),
    }
}

impl Session {
    pub fn open(mut client: Client) -> Result<Self, CliError> {
        let (status, record) = query(&mut client)?;
        Ok(Self { client, status, record })
    }

    pub fn refresh(&mut self) -> Result<(), CliError> {
        match query(&mut self.client) {
            Ok(state) => (self.status, self.record) = state,
            // The agent has restarted and has not rejoined yet, so it knows nothing newer.
            Err(CliError::Client(ClientError::Refused { kind: ErrorKind::NoQuorum | ErrorKind::Timeout, .. })) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Watches the cluster until a condition holds. `late` is the error after the timeout.
    pub fn watch(
        &mut self,
        timeout: Duration,
        late: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<(), CliError> {
        let start = Instant::now();
        loop {
            self.refresh()?;
            if condition(self) {
                return Ok(());
            }
            if start.elapsed() >= timeout {
                return Err(CliError::Timeout(late.to_owned()));
            }
            self.client.wait_for_change()?;
        }
    }

    pub fn history(&self) -> &[Revision] {
        &self.record.history
    }

    pub fn member(&self, name: &str) -> Option<&VoterStatus> {
        self.status.voters.iter().find(|member| member.name == name)
    }

    pub fn name(&self, id: VoterId) -> String {
        self.status
            .voters
            .iter()
            .find(|member| member.id == id)
            .map_or_else(|| format!("member {id}"), |member| member.name.clone())
    }

    pub fn is_up(&self, id: VoterId) -> bool {
        self.status.voters.iter().any(|member| member.id == id && !member.is_unreachable())
    }

    /// Returns the configured members in the order of their turns: arbiters, standbys, owners.
    pub fn members(&self) -> Vec<VoterId> {
        let mut members: Vec<&VoterStatus> = self.status.voters.iter().collect();
        let owned = |member: &VoterStatus| {
            self.status.groups.iter().filter(|group| group.owner.as_ref() == Some(&member.name)).count()
        };
        members.sort_by_key(|member| (member.role == Role::Node, owned(member)));
        members.iter().map(|member| member.id).collect()
    }

    pub fn request(&self, member: VoterId, request: MemberRequest) -> Result<MemberReply, CliError> {
        let mut client = self.client.await_agent()?;
        // The agent has its own timeouts.
        client.disable_read_timeout()?;
        match client.repeatable(&Request::Member { member, ask: request }) {
            Ok(Response::Member { reply }) => Ok(reply),
            Err(ClientError::Refused { kind, code, message }) => {
                Err(ClientError::Refused { kind, code, message: format!("{}: {message}", self.name(member)) }.into())
            }
            other => Err(other.err().unwrap_or(ClientError::Unexpected).into()),
        }
    }

    /// Sends a request to several members at once.
    pub fn request_all(&self, members: &[VoterId], request: &MemberRequest) -> Vec<Result<MemberReply, CliError>> {
        thread::scope(|scope| {
            let calls: Vec<_> =
                members.iter().map(|member| scope.spawn(|| self.request(*member, request.clone()))).collect();
            calls.into_iter().map(|call| call.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }

    /// Returns a member's state once its agent has rejoined the cluster.
    pub fn inspect(&self, member: VoterId) -> Result<MemberState, CliError> {
        match self.request(member, MemberRequest::Inspect)? {
            MemberReply::State(state) => Ok(state),
            _ => Err(ClientError::Unexpected.into()),
        }
    }

    /// Fails on an arbiter of a cluster that has an admin key. The nodes would refuse anyway.
    pub fn check_admin(&self) -> Result<(), CliError> {
        if self.status.role == Role::Node || self.running()?.shared.admin_key_file.is_none() {
            return Ok(());
        }
        let message = "this command needs the admin key, which an arbiter does not have; run it on a node";
        Err(CliError::refused("admin_key_required", message.to_owned()))
    }

    /// Anyone with the cluster key can write an unsigned revision, and a new one must not endorse it.
    pub fn check_signature(&self, revision: &Revision) -> Result<(), CliError> {
        let Some(key) = AdminKey::read(&self.running()?, &self.record.file)? else { return Ok(()) };
        key.verify_revision(revision)
            .map_err(|error| CliError::refused("admin_key_required", format!("revision {}: {error}", revision.number)))
    }

    /// Fails unless all members that are running accept changes from this one.
    pub fn check_opt_in(&self, members: &[VoterId]) -> Result<(), CliError> {
        self.check_admin()?;
        let mut refusals = Vec::new();
        for member in members.iter().copied().filter(|member| self.is_up(*member)) {
            refusals.extend(self.inspect(member)?.refusal.map(|refusal| format!("{}: {refusal}", self.name(member))));
        }
        if refusals.is_empty() { Ok(()) } else { Err(CliError::refused("changes_not_accepted", refusals.join("\n"))) }
    }

    /// Commits an entry. If the reply is lost, the log shows whether that has succeeded.
    pub fn propose(&mut self, entry: RevisionEntry) -> Result<(), CliError> {
        let response = self.client.repeatable(&Request::Revise { entry: entry.clone() });
        self.refresh()?;
        if let RevisionEntry::Commit(new) | RevisionEntry::Revert(new) = entry
            && self
                .history()
                .iter()
                .any(|known| (known.number, &known.bundle, &known.author) == (new.number, &new.bundle, &new.author))
        {
            return Ok(());
        }
        Ok(response.map(drop)?)
    }

    /// Returns a bundle that any member has.
    pub fn bundle(&self, name: &str) -> Result<Bundle, CliError> {
        self.request(self.status.id, MemberRequest::Fetch { bundle: name.to_owned() })?;
        Ok(self.record.store.get(name)?)
    }

    /// Returns the complete state after a revision.
    pub fn state_after(&self, number: u64) -> Result<Bundle, CliError> {
        let parts =
            store::parts(&self.history()[..self.history().partition_point(|revision| revision.number <= number)]);
        for revision in parts {
            if let Err(error) = self.bundle(&revision.bundle)
                && revision.number == number
            {
                return Err(error);
            }
        }
        Ok(self.record.store.combine(parts)?)
    }

    /// Returns the configuration that the local agent runs, whatever is in the file now.
    pub fn running(&self) -> Result<Config, CliError> {
        self.parse(&self.record.file, &self.record.running_text()?)
    }

    /// Returns the shared part of the running configuration, and its `[this]` section.
    pub fn running_parts(&self) -> Result<(String, String), CliError> {
        Ok(document::split(&self.record.running_text()?)?)
    }

    /// Validates a text as this member. `file` only names it in errors.
    pub fn parse(&self, file: &Path, text: &str) -> Result<Config, CliError> {
        let has_none = document::split(text).is_ok_and(|(_, local)| local.is_empty());
        let text = if has_none { document::join(text, &self.running_parts()?.1) } else { text.to_owned() };
        let (name, unused_key) = (Some(&*self.status.node), ClusterKey::from_bytes([0; 32]));
        Ok(config::check_text(file, &text, name, &unused_key, baton_resources::parsers())?.config)
    }

    /// Names the operator for the history.
    pub fn author(&self) -> String {
        let user = std::env::var("SUDO_USER").unwrap_or_else(|_| "root".to_owned());
        format!("{} on {}", baton_host::sanitize::mask_controls(&user), self.status.node)
    }
}
