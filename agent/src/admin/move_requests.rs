//! Checks an operator's move before the core sees it, and describes what it would do.

use std::{collections::BTreeMap, time::Duration};

use futures::future::try_join_all;
use tokio::time::timeout;

use super::{AdminRequest, AdminService, Backend as _, Prediction, move_plan::Plan};
use baton_api::{
    RequestError,
    forecast::{self, Outlook},
    plan_input::{ConfigSource, world},
    protocol::ErrorKind,
    status::StatusReport,
};
use baton_cluster::{
    core::RequestRefused,
    ids::{GroupId, Role, VoterId},
    placement,
};
use baton_rollout::protocol::{FailedProbe, MemberReply, MemberRequest, Rehearsal};
use baton_serving::{health::target_probes, node::in_time};

const PROBE_TIMEOUT: Duration = target_probes::TIMEOUT.saturating_add(Duration::from_millis(500));
const REHEARSAL_TIMEOUT: Duration = target_probes::REHEARSAL_TIMEOUT.saturating_add(Duration::from_millis(500));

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
        let outlook = async {
            if force {
                Ok(forecast::after_move(&self.config().shared, &in_time(self.reports.status()).await??, &group, to))
            } else {
                self.require_working_target(&group, to).await
            }
        };
        let (outlook, remarks) = tokio::try_join!(outlook, self.rehearse_move(&group, to, force))?;
        for remark in remarks {
            message = format!("{message}; {remark}");
        }
        if let Outlook::FailsBack(node) = outlook {
            message = format!("{message}; without --for, it would soon fail back to {}", self.name(node));
        }
        Ok(Prediction { message, breaks_connections: stops_first || plan.breaks.is_some() })
    }

    /// Describes how a move would drain and what it would skip, or why its preparations would abort it.
    async fn rehearse_move(&self, group: &GroupId, to: VoterId, force: bool) -> Result<Vec<String>, RequestError> {
        let owner = in_time(self.node.snapshot()).await?.core.state().groups.get(group).and_then(|it| it.owner);
        let Some(owner) = owner else { return Ok(Vec::new()) };
        let groups = [group.clone()];
        let (on_owner, on_target) = tokio::join!(self.rehearse(owner, &groups), self.rehearse(to, &groups));
        let mut skipped = Vec::new();
        let mut remarks = Vec::new();
        for (_, rehearsal) in on_owner.into_iter().chain(on_target) {
            ensure_prepared(group, &self.name(to), &rehearsal, force)?;
            skipped.extend(rehearsal.skipped.into_iter().chain(rehearsal.needs_force));
            remarks.extend(rehearsal.notes);
        }
        if !skipped.is_empty() {
            remarks.push(format!("the move would skip {}", skipped.join("; ")));
        }
        Ok(remarks)
    }

    /// Asks a node to run its preparations. A node that does not reply, such as an older one, objects to nothing.
    async fn rehearse(&self, node: VoterId, groups: &[GroupId]) -> Vec<(GroupId, Rehearsal)> {
        let config = self.config();
        let mut groups = groups.to_vec();
        groups.retain(|id| {
            config
                .shared
                .groups
                .get(id)
                .is_some_and(|group| group.has_node_services() || target_probes::has_checks(group))
        });
        if groups.is_empty() {
            return Vec::new();
        }
        match timeout(REHEARSAL_TIMEOUT, self.rollouts.call(node, MemberRequest::Rehearse(groups))).await {
            Ok(Ok(MemberReply::Rehearsals(rehearsals))) => rehearsals,
            _ => Vec::new(),
        }
    }

    /// Refuses a move that would only send the clients to a broken service until the cluster has undone it.
    pub(super) async fn require_working_target(&self, group: &GroupId, to: VoterId) -> Result<Outlook, RequestError> {
        let config = self.config();
        let name = self.name(to);
        let mut status = in_time(self.reports.status()).await??;
        for failed in self.probe_target(&status, to, forecast::moving_together(&config.shared, group)).await {
            let Some(weight) = failed.weight else { return Err(failing_check(group, &name, &describe(&failed))) };
            forecast::assume_failing(&mut status, &failed.group, &name, &failed.check, weight);
        }
        match forecast::after_move(&config.shared, &status, group, to) {
            Outlook::Escapes(checks) => Err(failing_check(group, &name, &checks.join(", "))),
            outlook => Ok(outlook),
        }
    }

    /// Refuses to take groups off their owner if a node that would get one is worse, as `baton move` does.
    pub(super) async fn require_working_standby(
        &self,
        owner: VoterId,
        only: Option<&GroupId>,
    ) -> Result<(), RequestError> {
        let status = in_time(self.reports.status()).await??;
        let mut world = world(&self.config().shared, Some(&status), ConfigSource::Running);
        world.put_on_standby(owner);
        let mut arrivals: BTreeMap<VoterId, Vec<GroupId>> = BTreeMap::new();
        for step in placement::plan(&world).steps {
            if let Some(to) = step.to
                && step.from == Some(owner)
                && only.is_none_or(|only| *only == step.group)
            {
                arrivals.entry(to).or_default().push(step.group);
            }
        }
        try_join_all(arrivals.iter().map(|(to, groups)| self.require_ready(&status, *to, groups))).await.map(drop)
    }

    async fn require_ready(&self, status: &StatusReport, to: VoterId, groups: &[GroupId]) -> Result<(), RequestError> {
        let name = self.name(to);
        let (failures, rehearsals) =
            tokio::join!(self.probe_target(status, to, groups.to_vec()), self.rehearse(to, groups));
        if let Some(failed) = failures.iter().find(|failed| failed.weight.is_none()) {
            return Err(failing_check(&failed.group, &name, &describe(failed)));
        }
        rehearsals.iter().try_for_each(|(group, rehearsal)| ensure_prepared(group, &name, rehearsal, false))
    }

    /// Returns the checks that fail on the target now, except those that fail on the owner too.
    async fn probe_target(&self, status: &StatusReport, to: VoterId, groups: Vec<GroupId>) -> Vec<FailedProbe> {
        let config = self.config();
        let owner = groups.first().and_then(|id| config.shared.voter_named(status.group(&id.0)?.owner.as_ref()?));
        let mut failures = self.probe(status, to, groups).await;
        let is_stateless = |id: &GroupId| config.shared.groups.get(id).is_some_and(|it| it.stop_limit().is_none());
        let mut affected: Vec<GroupId> =
            failures.iter().map(|failed| failed.group.clone()).filter(is_stateless).collect();
        affected.dedup();
        if let Some(owner) = owner {
            let shared = self.probe(status, owner.id, affected).await;
            failures.retain(|failed| !shared.iter().any(|it| it.group == failed.group && it.check == failed.check));
        }
        failures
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

fn ensure_prepared(group: &GroupId, node: &str, rehearsal: &Rehearsal, force: bool) -> Result<(), RequestError> {
    let cause = match (&rehearsal.refusal, rehearsal.needs_force.first()) {
        (Some(refusal), _) => format!("{refusal}; fix the cause or choose another node"),
        (None, Some(step)) if !force => format!("it fails {step}; fix the cause, or add --force"),
        (None, _) => return Ok(()),
    };
    Err(RequestError {
        kind: ErrorKind::Refused,
        code: "ineligible",
        message: format!("cannot move {group} to {node}: {cause}"),
    })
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
