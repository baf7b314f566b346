//! The leader's rounds: when it asks for promises about a node, and what it concludes (docs/internals/safety.md, rules 3 and 4).

use std::collections::BTreeMap;

use super::{
    command::{Command, Fact},
    entry::{Cause, Entry, Verdict},
    ids::{GroupId, Incarnation, Index, MILLISECOND, Nanos, VoterId},
    message::Message,
    placement::{
        self, Wait,
        world::{Failback, Halt},
    },
    promises::{self, Promises},
    situation::Situation,
    state::GroupState,
    step_output::Out,
};

#[cfg(test)]
mod tests;

/// An owner that this core has never heard is given this long to come up after the core's start, so that a start of the
/// whole cluster does not move every group to whoever came up first.
pub(super) const SETTLE: Nanos = 2_000 * MILLISECOND;
/// A round that has not got its promises within this many holds is given up if its node is well by then.
const PATIENCE_HOLDS: u64 = 4;
/// The least pause between two requests for the same promise.
const ASK_AGAIN_MIN: Nanos = 5 * MILLISECOND;

/// The rounds that this machine leads.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    open: BTreeMap<VoterId, Round>,
    /// Promises that no round here asked for, and since when they have been known.
    strays: BTreeMap<VoterId, Nanos>,
}

#[derive(Debug)]
struct Round {
    last: Index,
    cause: Cause,
    began: Nanos,
    ask_at: Nanos,
    promised: BTreeMap<VoterId, Incarnation>,
}

impl Rounds {
    /// Whether a round is open.
    pub(super) fn any(&self) -> bool {
        !self.open.is_empty()
    }

    /// A promise arrived. Those of another round, or of an incarnation that the log does not know, are left out.
    pub(super) fn promise(
        &mut self,
        situation: &Situation<'_>,
        voter: VoterId,
        node: VoterId,
        last: Index,
        incarnation: Incarnation,
    ) -> Option<Fact> {
        let m = &situation.settings.mutations;
        let round = self.open.get_mut(&node)?;
        let of_this_round = round.last == last || m.skip_promise_index_check;
        if !of_this_round || !promises::counts(situation.state, node, voter, incarnation, m.skip_barrier) {
            return None;
        }
        let fresh = round.promised.insert(voter, incarnation) != Some(incarnation);
        fresh.then_some(Fact::Promised(node, voter))
    }

    /// Opens, pursues and ends rounds. Does nothing, and forgets everything, while another machine leads.
    pub(super) fn step(&mut self, situation: &Situation<'_>, promises: &mut Promises, out: &mut Out<'_>) {
        // Of two machines nobody promises: the other is fenced (rule 12).
        if !situation.leads() || !situation.started() || situation.state.pair().is_some() {
            self.open.clear();
            self.strays.clear();
            return;
        }
        self.open.retain(|node, round| situation.state.concluded(*node) == Some(round.last));
        let any = situation.settings.mutations.skip_barrier;
        for (node, round) in &mut self.open {
            // A voter that has restarted since no longer knows of its promise.
            let counts = |v: &VoterId, i: &Incarnation| promises::counts(situation.state, *node, *v, *i, any);
            round.promised.retain(|v, i| counts(v, i));
        }
        for &node in situation.state.voters.keys() {
            if !self.open.contains_key(&node)
                && let Some(cause) = grounds(situation, node, out)
                && let Some(last) = situation.state.concluded(node)
            {
                let round =
                    Round { last, cause, began: situation.now, ask_at: situation.now, promised: BTreeMap::new() };
                self.open.insert(node, round);
                out.record(Fact::RoundBegan(node, cause));
            }
        }
        for (&node, round) in &mut self.open {
            round.pursue(situation, node, promises, out);
        }
        self.end_strays(situation, out);
    }

    /// Promises without a round (a former leader's, or a late request) keep floors infinite: once the node is well they are
    /// made void. If it is not well, there will be grounds for a round.
    fn end_strays(&mut self, situation: &Situation<'_>, out: &mut Out<'_>) {
        for &node in situation.state.voters.keys() {
            if self.open.contains_key(&node) || !situation.promised_about(node) {
                self.strays.remove(&node);
                continue;
            }
            let since = *self.strays.entry(node).or_insert(situation.now);
            let at = since + situation.hold_ns();
            out.wake_at(at);
            if situation.now >= at && well(situation, node) {
                conclude_alive(situation, node, out);
            }
        }
    }
}

impl Round {
    fn pursue(&mut self, situation: &Situation<'_>, node: VoterId, promises: &mut Promises, out: &mut Out<'_>) {
        let owns = situation.state.owns_any(node);
        if owns && situation.state.counted(self.promised.keys()) >= situation.state.majority() {
            if out.propose(self.conclusion(situation, node)) {
                out.record(Fact::ConclusionProposed(node));
            }
            return;
        }
        let patience_ends = self.began + PATIENCE_HOLDS * situation.hold_ns();
        out.wake_at(patience_ends);
        if !owns || (situation.now >= patience_ends && well(situation, node)) {
            conclude_alive(situation, node, out);
            return;
        }
        if situation.now >= self.ask_at {
            self.ask_at = situation.now + ASK_AGAIN_MIN.max(2 * situation.interval_ns());
            if !self.promised.contains_key(&situation.me()) {
                promises.ask(situation.me(), node, self.last);
            }
            for to in situation
                .others()
                .filter(|v| *v != node && situation.state.counted([v]) > 0 && !self.promised.contains_key(v))
            {
                out.push(Command::Send { to, message: Message::AskPromise { node, last: self.last } });
            }
        }
        out.wake_at(self.ask_at);
    }

    /// The conclusion with the new owners in it, so that no second entry is needed.
    fn conclusion(&self, situation: &Situation<'_>, node: VoterId) -> Entry {
        // Whoever has another owner, or none, is none of this conclusion's business.
        let others = |_: &GroupId, g: &GroupState| (g.owner != Some(node)).then_some(Halt::Round);
        let plan = placement::plan(&placement::gather(situation, Some(node), others, |_| Failback::Off));
        let mut given: BTreeMap<GroupId, VoterId> = BTreeMap::new();
        for step in plan.steps.into_iter().filter(|s| s.from.is_none()) {
            // What has to wait is given to somebody later, by the leader_duties.
            let here = |w: &Wait| matches!(w, Wait::Partner(p) if given.get(p) == step.to.as_ref());
            if let Some(to) = step.to.filter(|_| step.waits.iter().all(here)) {
                given.insert(step.group, to);
            }
        }
        let mut moves = Vec::new();
        for (id, group) in situation.state.concerned(node) {
            let to = if group.owner == Some(node) { given.get(id).copied() } else { group.owner };
            moves.push((id.clone(), group.epoch, to));
        }
        let promised = self.promised.iter().map(|(v, i)| (*v, *i)).collect();
        Entry::Conclude { node, last: self.last, promised, verdict: Verdict::Lost { moves, cause: self.cause } }
    }
}

/// The reason to begin a round about `node`, if there is one. A round is begun only where it can end.
fn grounds(situation: &Situation<'_>, node: VoterId, out: &mut Out<'_>) -> Option<Cause> {
    if node == situation.me()
        || !situation.state.owns_any(node)
        || situation.reachable(node) < situation.state.majority()
    {
        return None;
    }
    let track = situation.detector.track(node);
    let settled = situation.detector.start + SETTLE;
    if !track.seen && situation.now < settled {
        out.wake_at(settled);
        return None;
    }
    if situation.silent(node) && situation.silent_votes(node) >= situation.state.majority() {
        return Some(Cause::Silent);
    }
    if !situation.heard(node) {
        return None;
    }
    let due = |at: Nanos, out: &mut Out<'_>| {
        out.wake_at(at);
        situation.now >= at
    };
    if let Some(at) = situation.wedged_at(node)
        && due(at, out)
    {
        return Some(Cause::Wedged);
    }
    if misses_a_takeover(situation, node) {
        return Some(Cause::Wedged);
    }
    if let Some(at) = no_lease_at(situation, node)
        && due(at, out)
    {
        return Some(Cause::NoLease);
    }
    if let Some(since) = track.unknown_since
        && due(since + situation.settings.timing.wedge_ns, out)
    {
        return Some(Cause::Restart);
    }
    None
}

/// Whether `node` was given a group but cannot apply that entry because its disk hangs, while another node could serve the group.
///
/// A disk shows that it hangs only at the next write, which may be this very entry.
fn misses_a_takeover(situation: &Situation<'_>, node: VoterId) -> bool {
    let Some(report) = situation.report(node).filter(|report| report.disk_hangs) else { return false };
    situation.settings.groups.iter().any(|settings| {
        let group = situation.state.groups.get(&settings.id);
        group.is_some_and(|group| group.owner == Some(node) && group.since > report.applied)
            && situation.state.voters.keys().any(|other| placement::fit(situation, settings, *other))
    })
}

/// When beats will have said for long enough that `node` holds no lease. A lease that merely lapsed comes back with the next
/// acknowledged beat, so two beats must say so; and a node that has just become able to earn one gets a lease's time for it.
pub(super) fn no_lease_at(situation: &Situation<'_>, node: VoterId) -> Option<Nanos> {
    let track = situation.detector.track(node);
    let lease_ns = situation.settings.timing.lease_ns;
    let said = situation.deadline(track.no_lease_since?, (lease_ns / 2).max(2 * situation.interval_ns()));
    let able = track.able_since? + if track.held_lease { 0 } else { lease_ns };
    Some(said.max(able).max(track.concluded_at + lease_ns + 2 * situation.interval_ns()))
}

/// Whether `node` shows nothing that would be grounds for a round, as far as that can be seen while floors are infinite.
fn well(situation: &Situation<'_>, node: VoterId) -> bool {
    situation.heard(node) && !situation.wedged(node) && !misses_a_takeover(situation, node)
}

fn conclude_alive(situation: &Situation<'_>, node: VoterId, out: &mut Out<'_>) {
    if let Some(last) = situation.state.concluded(node) {
        out.propose(Entry::Conclude { node, last, promised: Vec::new(), verdict: Verdict::Alive });
    }
}
