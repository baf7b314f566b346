//! Requests to the agents' control sockets, and conclusions drawn from their statuses.

use std::{
    io::{BufRead, BufReader, Write as _},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Baton, GROUP};
use crate::topology::{Lab, Machine};

pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const STATUS_REQUEST: &str = r#"{"request":"status"}"#;

/// Returns the path of a voter's control socket.
pub fn socket(lab: &Lab, machine: &Machine) -> PathBuf {
    Baton::dir(lab, machine).join("run/control.sock")
}

/// Extracts the status from the response to [`STATUS_REQUEST`].
pub(crate) fn parse_status(response: &str) -> Result<Value> {
    let response: Value = serde_json::from_str(response).context("the agent's response is not valid JSON")?;
    ensure!(response["response"] == "status", "unexpected response to a status request: {response}");
    Ok(response["status"].clone())
}

/// Returns whether the response is from a member that is still waiting to form or join the cluster,
/// and so has no status yet.
pub(crate) fn is_forming(response: &str) -> bool {
    const MESSAGES: [&str; 2] = ["cluster is not formed yet", "this member has no cluster state and cannot join yet"];
    response.starts_with(r#"{"response":"error""#) && MESSAGES.iter().any(|message| response.contains(message))
}

/// Sends one line to a control socket and returns the line that comes back.
pub(crate) fn send_request(socket: &Path, request: &str) -> Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    writeln!(stream, "{request}")?;
    let mut response = String::new();
    BufReader::new(stream).read_line(&mut response)?;
    Ok(response)
}

pub(super) fn group(status: &Value) -> &Value {
    let groups = status["groups"].as_array();
    groups.and_then(|groups| groups.iter().find(|g| g["name"] == GROUP)).unwrap_or(&Value::Null)
}

/// Returns whether all `members` agents agree on the owner, the owner is serving, a standby is
/// ready, and the leader is not the owner.
pub(crate) fn is_converged(statuses: &[Value], members: usize) -> bool {
    let Some(owner) = statuses.first().and_then(|s| group(s)["owner"].as_str()) else {
        return false;
    };
    // In a pair whose nodes both own groups, the leader has to be an owner.
    let spread = |s: &Value| {
        s["pair"].is_object() && s["groups"].as_array().is_some_and(|all| all.iter().any(|g| g["owner"] != owner))
    };
    let is_converged = statuses.iter().all(|s| {
        let voters = s["voters"].as_array();
        group(s)["owner"] == owner
            && s["quorum"] == true
            && s["leader"].is_string()
            && (s["leader"] != owner || spread(s))
            && (s["role"] != "node" || s["lease"]["held"] == true)
            && voters.is_some_and(|v| v.iter().all(|v| v["life"] == "alive"))
            && group(s)["moving_to"].is_null()
    });
    // Check the standby in the owner's status. The owner validates a move, and may learn about the
    // standby later than the others.
    let has_standby = |s: &Value| group(s)["candidates"].as_array().is_some_and(|c| !c.is_empty());
    let serves = statuses.iter().any(|s| s["node"] == owner && group(s)["serving_here"] == true && has_standby(s));
    // Until HAProxy has checked its servers on every node, a standby can briefly be worse than the owner.
    let is_checked = statuses.iter().all(|s| !s.to_string().contains("are not checked yet"));
    statuses.len() == members && is_converged && serves && is_checked
}

/// Returns the owner according to the status with the highest epoch.
pub(crate) fn newest_owner(statuses: &[Value], lab: &Lab) -> Option<usize> {
    let newest = statuses.iter().map(group).max_by_key(|g| g["epoch"].as_u64());
    newest.and_then(|g| g["owner"].as_str()).and_then(|name| lab.node(name))
}

/// Returns the highest epoch, which increases with every change of owner.
pub(crate) fn newest_epoch(statuses: &[Value]) -> Result<u64> {
    statuses.iter().filter_map(|s| group(s)["epoch"].as_u64()).max().context("no agent reports an epoch")
}
