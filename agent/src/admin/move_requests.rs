//! Checks an operator's move before the core sees it, and describes what it would do.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::{AdminRequest, AdminService, Backend as _, Prediction, in_time, move_plan::Plan};
use crate::health::target_probes;
use baton_api::{
    RequestError,
    forecast::{self, Outlook},
    protocol::ErrorKind,
    status::StatusReport,
};
use baton_cluster::{
    core::RequestRefused,
    ids::{GroupId, Role, VoterId},
};
use baton_rollout::protocol::{FailedProbe, MemberReply, MemberRequest};

const PROBE_TIMEOUT: Duration = target_probes::TIMEOUT.saturating_add(Duration::from_millis(500));

impl AdminService {
    /// Refuses a move in a trial or to an arbiter. Returns a message if the group is already on the target.
    pub(super) async fn check_target(&self, request: &AdminRequest) -> Result<Option<String>, RequestError> {
        if self.config().is_trial()
            && matches!(request, AdminRequest::Move { .. } | AdminRequest::Standby { on: true, .. })
        {
            return Err("this would move no client, because Baton only observes until `baton cutover`"
                .to_owned()
                .into());
        }
        let AdminRequest::Move { group, to, .. } = request else { return Ok(None) };
        let name = self.name(*to);
        if self.config().shared.voters.get(to).is_some_and(|member| member.role == Role::Arbiter) {
            return Err(format!("cannot move {group} to {name}: arbiters cannot run groups").into());
        }
        let plan = Plan::for_request(&*in_time(self.node.snapshot()).await?, request);
        match plan {
            Err(RequestRefused::AlreadyThere(..)) => Ok(Some(format!("{group} is already on {name}"))),
            _ => Ok(None),
        }
    }

    pub(super) async fn predict(&self, request: AdminRequest) -> Result<Prediction, RequestError> {
        if let Some(message) = self.check_target(&request).await? {
            return Ok(Prediction { message, breaks_connections: false });
        }
        let plan = self.plan(&request).await?;
        let AdminRequest::Move { group, to, force } = request else {
            return Ok(Prediction { message: "the command would be accepted".to_owned(), breaks_connections: false });
        };
        let stops_first = self.config().shared.groups.get(&group).is_some_and(|group| group.stop_limit().is_some());
        let mut message = format!("{group} would move to {}; {}", self.name(to), plan.describe(stops_first));
        let outlook = if force {
            forecast::after_move(&self.config().shared, &in_time(self.node.status()).await?, &group, to)
        } else {
            self.require_working_target(&group, to).await?
        };
        if let Outlook::FailsBack(node) = outlook {
            message = format!("{message}; without --for, it would soon fail back to {}", self.name(node));
        }
        Ok(Prediction { message, breaks_connections: stops_first || plan.breaks.is_some() })
    }

    /// Refuses a move that would only send the clients to a broken service until the cluster has undone it.
    pub(super) async fn require_working_target(&self, group: &GroupId, to: VoterId) -> Result<Outlook, RequestError> {
        let config = self.config();
        let name = self.name(to);
        let mut status = in_time(self.node.status()).await?;
        for failed in self.probe(&status, to, forecast::moving_together(&config.shared, group)).await {
            let Some(weight) = failed.weight else { return Err(failing_check(group, &name, &describe(&failed))) };
            forecast::assume_failing(&mut status, &failed.group, &name, &failed.check, weight);
        }
        match forecast::after_move(&config.shared, &status, group, to) {
            Outlook::Escapes(checks) => Err(failing_check(group, &name, &checks.join(", "))),
            outlook => Ok(outlook),
        }
    }

    /// Refuses to take a group off its owner while a standby counts as eligible, but fails a required check.
    pub(super) async fn require_working_standby(
        &self,
        owner: VoterId,
        only: Option<&GroupId>,
    ) -> Result<(), RequestError> {
        let config = self.config();
        let status = in_time(self.node.status()).await?;
        let mut leaving = Vec::new();
        for group in &status.groups {
            let id = GroupId::new(&group.name);
            if group.owner.as_deref() == Some(&*self.name(owner)) && only.is_none_or(|only| *only == id) {
                leaving.push((id, &group.candidates));
            }
        }
        let replies = join_all(config.shared.voters.values().map(|node| {
            let arriving = leaving.iter().filter(|(_, standbys)| standbys.iter().any(|name| **name == *node.name));
            self.probe(&status, node.id, arriving.map(|(id, _)| id.clone()).collect())
        }))
        .await;
        for (node, failures) in config.shared.voters.values().zip(&replies) {
            if let Some(failed) = failures.iter().find(|failed| failed.weight.is_none()) {
                return Err(failing_check(&failed.group, &node.name, &describe(failed)));
            }
        }
        Ok(())
    }

    /// Returns the checks that fail on a node now. Without a reply, as from an older agent, their states decide.
    async fn probe(&self, status: &StatusReport, node: VoterId, mut groups: Vec<GroupId>) -> Vec<FailedProbe> {
        groups.retain(|group| self.config().shared.groups.get(group).is_some_and(target_probes::has_checks));
        if groups.is_empty() {
            return Vec::new();
        }
        let reply = timeout(PROBE_TIMEOUT, self.rollouts.call(node, MemberRequest::Probe(groups))).await;
        let Ok(Ok(MemberReply::FailedProbes(mut failures))) = reply else { return Vec::new() };
        failures.retain(|failed| status.group(&failed.group.0).is_some_and(|it| !it.unmanaged.contains(&failed.check)));
        failures
    }
}

fn describe(failed: &FailedProbe) -> String {
    format!("{}/{}: {}", failed.group, failed.check, failed.error)
}

fn failing_check(group: &GroupId, node: &str, checks: &str) -> RequestError {
    let message = format!(
        "cannot move {group} to {node}: a check fails there ({checks}), so the group would leave again; fix the cause, \
         or add --force"
    );
    RequestError { kind: ErrorKind::Refused, code: "ineligible", message }
}
