//! Everything that a decision may look at, in one place: the state, the view, the reports, and what follows from them.

use std::collections::BTreeMap;

use super::{
    command::Electorate,
    detector::{Detector, heard, promised_about},
    ids::{GroupId, Incarnation, Index, Nanos, VoterId},
    lease,
    message::Report,
    pair::{PairSettings, ThirdVote},
    settings::Settings,
    state::State,
    timing::majority,
    view::{PeerView, View},
};

/// The world as one step of the core sees it.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) now: Nanos,
    pub(super) settings: &'a Settings,
    pub(super) state: &'a State,
    pub(super) view: &'a View,
    pub(super) reports: &'a BTreeMap<VoterId, Report>,
    pub(super) detector: &'a Detector,
}

impl<'a> Situation<'a> {
    pub(super) fn me(&self) -> VoterId {
        self.settings.me
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.settings.incarnation
    }

    /// Whether the own barrier is applied (rule 5).
    pub(super) fn started(&self) -> bool {
        let on_record = self.state.incarnation(self.me());
        on_record == Some(self.incarnation()) || (self.settings.mutations.skip_barrier && on_record.is_some())
    }

    /// Whether the log has voters, and this machine's configuration names each of them as it is.
    pub(super) fn agrees(&self) -> bool {
        !self.state.voters.is_empty() && self.state.voters.keys().all(|voter| self.names(*voter))
    }

    /// Whether this machine's configuration names a voter, in the role that it has in the log.
    pub(super) fn names(&self, voter: VoterId) -> bool {
        let role = self.settings.voters.iter().find(|(known, _)| *known == voter).map(|(_, role)| *role);
        role.is_some() && role == self.state.voters.get(&voter).map(|v| v.role)
    }

    /// Whether the log has voters, and this machine is none of them: it was removed, or not admitted yet (rule 9).
    pub(super) fn outside(&self) -> bool {
        !self.state.voters.is_empty() && !self.state.voters.contains_key(&self.me())
    }

    /// The other one of two machines, as long as raft's third vote may be the seat's: only a fence tells then that it is dead.
    pub(super) fn pair(&self) -> Option<PairSettings> {
        self.settings.pair.filter(|_| self.view.seat.third != ThirdVote::Machine)
    }

    /// Whether `id` comes to a pair or leaves one behind, and the seat has a vote meanwhile.
    pub(super) fn waits_for_seat(&self, id: VoterId) -> bool {
        self.view.seat.third != ThirdVote::Machine && self.state.passes(id) && self.state.pair().is_some()
    }

    /// Whether `id` votes on leaders: by the log, or by the configuration as long as there is no log.
    pub(super) fn votes(&self, id: VoterId) -> bool {
        self.state.voters.is_empty() || (self.state.members().any(|v| v == id) && !self.waits_for_seat(id))
    }

    /// How many voters elect a leader: by the log, or by the configuration as long as there is no log.
    pub(super) fn majority(&self) -> usize {
        if self.view.seat.mine {
            // This machine and the third seat are two of three.
            return 1;
        }
        majority(if self.state.voters.is_empty() { self.settings.voters.len() } else { self.state.members().count() })
    }

    /// By whom this machine's lease counts.
    pub(super) fn electorate(&self) -> Electorate {
        // Who does not count itself has no lease.
        let voters = Some(self.state.electorate()).filter(|all| all & self.me().bit() != 0).unwrap_or(0);
        // Of two machines each keeps its own lease: the other takes nothing over before it has switched off the power here.
        let own =
            self.state.keeps_own_lease() || (self.settings.mutations.keep_own_lease && self.settings.pair.is_some());
        let voters = if own { voters & self.me().bit() } else { voters };
        Electorate { voters, lease_ns: self.state.lease_ns }
    }

    pub(super) fn leads(&self) -> bool {
        self.view.raft.leader == Some(self.me())
    }

    /// The newest term of raft that any voter is heard to know. Raft here may be behind: who refuses a vote for the candidate's log does
    /// not take its term.
    pub(super) fn newest_term(&self) -> u64 {
        let heard = self.others().filter(|v| self.votes(*v) && self.heard(*v));
        heard.filter_map(|v| self.peer(v)).map(|p| p.term).fold(self.view.raft.term, u64::max)
    }

    pub(super) fn hold_ns(&self) -> Nanos {
        let skips = self.settings.mutations.shorten_at_once;
        let longest = if skips { self.state.lease_ns } else { self.state.longest_lease_ns() };
        lease::hold_ns(&self.settings.timing, longest)
    }

    pub(super) fn interval_ns(&self) -> Nanos {
        self.settings.timing.interval_ns
    }

    pub(super) fn peer(&self, id: VoterId) -> Option<&'a PeerView> {
        self.view.peers.get(&id)
    }

    /// All other machines of the configuration, whether they vote or not.
    pub(super) fn others(&self) -> impl Iterator<Item = VoterId> {
        let me = self.me();
        self.settings.voters.iter().map(|(v, _)| *v).filter(move |v| *v != me)
    }

    /// Whether beats of `id` arrive; always true of this machine itself.
    pub(super) fn heard(&self, id: VoterId) -> bool {
        id == self.me() || self.peer(id).is_some_and(|p| heard(self.now, p, self.hold_ns()))
    }

    /// Whether this machine and another hear each other, and the agent there works.
    pub(super) fn contact(&self, id: VoterId) -> bool {
        self.heard(id) && !self.wedged(id) && self.peer(id).is_some_and(|p| !p.misses_me)
    }

    /// When this machine's hold on `id` ends, unless an acknowledgement comes first.
    pub(super) fn silent_at(&self, id: VoterId) -> Nanos {
        let unseen = PeerView::default();
        let peer = self.peer(id).unwrap_or(&unseen);
        let m = &self.settings.mutations;
        let mut hold = self.detector.hold(id, peer);
        if peer.floor == Index::MAX {
            // Nothing is acknowledged under an infinite floor; that alone is no sign of silence.
            hold.last_acknowledged = hold.last_acknowledged.max(peer.last_seen);
        }
        self.deadline(hold.base(m), self.hold_ns())
    }

    /// When a timeout of length `span` that began at `since` expires. This machine's own stalls do not count.
    pub(super) fn deadline(&self, since: Nanos, span: Nanos) -> Nanos {
        self.detector.stalls.deadline(since, span)
    }

    /// Whether this machine's hold on `id` is over.
    pub(super) fn silent(&self, id: VoterId) -> bool {
        id != self.me() && self.now >= self.silent_at(id)
    }

    /// When `id`'s token of progress will have stood still for too long.
    pub(super) fn wedged_at(&self, id: VoterId) -> Option<Nanos> {
        let peer = self.peer(id)?;
        Some(self.deadline(peer.token_since.max(self.detector.start), self.settings.timing.wedge_ns))
    }

    /// Whether `id` beats on although its agent makes no progress.
    pub(super) fn wedged(&self, id: VoterId) -> bool {
        self.heard(id) && self.wedged_at(id).is_some_and(|at| self.now >= at)
    }

    /// The newest report of `id` in the incarnation that the log knows.
    pub(super) fn report(&self, id: VoterId) -> Option<&'a Report> {
        self.reports.get(&id).filter(|r| Some(r.incarnation) == self.state.incarnation(id))
    }

    /// Whether the heartbeats of `id` arrive although its reports do not. A firewall causes this,
    /// because heartbeats are processed before netfilter. Such a voter cannot take part in a failover.
    pub(super) fn disconnected(&self, id: VoterId) -> bool {
        let reported_at = self.detector.track(id).reported_at.max(self.detector.start);
        id != self.me() && self.heard(id) && self.now >= self.deadline(reported_at, super::reporting::OVERDUE)
    }

    /// The voters that are [`Self::disconnected`].
    pub(super) fn disconnected_mask(&self) -> u16 {
        self.others().filter(|v| self.disconnected(*v)).fold(0, |mask, v| mask | v.bit())
    }

    /// What checks say about a node as the owner of a group, by its own report.
    pub(super) fn checks(&self, group: &GroupId, id: VoterId) -> i64 {
        let report = self.report(id);
        report.and_then(|r| r.checks.iter().find(|(of, _)| of == group)).map_or(0, |(_, weight)| *weight)
    }

    /// Whether checks say anything about any node as the owner of a group.
    pub(super) fn weighed(&self, group: &GroupId) -> bool {
        self.reports.values().any(|r| r.checks.iter().any(|(of, _)| of == group))
    }

    /// Whether `id` holds a lease: this machine by its own map, a peer by its newest beat.
    pub(super) fn holds_lease(&self, id: VoterId) -> bool {
        if id == self.me() { self.view.lease_end > self.now } else { self.peer(id).is_some_and(|p| p.holds_lease) }
    }

    /// How many voters, this machine included, are heard here and say that `id` is silent.
    pub(super) fn silent_votes(&self, id: VoterId) -> usize {
        self.reports_of(id, |r| r.silent & id.bit() != 0)
    }

    /// How many voters other than `id` are heard here: only they can promise.
    pub(super) fn reachable(&self, id: VoterId) -> usize {
        self.reports_of(id, |_| true)
    }

    fn reports_of(&self, id: VoterId, says: impl Fn(&Report) -> bool) -> usize {
        let voters = self.state.voters.keys().filter(|v| **v != id && self.state.counted([*v]) > 0 && self.heard(**v));
        voters.filter(|v| self.report(**v).is_some_and(&says)).count()
    }

    /// Whether somebody promises about `id` in the present round.
    pub(super) fn promised_about(&self, id: VoterId) -> bool {
        self.state.concluded(id).is_some_and(|c| promised_about(id, c, self.state, self.reports))
    }

    /// When `id` will not have been heard for a hold: the measure for a leader, whose beats need not be acknowledged.
    pub(super) fn unheard_at(&self, id: VoterId) -> Nanos {
        let seen = self.peer(id).map_or(0, |p| p.last_seen);
        self.deadline(seen.max(self.detector.start), self.hold_ns())
    }

    /// How many voters are heard, this machine included.
    pub(super) fn heard_voters(&self) -> usize {
        1 + self.others().filter(|v| self.votes(*v) && self.heard(*v)).count()
    }

    /// The voters whose hold here is over.
    pub(super) fn silent_mask(&self) -> u16 {
        self.others().filter(|v| self.silent(*v)).fold(0, |mask, v| mask | v.bit())
    }

    /// What in the log contradicts what this machine was started with, in a way that no waiting mends.
    pub(super) fn contradiction(&self) -> Option<String> {
        let me = self.me();
        if self.state.newest_incarnation(me).is_some_and(|i| i > self.incarnation()) {
            return Some(format!(
                "the cluster has recorded a later start of member ID {me}, so another machine uses the \
                         same ID or this data directory is an old copy; give each machine its own ID and data \
                         directory"
            ));
        }
        // What is replayed from before the own barrier may be long over.
        let other = self.started() && self.state.voters.get(&me).is_some_and(|s| s.role != self.settings.role);
        other.then(|| {
            format!(
                "the configured role of {} differs from its role in the cluster; correct the \
                         configuration, or remove the member (`baton member remove`) and add it again with a new \
                         ID",
                me.name()
            )
        })
    }
}
