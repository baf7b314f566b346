//! Lets the nodes decide whether an arbiter may change the membership or the configuration. The
//! arbiter's own file cannot tell whether the cluster has an admin key, because anyone with root on
//! that machine can edit it.

use futures::{StreamExt as _, stream::FuturesUnordered};

use super::AdminService;
use baton_api::{RequestError, protocol::ErrorKind};
use baton_cluster::{
    core::RequestRefused,
    ids::{Role, VoterId},
};
use baton_rollout::protocol::MemberRequest;
use baton_serving::node::{Snapshot, in_time};

impl AdminService {
    /// Succeeds on a voting node, and elsewhere as soon as one such node agrees.
    pub(super) async fn authorize(&self) -> Result<(), RequestError> {
        let snapshot = in_time(self.node.snapshot()).await?;
        if voting_nodes(&snapshot).contains(&snapshot.me()) {
            return Ok(());
        }
        // Otherwise, the command could wait in the core until the unasked nodes become reachable.
        let has_leader =
            |snapshot: &Snapshot| snapshot.view.raft.leader.is_some() && !voting_nodes(snapshot).is_empty();
        let snapshot = self.snapshot_when(has_leader).await?;
        if !has_leader(&snapshot) {
            return self.explain_refusal(Err(RequestRefused::NoLeader)).await;
        }
        let mut nodes = voting_nodes(&snapshot);
        nodes.retain(|node| !is_too_old_to_decide(&snapshot, *node));
        if nodes.is_empty() {
            // At the beginning of an upgrade, only this member's own file decides.
            return Ok(());
        }
        nodes.retain(|node| snapshot.receives_heartbeats(*node));
        let ask = |node| async move {
            let reply = self.rollouts.call(node, MemberRequest::Authorize).await;
            reply.map(drop).map_err(|error| error.context(format!("{} did not allow this change", self.name(node))))
        };
        in_time(first_approval(nodes.into_iter().map(ask).collect())).await?
    }
}

/// Returns the nodes according to the Raft log, in which no member can edit its role.
fn voting_nodes(snapshot: &Snapshot) -> Vec<VoterId> {
    let members = snapshot.core.state().voters.iter();
    members.filter(|(_, member)| member.role == Role::Node).map(|(id, _)| *id).collect()
}

fn is_too_old_to_decide(snapshot: &Snapshot, node: VoterId) -> bool {
    snapshot.core.report_of(node).is_some_and(|report| report.protocol < MemberRequest::Authorize.protocol())
}

/// One approval suffices, because the node that is to be removed may hang.
async fn first_approval(
    mut replies: FuturesUnordered<impl Future<Output = anyhow::Result<()>>>,
) -> Result<(), RequestError> {
    let unasked = "a node must allow this change, but none that can is reachable; run this command on a node";
    let mut outcome = Err(RequestError::new(ErrorKind::Refused, unasked));
    while let Some(reply) = replies.next().await {
        let Err(error) = reply else { return Ok(()) };
        outcome = Err(RequestError::new(ErrorKind::Refused, format!("{error:#}")));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_change_is_refused_unless_a_node_agrees() {
        let reply = |agrees: bool| async move { if agrees { Ok(()) } else { Err(anyhow::anyhow!("no key")) } };
        for (replies, expected) in [(vec![false, false], false), (vec![false, true], true), (vec![], false)] {
            assert_eq!(first_approval(replies.into_iter().map(reply).collect()).await.is_ok(), expected);
        }
    }

    #[test]
    fn an_approval_needs_the_admin_key_but_not_accept_changes() {
        assert!(!MemberRequest::Authorize.is_unprivileged() && !MemberRequest::Authorize.needs_opt_in());
    }
}
