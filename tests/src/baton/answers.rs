//! What the agents of a lab answer over their control sockets, and what a cluster's statuses say together.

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

/// An agent that takes longer to answer a request counts as one that does not.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// The request for an agent's status.
pub(crate) const ASK_STATUS: &str = r#"{"request":"status"}"#;

/// The control socket of the agent on a voter.
pub fn socket(lab: &Lab, machine: &Machine) -> PathBuf {
    Baton::folder(lab, machine).join("run/control.sock")
}

/// The status in an agent's answer to [`ASK_STATUS`].
pub(crate) fn status_in(answer: &str) -> Result<Value> {
    let answer: Value = serde_json::from_str(answer).context("the agent's answer is no JSON")?;
    ensure!(answer["response"] == "status", "the agent refused to tell its status: {answer}");
    Ok(answer["status"].clone())
}

/// Whether the answer says that the member is still waiting to form or join the cluster, and so has no status yet.
pub(crate) fn is_forming(answer: &str) -> bool {
    const MESSAGES: [&str; 2] = ["cluster is not formed yet", "this member has no cluster state and cannot join yet"];
    answer.starts_with(r#"{"response":"error""#) && MESSAGES.iter().any(|message| answer.contains(message))
}

/// One request over a control socket: a line up, a line down.
pub(crate) fn ask(socket: &Path, request: &str) -> Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_LIMIT))?;
    stream.set_write_timeout(Some(ANSWER_LIMIT))?;
    writeln!(stream, "{request}")?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    Ok(answer)
}

pub(super) fn group(status: &Value) -> &Value {
    let groups = status["groups"].as_array();
    groups.and_then(|groups| groups.iter().find(|g| g["name"] == GROUP)).unwrap_or(&Value::Null)
}

/// Whether all of so many agents answered and agree on the owner, the owner serves, a standby could take over, and the leader is
/// off the owner.
pub(crate) fn agreed(statuses: &[Value], members: usize) -> bool {
    let Some(owner) = statuses.first().and_then(|s| group(s)["owner"].as_str()) else {
        return false;
    };
    // In a pair whose nodes both own groups, the leader has to be an owner.
    let spread = |s: &Value| {
        s["pair"].is_object() && s["groups"].as_array().is_some_and(|all| all.iter().any(|g| g["owner"] != owner))
    };
    let agreed = statuses.iter().all(|s| {
        let voters = s["voters"].as_array();
        group(s)["owner"] == owner
            && s["quorum"] == true
            && s["leader"].is_string()
            && (s["leader"] != owner || spread(s))
            && (s["role"] != "node" || s["lease"]["held"] == true)
            && voters.is_some_and(|v| v.iter().all(|v| v["life"] == "alive"))
            && group(s)["moving_to"].is_null()
    });
    // The others may know of a standby before the owner does, which is asked when the group is to move.
    let spare = |s: &Value| group(s)["candidates"].as_array().is_some_and(|c| !c.is_empty());
    let serves = statuses.iter().any(|s| s["node"] == owner && group(s)["serving_here"] == true && spare(s));
    statuses.len() == members && agreed && serves
}

/// The owner by the newest of the statuses.
pub(crate) fn newest_owner(statuses: &[Value], lab: &Lab) -> Option<usize> {
    let newest = statuses.iter().map(group).max_by_key(|g| g["epoch"].as_u64());
    newest.and_then(|g| g["owner"].as_str()).and_then(|name| lab.node(name))
}

/// The newest epoch: every owner has one of its own.
pub(crate) fn newest_epoch(statuses: &[Value]) -> Result<u64> {
    statuses.iter().filter_map(|s| group(s)["epoch"].as_u64()).max().context("no agent tells its epoch")
}
