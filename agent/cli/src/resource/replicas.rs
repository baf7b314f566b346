//! Restarts and rebuilds the servers of a replicated database, one at a time.

use std::{
    io::{self, Write as _},
    path::Path,
    time::{Duration, Instant},
};

use super::execute_and_wait;
use crate::{
    client::Client,
    exit::{CliError, Exit},
    group::find,
    move_group,
};
use baton_api::{protocol::Request, status::GroupStatus};
use baton_config::duration;
use baton_placement::Ineligibility::{self, Arbiter, NotAllowed, Outdated, Unready};
use baton_resources::ReplicaOperation;
use baton_types::{health::catalog, ids::Nanos};

pub(super) struct Replicated {
    pub client: Client,
    pub group: String,
    pub resource: String,
    pub timeout: Nanos,
}

impl Replicated {
    /// Restarts the server on one node or on all. The primary is last, so that a bad setting or package
    /// stops the command while it still serves.
    pub fn restart(&mut self, only: Option<&str>, file: &Path) -> Result<Exit, CliError> {
        let status = self.client.status()?;
        let group = find(&status, &self.group)?;
        let name = &group.name;
        let Some(primary) = group.owner.as_deref() else {
            return Err(CliError::Failed(format!("{name} is not running on any node; see `baton explain {name}`")));
        };
        if let Some(node) = only
            && node != primary
        {
            return self.operate(node, ReplicaOperation::Restart);
        }
        if group.maintenance {
            writeln!(io::stdout().lock(), "{name} is in maintenance, so only the primary is restarted")?;
            announce_downtime(name, &self.resource);
            let request = Request::RestartResource { group: name.clone(), resource: self.resource.clone() };
            return execute_and_wait(&request, &mut self.client);
        }
        let mut replicas: Vec<&str> = status.voters.iter().map(|member| member.name.as_str()).collect();
        replicas.retain(|node| *node != primary && !has_any(group, node, &[Arbiter, NotAllowed]));
        if !replicas.iter().any(|node| could_take_over(group, node)) {
            return Err(CliError::Failed(format!(
                "nothing was restarted, because no replica could take over from {primary}; see `baton explain {name}`, \
                 or restart only the primary with --in-place"
            )));
        }
        if only.is_none() {
            for node in replicas {
                self.operate(node, ReplicaOperation::Restart)?;
            }
        }
        move_group::run(&move_group::Args::to_best_standby(name, self.timeout), file, self.client.reconnect()?)?;
        self.operate(primary, ReplicaOperation::Restart)
    }

    /// Works on one replica, and waits until it could take over again.
    pub fn operate(&mut self, node: &str, operation: ReplicaOperation) -> Result<Exit, CliError> {
        let began = Instant::now();
        let request = Request::Replica {
            group: self.group.clone(),
            resource: self.resource.clone(),
            node: node.to_owned(),
            operation,
        };
        execute_and_wait(&request, &mut self.client.reconnect()?)?;
        let mut shown = None;
        loop {
            let status = self.client.status()?;
            for problem in &status.conditions {
                let is_new = problem.age_ns.is_some_and(|age| Duration::from_nanos(age) <= began.elapsed());
                let is_here = problem.is_on(node) && problem.subject.group() == Some(&self.group);
                if problem.is(&catalog::REBUILD_FAILED) && is_here && is_new {
                    return Err(CliError::Failed(problem.cause.clone()));
                }
            }
            let group = find(&status, &self.group)?;
            if has_any(group, node, &[Ineligibility::Unreachable]) {
                return Err(CliError::Failed(format!("{node} has become unreachable; see `baton status`")));
            }
            if !has_any(group, node, &[Outdated, Unready]) {
                writeln!(io::stdout().lock(), "{node}: {} is in sync", self.resource)?;
                return Ok(Exit::Success);
            }
            if let Some(reason) = group.unready.get(node)
                && shown.as_ref() != Some(reason)
            {
                writeln!(io::stdout().lock(), "{node}: {reason}")?;
                shown = Some(reason.clone());
            }
            if began.elapsed() >= Duration::from_nanos(self.timeout) {
                let limit = duration::show(self.timeout);
                return Err(CliError::Timeout(format!(
                    "the replica on {node} is not in sync after {limit}; see `baton status`"
                )));
            }
            self.client.wait_for_change()?;
        }
    }
}

pub(super) fn announce_downtime(group: &str, resource: &str) {
    eprintln!("baton: warning: {group}/{resource} is down while its primary restarts, and all its sessions end");
}

fn has_any(group: &GroupStatus, node: &str, obstacles: &[Ineligibility]) -> bool {
    obstacles.iter().any(|obstacle| group.has_obstacle(node, *obstacle))
}

/// Whether only the state of its replica, which a restart may improve, keeps a node from taking over.
fn could_take_over(group: &GroupStatus, node: &str) -> bool {
    group.obstacles.get(node).into_iter().flatten().all(|obstacle| matches!(obstacle, Outdated | Unready))
}
