//! The read-only inputs of one step, and the queries that are derived from them.

use std::collections::BTreeMap;

use crate::{
    adaptation::Limits,
    command::Electorate,
    failover::{
        detector::{Detector, is_reachable, promised_about},
        hold,
    },
    ids::{GroupId, Incarnation, Index, Nanos, VoterId},
    message::Report,
    mutations::Mutation,
    pair::{PairSettings, ThirdVote},
    reachability::{Evidence, Finding},
    settings::Settings,
    state::{Changes, State},
    timing::{Timing, majority},
    view::{PeerView, View},
};

/// Everything that a decision in one step may depend on.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) now: Nanos,
    pub(crate) settings: &'a Settings,
    pub(crate) state: &'a State,
    pub(crate) view: &'a View,
    pub(crate) reports: &'a BTreeMap<VoterId, Report>,
    pub(crate) detector: &'a Detector,
}

impl<'a> Context<'a> {
    pub(crate) fn me(&self) -> VoterId {
        self.settings.me
    }

    /// Whether the simulation has disabled a safety rule. This is always false in the agent.
    pub(crate) fn mutated(&self, mutation: Mutation) -> bool {
        self.settings.mutations.has(mutation)
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        self.settings.incarnation
    }

    /// Whether this machine's barrier is applied (rule 5).
    pub(crate) fn started(&self) -> bool {
        let on_record = self.state.incarnation(self.me());
        on_record == Some(self.incarnation()) || (self.mutated(Mutation::SkipBarrier) && on_record.is_some())
    }

    /// Whether the log has voters, and this machine's configuration lists each of them with the
    /// same role.
    pub(crate) fn voters_match_configuration(&self) -> bool {
        !self.state.voters.is_empty() && self.state.voters.keys().all(|voter| self.is_configured(*voter))
    }

    /// Whether this machine's configuration lists a voter with the role that it has in the log.
    pub(crate) fn is_configured(&self, voter: VoterId) -> bool {
        let role = self.settings.voters.iter().find(|(known, _)| *known == voter).map(|(_, role)| *role);
        role.is_some() && role == self.state.voters.get(&voter).map(|v| v.role)
    }

    /// Whether the log has voters and this machine is not among them, because it was removed or is
    /// not admitted yet (rule 9).
    pub(crate) fn is_non_member(&self) -> bool {
        !self.state.voters.is_empty() && !self.state.voters.contains_key(&self.me())
    }

    /// Returns the settings of the pair while the tie-breaker may have Raft's third vote. Only a
    /// fence can then establish that the other node is dead.
    pub(crate) fn pair(&self) -> Option<PairSettings> {
        if self.view.tie_breaker.third == ThirdVote::Machine { None } else { self.settings.pair }
    }

    /// Returns what operators have changed on this node, if it is alone and has applied its whole log.
    pub(crate) fn own_changes(&self) -> Option<Changes> {
        let is_current = self.started() || (self.leads() && self.state.applied >= self.view.raft.log_index);
        let alone = self.state.alone.filter(|alone| alone.node == self.me() && is_current)?;
        Some(alone.changes)
    }

    /// Whether `id` is joining a pair or leaving one behind, while the tie-breaker still has a
    /// vote.
    pub(crate) fn waits_for_tie_breaker(&self, id: VoterId) -> bool {
        self.view.tie_breaker.third != ThirdVote::Machine
            && self.state.is_joining_or_leaving(id)
            && self.state.pair().is_some()
    }

    /// Whether `id` votes in Raft elections. Before the log has voters, every member does.
    pub(crate) fn votes(&self, id: VoterId) -> bool {
        self.state.voters.is_empty() || (self.state.members().any(|v| v == id) && !self.waits_for_tie_breaker(id))
    }

    /// Returns the number of votes that elect a leader, based on the log, or on the configuration
    /// while the log has no voters.
    pub(crate) fn majority(&self) -> usize {
        if self.view.tie_breaker.mine {
            // This machine and the tie-breaker are two of three votes.
            return 1;
        }
        majority(if self.state.voters.is_empty() { self.settings.voters.len() } else { self.state.members().count() })
    }

    /// Returns the voters that count for this machine's lease.
    pub(crate) fn electorate(&self) -> Electorate {
        // A machine that does not count itself gets no lease.
        let voters = Some(self.state.electorate()).filter(|all| all & self.me().bit() != 0).unwrap_or(0);
        // Each node of a pair renews its own lease. The other node takes over only after it has
        // powered this one off.
        let own =
            self.state.keeps_own_lease() || (self.mutated(Mutation::KeepOwnLease) && self.settings.pair.is_some());
        let voters = if own { voters & self.me().bit() } else { voters };
        let mut electorate = Electorate::new(voters, self.own_lease_ns());
        if self.mutated(Mutation::CountReplaced) {
            return electorate;
        }
        for (voter, skipped) in &self.state.replaced {
            if let Some(first) = electorate.first_incarnations.get_mut(usize::from(voter.0)) {
                *first = *skipped;
            }
        }
        electorate
    }

    pub(crate) fn leads(&self) -> bool {
        self.view.raft.leader == Some(self.me())
    }

    /// Returns the newest Raft term that any reachable voter knows. The local term may be lower,
    /// because a voter that rejects a candidate for its log does not adopt the candidate's term.
    pub(crate) fn newest_term(&self) -> u64 {
        let reachable = self.others().filter(|v| self.votes(*v) && self.is_reachable(*v));
        reachable.filter_map(|v| self.peer(v)).map(|p| p.term).fold(self.view.raft.term, u64::max)
    }

    pub(crate) fn hold_ns(&self) -> Nanos {
        let skips = self.mutated(Mutation::ShortenAtOnce);
        let longest = if skips { self.state.lease_ns } else { self.state.longest_lease_ns() };
        hold::hold_ns(&self.settings.timing, longest)
    }

    /// Returns after how long without progress an agent is hung. A pause that the lease outlasts must not
    /// count, so this time grows with the hold.
    pub(crate) fn hang_timeout_ns(&self) -> Nanos {
        self.settings.timing.hang_timeout_ns + self.hold_ns() - self.settings.timing.hold_ns()
    }

    /// Returns how long a write takes on the slowest reachable member.
    pub(crate) fn write_ns(&self) -> Nanos {
        let reports = self.others().filter(|v| self.is_reachable(*v)).filter_map(|v| self.reports.get(&v));
        reports.map(|report| report.write_ns).fold(self.view.progress.write_ns, Nanos::max)
    }

    /// Extends a timeout by what slow disks and links add to a number of commits. A lease has grown by
    /// at least the round trip that it covers.
    pub(crate) fn with_commits(&self, timeout: Nanos, commits: u64) -> Nanos {
        let round_trip = self.state.lease_ns.saturating_sub(Timing::DEFAULT.lease_ns);
        // An entry may have to wait for a write that is already in progress.
        timeout + commits * (2 * self.write_ns() + round_trip)
    }

    /// Returns the duration of this machine's own lease.
    pub(crate) fn own_lease_ns(&self) -> Nanos {
        if self.is_network_pair() && !self.mutated(Mutation::LengthenUnagreed) {
            self.state.lease_ns.min(self.settings.timing.lease_ns.max(self.detector.agreed_lease.limit()))
        } else {
            self.state.lease_ns
        }
    }

    pub(crate) fn is_network_pair(&self) -> bool {
        self.pair().is_some_and(|pair| pair.uses_network())
    }

    /// Returns the limits within which the lease adapts, or `None` if it is fixed. One member with an
    /// explicit timing or an earlier version fixes it.
    pub(crate) fn adaptation(&self) -> Option<Limits> {
        let mut reports = self.state.voters.keys().filter_map(|member| self.reports.get(member));
        if !self.settings.timing.is_adaptive || reports.any(|report| report.delays.is_none()) {
            return None;
        }
        Limits::for_cluster(self.pair().is_some(), self.is_network_pair())
    }

    pub(crate) fn interval_ns(&self) -> Nanos {
        self.settings.timing.interval_ns
    }

    pub(crate) fn peer(&self, id: VoterId) -> Option<&'a PeerView> {
        self.view.peers.get(&id)
    }

    /// Returns all other configured members, whether or not they vote.
    pub(crate) fn others(&self) -> impl Iterator<Item = VoterId> {
        let me = self.me();
        self.settings.voters.iter().map(|(v, _)| *v).filter(move |v| *v != me)
    }

    /// Whether the heartbeats of `id` arrive. This machine itself is always reachable.
    pub(crate) fn is_reachable(&self, id: VoterId) -> bool {
        id == self.me() || self.peer(id).is_some_and(|p| is_reachable(self.now, p, self.hold_ns()))
    }

    /// Returns the lease duration that another member may use: the one in the log, or a longer configured one.
    pub(crate) fn assumed_lease_ns(&self) -> Nanos {
        self.settings.timing.lease_ns.max(self.state.lease_ns)
    }

    /// Whether this machine and `id` can reach each other, and the agent of `id` is not hung.
    pub(crate) fn has_contact(&self, id: VoterId) -> bool {
        self.is_reachable(id) && !self.is_hung(id) && self.peer(id).is_some_and(|p| !p.cannot_reach_me)
    }

    /// Returns when this machine's hold for `id` expires, unless it acknowledges another heartbeat
    /// first.
    pub(crate) fn hold_expires_at(&self, id: VoterId) -> Nanos {
        let unseen = PeerView::default();
        let peer = self.peer(id).unwrap_or(&unseen);
        let mut hold = self.detector.hold(id, peer);
        if peer.floor == Index::MAX {
            // Nothing is acknowledged while the floor is infinite, which does not mean that the
            // peer is unreachable.
            hold.last_acknowledged = hold.last_acknowledged.max(peer.last_seen);
        }
        self.deadline(hold.base(self.settings.mutations), self.hold_ns())
    }

    /// Returns when a timeout of length `span` that began at `since` expires. This machine's own
    /// stalls do not count.
    pub(crate) fn deadline(&self, since: Nanos, span: Nanos) -> Nanos {
        self.detector.stalls.deadline(since, span)
    }

    pub(crate) fn hold_has_expired(&self, id: VoterId) -> bool {
        id != self.me() && self.now >= self.hold_expires_at(id)
    }

    /// Returns when the progress counter of `id` will have been unchanged for too long.
    pub(crate) fn hung_at(&self, id: VoterId) -> Option<Nanos> {
        let since = self.peer(id)?.progress_changed_at.max(self.detector.history(id).resumed_at);
        Some(self.deadline(since.max(self.detector.start), self.hang_timeout_ns()))
    }

    /// Whether `id` sends heartbeats although its agent makes no progress.
    pub(crate) fn is_hung(&self, id: VoterId) -> bool {
        self.is_reachable(id) && self.hung_at(id).is_some_and(|at| self.now >= at)
    }

    /// Returns the latest report of `id`, if it is from the incarnation on record.
    pub(crate) fn report(&self, id: VoterId) -> Option<&'a Report> {
        self.reports.get(&id).filter(|r| Some(r.incarnation) == self.state.incarnation(id))
    }

    /// Whether the heartbeats of `id` arrive although its reports do not. A firewall causes this,
    /// because heartbeats are processed before netfilter. Such a voter cannot take part in a
    /// failover.
    pub(crate) fn disconnected(&self, id: VoterId) -> bool {
        let reported_at = self.detector.history(id).reported_at.max(self.detector.start);
        id != self.me() && self.is_reachable(id) && self.now >= self.deadline(reported_at, crate::reporting::OVERDUE)
    }

    /// Returns the voters that are [`Self::disconnected`].
    pub(crate) fn disconnected_mask(&self) -> u16 {
        self.others().filter(|v| self.disconnected(*v)).fold(0, |mask, v| mask | v.bit())
    }

    /// Returns what weighted checks add to the score of `id` for a group, according to its report.
    pub(crate) fn check_weight(&self, group: &GroupId, id: VoterId) -> i64 {
        self.report(id).map_or(0, |report| report.score(group))
    }

    /// Whether `id` reports that it should run the group only if no other node is better off.
    pub(crate) fn is_last_choice(&self, group: &GroupId, id: VoterId) -> bool {
        self.report(id).is_some_and(|report| report.last_choice.contains(group))
    }

    /// Whether `id` is running although its reports do not arrive here. Either its heartbeats
    /// arrive, or a third member still reaches it.
    pub(crate) fn is_hidden(&self, id: VoterId) -> bool {
        if self.is_reachable(id) {
            return self.disconnected(id);
        }
        let witnesses = self.others().filter(|other| self.is_reachable(*other));
        witnesses.filter_map(|other| self.report(other)).any(|report| report.unreachable & id.bit() == 0)
    }

    /// Returns what `id` has reported about whether the group's clients can reach it.
    pub(crate) fn evidence(&self, group: &GroupId, id: VoterId) -> Option<&'a Evidence> {
        self.report(id).map(|report| report.reachability.of(group))
    }

    pub(crate) fn finding(&self, group: &GroupId, id: VoterId) -> Finding {
        self.evidence(group, id).map(|evidence| evidence.finding).unwrap_or_default()
    }

    /// Whether there is evidence that the group's clients cannot reach `id`.
    pub(crate) fn is_cut_off(&self, group: &GroupId, id: VoterId) -> bool {
        self.evidence(group, id).is_some_and(Evidence::is_unreachable)
    }

    /// Whether any node reports a weight for the group.
    pub(crate) fn has_weighted_checks(&self, group: &GroupId) -> bool {
        self.reports.values().any(|r| r.checks.iter().any(|(of, _)| of == group))
    }

    /// Whether a group must have stopped on this node before another node may have it (rule 6).
    pub(crate) fn stops_first(&self, id: &GroupId) -> bool {
        self.view.is_gate_bypassed || self.settings.exclusive_stop_timeout(id).is_some()
    }

    /// Whether `id` holds a lease, according to the local map for this machine and to the newest
    /// heartbeat for a peer.
    pub(crate) fn holds_lease(&self, id: VoterId) -> bool {
        if id == self.me() { self.view.lease_end > self.now } else { self.peer(id).is_some_and(|p| p.holds_lease) }
    }

    /// Returns how many reachable voters, including this machine, report `id` as unreachable.
    pub(crate) fn unreachable_votes(&self, id: VoterId) -> usize {
        self.count_reports(id, |r| r.unreachable & id.bit() != 0)
    }

    /// Returns how many voters other than `id` are reachable, and could therefore promise.
    pub(crate) fn possible_promises(&self, id: VoterId) -> usize {
        self.count_reports(id, |_| true)
    }

    fn count_reports(&self, id: VoterId, predicate: impl Fn(&Report) -> bool) -> usize {
        let voters = self
            .state
            .voters
            .keys()
            .filter(|v| **v != id && self.state.count_votes([*v]) > 0 && self.is_reachable(**v));
        voters.filter(|v| self.report(**v).is_some_and(&predicate)).count()
    }

    /// Whether any voter is promising about `id` in the current round.
    pub(crate) fn promised_about(&self, id: VoterId) -> bool {
        self.state.concluded(id).is_some_and(|c| promised_about(id, c, self.state, self.reports))
    }

    /// Returns when no heartbeat of `id` will have arrived for the length of a hold. This is the
    /// test for a leader, whose heartbeats need not be acknowledged.
    pub(crate) fn heartbeat_timeout_at(&self, id: VoterId) -> Nanos {
        let seen = self.peer(id).map_or(0, |p| p.last_seen);
        self.deadline(seen.max(self.detector.start), self.hold_ns())
    }

    /// Returns the number of reachable voters, including this machine.
    pub(crate) fn reachable_voters(&self) -> usize {
        1 + self.others().filter(|v| self.votes(*v) && self.is_reachable(*v)).count()
    }

    /// Returns the voters whose hold has expired here.
    pub(crate) fn unreachable_mask(&self) -> u16 {
        self.others().filter(|v| self.hold_has_expired(*v)).fold(0, |mask, v| mask | v.bit())
    }

    /// Describes a permanent contradiction between the log and this machine's settings, if there is
    /// one.
    pub(crate) fn contradiction(&self) -> Option<String> {
        let me = self.me();
        if self.state.newest_incarnation(me).is_some_and(|i| i > self.incarnation()) {
            return Some(format!(
                "the cluster has recorded a later start of member ID {me}, so another machine uses the \
                         same ID or this data directory is an old copy; give each machine its own ID and data \
                         directory"
            ));
        }
        // A role that is replayed from before this machine's barrier may be obsolete.
        let other = self.started() && self.state.voters.get(&me).is_some_and(|s| s.role != self.settings.role);
        other.then(|| {
            format!(
                "the configured role of {} differs from its role in the cluster; correct the \
                         configuration, or remove the member (`baton member remove`) and add it again as a new \
                         machine",
                me.name()
            )
        })
    }
}
