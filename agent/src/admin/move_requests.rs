//! Checks an operator's move before the core sees it, and describes what it would do.

use super::{AdminRequest, AdminService, Backend as _, Prediction, in_time, move_plan::Plan};
use baton_api::{
    RequestError,
    forecast::{self, Outlook},
    protocol::ErrorKind,
};
use baton_cluster::{
    core::RequestRefused,
    ids::{GroupId, Role, VoterId},
};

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
        let outlook = self.outlook(&group, to).await?;
        if !force {
            self.refuse_escape(&group, to, &outlook)?;
        }
        if let Outlook::FailsBack(node) = outlook {
            message = format!("{message}; without --for, it would soon fail back to {}", self.name(node));
        }
        Ok(Prediction { message, breaks_connections: stops_first || plan.breaks.is_some() })
    }

    pub(super) async fn outlook(&self, group: &GroupId, to: VoterId) -> Result<Outlook, RequestError> {
        let status = in_time(self.node.status()).await?;
        Ok(forecast::after_move(&self.config().shared, &status, group, to))
    }

    /// Such a move would only send the clients to a broken service until the cluster has undone it.
    pub(super) fn refuse_escape(&self, group: &GroupId, to: VoterId, outlook: &Outlook) -> Result<(), RequestError> {
        let Outlook::Escapes(checks) = outlook else { return Ok(()) };
        let message = format!(
            "cannot move {group} to {}: a check fails there ({}), so the group would leave again; fix the cause, or \
             add --force",
            self.name(to),
            checks.join(", ")
        );
        Err(RequestError { kind: ErrorKind::Refused, code: "ineligible", message })
    }
}
