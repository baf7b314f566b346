//! What the core knew about the cluster at its last step.

use std::collections::BTreeSet;

use super::{Core, PairStatus};
use crate::{
    command::GateRole,
    ids::{GroupId, VoterId},
    leader_duties::membership,
    message::{Report, Routing},
    mutations::Mutation,
    placement::{self, Explanation},
    protocol::Protocol,
    replication::claims,
    reporting,
};

impl Core {
    /// Returns the latest report of a voter.
    pub fn report_of(&self, voter: VoterId) -> Option<&Report> {
        self.reports.get(&voter)
    }

    /// Whether all other members expect heartbeats to use the paths in turn.
    pub fn may_alternate_paths(&self) -> bool {
        self.all_others_support(Protocol::ALTERNATION)
    }

    /// Whether this member may [rest](crate::schedule), because nothing depends on its lease.
    pub fn may_rest(&self) -> bool {
        let me = self.settings.me;
        let has_role = self.state.groups_involving(me).next().is_some()
            || self.state.groups.values().any(|group| group.draining() == Some(me));
        let is_alone =
            self.state.alone.is_some() || self.view.tie_breaker.alone.is_some() || self.view.tie_breaker.mine;
        let needs_time = self.two_node.has_slow_targets();
        self.is_started()
            && self.is_locally_idle()
            && !has_role
            && !is_alone
            && !needs_time
            && self.all_others_support(Protocol::RESTING)
    }

    fn all_others_support(&self, protocol: Protocol) -> bool {
        let mut others = self.settings.voters.iter().filter(|(voter, _)| *voter != self.settings.me);
        others.all(|(voter, _)| self.report_of(*voter).is_some_and(|report| report.protocol >= protocol))
    }

    /// Returns the voters in the log that this machine's configuration omits or gives another role.
    pub fn unconfigured_voters(&self) -> Vec<VoterId> {
        let ctx = self.context(self.now);
        self.state.voters.keys().copied().filter(|voter| !ctx.is_configured(*voter)).collect()
    }

    /// Returns the voters whose hold had expired at the last step, as [`VoterId::bit`]s.
    pub fn unreachable_mask(&self) -> u16 {
        self.context(self.now).unreachable_mask()
    }

    /// Returns the voters whose heartbeats arrive although their messages do not, as
    /// [`VoterId::bit`]s.
    pub fn disconnected_mask(&self) -> u16 {
        self.context(self.now).disconnected_mask()
    }

    /// Whether the group's open flows would survive a move to `to`. Both nodes must have reported
    /// that they can steer to each other.
    pub fn would_steer(&self, group: &GroupId, to: VoterId) -> bool {
        reporting::would_steer(&self.context(self.now), group, to)
    }

    /// Returns what a move would do to forwarded connections, if the group's owner routes stateful
    /// flows for it.
    pub fn routing(&self, group: &GroupId) -> Option<Routing> {
        reporting::routing(&self.context(self.now), group)
    }

    /// Explains the placement of a group from this machine's view. Returns `None` for an unknown
    /// group.
    pub fn explain(&self, group: &GroupId) -> Option<Explanation> {
        placement::explain(&self.context(self.now), group)
    }

    /// Returns where the groups would go if this node were in standby mode.
    pub fn plan_for_leaving(&self) -> placement::Plan {
        placement::plan_for_leaving(&self.context(self.now))
    }

    /// Returns the nodes whose check finds the primary that a group follows.
    pub fn primary_claimants(&self, group: &GroupId) -> Vec<VoterId> {
        claims::claimants(&self.context(self.now), group)
    }

    /// Whether every member can read the entries about replica sets.
    pub fn supports_replica_sets(&self) -> bool {
        claims::is_supported(&self.context(self.now))
    }

    /// Returns the voters that report a group that they could not stop in time, as
    /// [`VoterId::bit`]s.
    pub fn cannot_stop_mask(&self) -> u16 {
        reporting::cannot_stop_mask(&self.context(self.now))
    }

    /// The nodes that other voters report as powered off by an operator, as [`VoterId::bit`]s. The
    /// last report of a dead voter counts only for that voter itself, because it is never updated.
    pub fn kept_off_elsewhere(&self) -> u16 {
        reporting::kept_off_elsewhere(&self.context(self.now))
    }

    /// Whether any voter has reported a promise about this voter, which means that a round about it
    /// is in progress.
    pub fn is_under_round(&self, voter: VoterId) -> bool {
        self.context(self.now).promised_about(voter)
    }

    /// Returns the machines that should vote in Raft, and whether the tie-breaker of a pair should
    /// vote too.
    pub fn raft_members(&self) -> (BTreeSet<VoterId>, bool) {
        membership::raft_members(&self.context(self.now))
    }

    /// Returns the limit that the driver must apply to a self-renewed lease, before it executes the
    /// commands of the step (rule 15).
    pub fn lease_limit(&self) -> Option<crate::pair::LeaseLimit> {
        self.two_node.lease_limit()
    }

    /// Returns the status of the pair, or `None` in clusters of three or more members.
    pub fn pair_status(&self) -> Option<PairStatus> {
        self.two_node.status(&self.context(self.now))
    }

    /// Whether the log has voters and this machine is not among them, because it was removed or is
    /// not admitted yet (rule 9). A log may begin before the machine's admission, so the result is
    /// final only once the whole log is applied.
    pub fn has_no_vote(&self) -> bool {
        self.context(self.now).is_non_member()
    }

    /// Whether the previous agent may have applied a takeover by the partner, which this node's log lacks. The
    /// partner then acknowledges the adopted gate index, and this node would take that for its own lease (rule 15).
    pub fn may_have_lost_takeover(&self) -> bool {
        let ctx = self.context(self.now);
        let has_open_gate = self.settings.adopted.values().any(|(_, role)| *role != GateRole::Closed);
        ctx.is_network_pair() && ctx.view.tie_breaker.mine && !has_open_gate && !ctx.mutated(Mutation::AdoptIdleLease)
    }
}
