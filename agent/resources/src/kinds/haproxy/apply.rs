//! Applies the runtime state of another HAProxy to a running one. Only differences are changed, and
//! the result is verified.

use std::collections::HashMap;

use super::{
    gather::gather,
    runtime::{Client, RuntimeError},
    state::{Admin, List, Server, State},
};

/// The maximum payload of one command, well below HAProxy's 16 KiB buffer (`tune.bufsize`).
const PAYLOAD_BYTES_MAX: usize = 8 << 10;
/// The maximum number of differences to list in an error.
const NAMED_MAX: usize = 5;

/// A second round fixes what the first one uncovers. For example, a server that leaves maintenance
/// is up until it is set down.
const ROUNDS_MAX: usize = 2;

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The number of commands that changed something.
    pub changes: usize,
    /// Objects that exist only on the other node, because the two configurations differ.
    pub unknown: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// HAProxy accepted all commands, but the state still differs.
    #[error("the state still differs after the import ({0})")]
    Differs(String),
}

/// Changes the runtime state of an HAProxy to `wanted`.
///
/// # Errors
/// After an error, the changes made so far remain, and another import continues from there.
pub fn apply(client: &Client, wanted: &State) -> Result<Applied, ApplyError> {
    let (mut current, _) = gather(client)?;
    let mut applied = Applied::default();
    let mut responses = Vec::new();
    for _ in 0..ROUNDS_MAX {
        applied.unknown.clear();
        let plan = plan(&current, wanted, &mut applied.unknown);
        if plan.is_empty() {
            return Ok(applied);
        }
        applied.changes += plan.execute(client, &mut responses)?;
        current = gather(client)?.0;
    }
    let rest = plan(&current, wanted, &mut Vec::new()).names();
    if rest.is_empty() {
        return Ok(applied);
    }
    let more = rest.len().saturating_sub(NAMED_MAX);
    let named =
        rest.into_iter().take(NAMED_MAX).chain(responses.into_iter().take(NAMED_MAX)).collect::<Vec<_>>().join("; ");
    let more = if more > 0 { format!("; and {more} more") } else { String::new() };
    Err(ApplyError::Differs(named + &more))
}

/// Returns whether [`apply`] would change anything.
pub fn differs(client: &Client, wanted: &State) -> Result<bool, RuntimeError> {
    Ok(!plan(&gather(client)?.0, wanted, &mut Vec::new()).is_empty())
}

/// The changes to make.
#[derive(Debug, Default)]
struct Plan<'a> {
    commands: Vec<String>,
    maps: Vec<&'a List>,
    acls: Vec<&'a List>,
}

impl Plan<'_> {
    fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.maps.is_empty() && self.acls.is_empty()
    }

    /// Sends the commands and returns their number. A response does not indicate failure, because
    /// some successful commands print a message.
    fn execute(&self, client: &Client, responses: &mut Vec<String>) -> Result<usize, RuntimeError> {
        for command in &self.commands {
            let answer = client.query(command)?;
            if !answer.trim().is_empty() {
                responses.push(format!("HAProxy responded to `{command}` with: {}", answer.trim()));
            }
        }
        self.maps.iter().try_for_each(|list| replace_map(client, list))?;
        self.acls.iter().try_for_each(|list| replace_acl(client, list))?;
        Ok(self.commands.len() + self.maps.len() + self.acls.len())
    }

    fn names(&self) -> Vec<String> {
        let lists = self.maps.iter().chain(&self.acls).map(|l| format!("entries of {}", l.file));
        self.commands.iter().cloned().chain(lists).collect()
    }
}

fn plan<'a>(current: &State, wanted: &'a State, unknown: &mut Vec<String>) -> Plan<'a> {
    let mut plan = Plan::default();
    let here: HashMap<_, _> = current.servers.iter().map(|s| ((&s.backend, &s.name), s)).collect();
    for server in &wanted.servers {
        match here.get(&(&server.backend, &server.name)) {
            Some(current) => change_server(current, server, &mut plan.commands),
            None => unknown.push(format!("server {}/{}", server.backend, server.name)),
        }
    }
    plan.maps = change_lists(&current.maps, &wanted.maps, "map", unknown);
    plan.acls = change_lists(&current.acls, &wanted.acls, "acl", unknown);
    plan
}

fn change_server(current: &Server, wanted: &Server, commands: &mut Vec<String>) {
    let name = format!("{}/{}", wanted.backend, wanted.name);
    // An address that is static on one node and resolved on the other is left unchanged.
    if let (Some(here), Some((ip, port))) = (current.address, wanted.address)
        && here != (ip, port)
    {
        commands.push(format!("set server {name} addr {ip} port {port}"));
    }
    if current.weight != wanted.weight {
        commands.push(format!("set server {name} weight {}", wanted.weight));
    }
    for (what, current, wanted) in [("health", current.checks, wanted.checks), ("agent", current.agent, wanted.agent)] {
        if let (Some(current), Some(wanted)) = (current, wanted)
            && current != wanted
        {
            commands.push(format!("{} {what} {name}", if wanted { "enable" } else { "disable" }));
        }
    }
    if current.admin != wanted.admin {
        commands.push(format!("set server {name} state {}", wanted.admin.as_str()));
    }
    // With health checks, each node determines the state itself. A server in maintenance is down
    // regardless.
    let unchecked = current.checks != Some(true) && wanted.checks != Some(true);
    let serves = |s: &Server| s.admin != Admin::Maint;
    if unchecked && serves(current) && serves(wanted) && current.up != wanted.up {
        commands.push(format!("set server {name} health {}", if wanted.up { "up" } else { "down" }));
    }
}

fn change_lists<'a>(current: &[List], wanted: &'a [List], kind: &str, unknown: &mut Vec<String>) -> Vec<&'a List> {
    let mut changed = Vec::new();
    for list in wanted {
        match current.iter().find(|l| l.file == list.file) {
            Some(here) if here.entries == list.entries => {}
            Some(_) => changed.push(list),
            None => unknown.push(format!("{kind} {}", list.file)),
        }
    }
    changed
}

/// Replaces all entries of a map atomically, so that lookups see either the old or the new entries.
fn replace_map(client: &Client, list: &List) -> Result<(), RuntimeError> {
    let version = prepare(client, "map", &list.file)?;
    let command = format!("add map @{version} {}", list.file);
    let mut payload = String::new();
    for entry in &list.entries {
        if payload.len() + entry.len() + 1 > PAYLOAD_BYTES_MAX && !payload.is_empty() {
            send_payload(client, &command, &payload)?;
            payload.clear();
        }
        payload.push_str(entry);
        payload.push('\n');
    }
    if !payload.is_empty() {
        send_payload(client, &command, &payload)?;
    }
    client.execute(&format!("commit map @{version} {}", list.file))
}

fn send_payload(client: &Client, command: &str, payload: &str) -> Result<(), RuntimeError> {
    match client.query_with_payload(command, payload)?.trim() {
        "" => Ok(()),
        responses => Err(RuntimeError::Refused { command: command.to_owned(), answer: responses.to_owned() }),
    }
}

/// Replaces all entries of an ACL atomically. `add acl` takes no payload, so several commands are
/// sent per connection.
fn replace_acl(client: &Client, list: &List) -> Result<(), RuntimeError> {
    let version = prepare(client, "acl", &list.file)?;
    let mut batch = String::new();
    for entry in &list.entries {
        let command = format!("add acl @{version} {} {}", list.file, escape(entry));
        if batch.len() + command.len() + 1 > PAYLOAD_BYTES_MAX && !batch.is_empty() {
            client.execute(&batch)?;
            batch.clear();
        }
        if !batch.is_empty() {
            batch.push(';');
        }
        batch.push_str(&command);
    }
    if !batch.is_empty() {
        client.execute(&batch)?;
    }
    client.execute(&format!("commit acl @{version} {}", list.file))
}

/// Opens a transaction and returns its version number.
fn prepare(client: &Client, kind: &str, file: &str) -> Result<u32, RuntimeError> {
    let command = format!("prepare {kind} {file}");
    let answer = client.query(&command)?;
    let version = answer.trim().rsplit(' ').next().and_then(|n| n.parse().ok());
    version.ok_or_else(|| RuntimeError::Refused { command, answer: answer.trim().to_owned() })
}

/// Escapes a command argument. The runtime API splits at spaces and semicolons unless a backslash
/// precedes them.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if matches!(character, ' ' | ';' | '\\') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
