//! The leader's part in changes of voters and lease: from the old through both to the new (docs/internals/safety.md, rule 9).
//!
//! The lease follows the configuration once all voters have the same one. Voters come and go by an operator's order.

use std::collections::BTreeSet;

use super::{
    entry::{Entry, VotersEntry},
    ids::{Index, VoterId},
    pair::ThirdVote,
    protocol::Protocol,
    settings::OrderRefused,
    situation::Situation,
    state::MembershipPhase,
    step_output::Out,
    view::PeerView,
};

/// A machine that is to vote may be this many entries behind.
const BEHIND_MAX: Index = 64;

/// Lets a voter that was admitted count once it acknowledges, and settles a change once every owner counts by it; then makes the lease
/// what the configuration says.
pub(super) fn pursue(situation: &Situation<'_>, out: &mut Out<'_>) {
    let change = situation.state.change;
    if change.open.is_some() {
        let (due, what) = match change.passing() {
            Some((voter, MembershipPhase::Joins)) => (acknowledges(situation, voter), VotersEntry::Both),
            // Until raft has its vote, what the other two decide without each other takes a fence (rule 12).
            Some((_, MembershipPhase::Comes)) if situation.state.pair().is_some() => {
                (situation.view.seat.third == ThirdVote::Machine, VotersEntry::Settled)
            }
            Some((_, MembershipPhase::Vacates)) => (situation.view.seat.third == ThirdVote::Seat, VotersEntry::Settled),
            _ => (owners(situation).all(|node| counts_by(situation, node, change.index)), VotersEntry::Settled),
        };
        if due || (situation.settings.mutations.skip_settled && what == VotersEntry::Settled) {
            out.propose(next(situation, what));
        } else {
            out.wake_at(situation.now + situation.interval_ns());
        }
        return;
    }
    let wanted = situation.settings.timing.lease_ns;
    let well = |v: &VoterId| {
        let report =
            situation.report(*v).is_some_and(|r| r.ready && r.same_configuration && r.protocol >= Protocol::RELEASED);
        situation.heard(*v) && report
    };
    let agreed = situation.agrees() && !situation.view.configuration_differs && situation.state.voters.keys().all(well);
    if wanted != situation.state.lease_ns && agreed && all_follow(situation) {
        out.propose(next(situation, VotersEntry::Lease(wanted)));
    }
}

/// Who shall vote in raft, and whether the third seat of a pair still does. A third machine takes its place once the lease of every owner
/// hangs on it: from then on the others may conclude without a fence. The seat has it back as soon as that machine vacates.
pub(super) fn raft_members(situation: &Situation<'_>) -> (BTreeSet<VoterId>, bool) {
    let (state, members) = (situation.state, situation.state.members().collect());
    let Some(pair) = state.pair() else { return (members, false) };
    let counted = || owners(situation).all(|node| counts_by(situation, node, state.change.index));
    let begun = situation.view.seat.third != ThirdVote::Seat || situation.settings.mutations.skip_settled;
    let comes = state.change.passing().is_some_and(|(_, passage)| passage == MembershipPhase::Comes);
    if comes && (begun || counted()) { (members, false) } else { (pair.into(), true) }
}

/// Whether a voter that was admitted answers the beats of all who may serve, so that no lease lapses when it begins to count. It calls
/// nobody silent for a hold after its start, so that it is asked after two.
fn acknowledges(situation: &Situation<'_>, voter: VoterId) -> bool {
    let well = |since| situation.now >= since + 2 * situation.hold_ns();
    let answers = |node: VoterId| situation.report(voter).is_some_and(|r| r.ready && r.silent & node.bit() == 0);
    situation.heard(voter)
        && situation.detector.track(voter).able_since.is_some_and(well)
        && owners(situation).all(answers)
}

/// The nodes whose gates may be open by the log: whoever comes to own something later has applied this log before.
fn owners<'a>(situation: &Situation<'a>) -> impl Iterator<Item = VoterId> + 'a {
    situation.state.groups.values().flat_map(|g| [g.owner, g.drain, g.movement.map(|m| m.to)]).flatten()
}

/// Whether the node's lease counts by what the entry at `index` says. Its beats say what its gates reflect, and the kernel side is told
/// by whom it counts before that.
fn counts_by(situation: &Situation<'_>, node: VoterId, index: Index) -> bool {
    let shows = |p: &PeerView| {
        p.gate_index >= index && situation.state.incarnation(node).is_some_and(|i| i == p.incarnation && i != 0)
    };
    node == situation.me() || situation.peer(node).is_some_and(shows)
}

/// Whether the agent of each owner lives and follows this leader. A keeper does not: a change would end the lease that it keeps.
fn all_follow(situation: &Situation<'_>) -> bool {
    let follows =
        |node| node == situation.me() || situation.peer(node).is_some_and(|p| p.leader == Some(situation.me()));
    owners(situation).all(follows)
}

fn next(situation: &Situation<'_>, what: VotersEntry) -> Entry {
    Entry::Voters { last: situation.state.change.index, what }
}

/// Proposes what an operator ordered, if it can be done now. The order is repeated for a while.
pub(super) fn carry_out(situation: &Situation<'_>, voter: VoterId, on: bool, out: &mut Out<'_>) {
    let role = situation.settings.voters.iter().find(|(v, _)| *v == voter).map(|(_, role)| *role);
    let what = match role {
        Some(role) if on => VotersEntry::Admit { voter, role },
        _ if situation.state.pair_without(voter).is_some() => VotersEntry::Vacate(voter),
        _ => VotersEntry::Remove(voter),
    };
    let timely = !matches!(what, VotersEntry::Vacate(_)) || all_follow(situation);
    if timely
        && check(situation, voter, on).is_ok()
        && situation.state.clone().apply(Index::MAX, &next(situation, what)).is_ok()
    {
        out.propose(next(situation, what));
    } else {
        out.wake_at(situation.now + situation.interval_ns());
    }
}

/// Whether a voter may be admitted or removed, as far as this machine sees.
pub(super) fn check(situation: &Situation<'_>, voter: VoterId, on: bool) -> Result<(), OrderRefused> {
    let old = |v: &&VoterId| {
        **v != voter && situation.heard(**v) && situation.report(**v).is_none_or(|r| r.protocol < Protocol::RELEASED)
    };
    if let Some(old) = situation.state.voters.keys().find(old) {
        return Err(OrderRefused::OldProgram(*old));
    }
    let joins = situation
        .state
        .change
        .passing()
        .filter(|(_, passage)| *passage == MembershipPhase::Joins)
        .map(|(joins, _)| joins);
    match (on, situation.state.voters.contains_key(&voter)) {
        (true, true) if joins == Some(voter) => Err(OrderRefused::Admission(
            voter,
            "it has already been added, and will vote once it acknowledges all active nodes; run `baton \
                     status` on it"
                .to_owned(),
        )),
        (true, true) => Err(OrderRefused::VotesAlready(voter)),
        (false, false) => Err(OrderRefused::NotAVoter(voter)),
        // It may never come to vote, and a change at a time is all there can be.
        (_, _) if joins.is_some_and(|other| other != voter) => Err(OrderRefused::Removal(format!(
            "{} was added but does not acknowledge all active nodes yet; wait, or remove it first with \
                     `baton member remove`",
            joins.unwrap_or(voter).name()
        ))),
        (false, true) => {
            if let Some(pair) = situation.state.pair_without(voter) {
                return check_vacating(situation, voter, pair);
            }
            situation.state.check_removal(voter).map_err(|why| OrderRefused::Removal(why.to_string()))?;
            if situation.state.change.open.is_some() || suffice(situation, voter) {
                return Ok(());
            }
            Err(OrderRefused::Removal(format!(
                "removing {} would leave the cluster without quorum; start the members that are down, or \
                         add a member first",
                voter.name()
            )))
        }
        (true, false) => check_admission(situation, voter),
    }
}

/// Whether two nodes can do without the third voter: from then on only a fence lets one of them go on without the other.
fn check_vacating(situation: &Situation<'_>, voter: VoterId, [a, b]: [VoterId; 2]) -> Result<(), OrderRefused> {
    let refuse = |why: String| {
        Err(OrderRefused::Removal(format!("removing {} would leave fewer than three members, {why}", voter.name())))
    };
    for (node, other) in [(a, b), (b, a)] {
        let Some(report) = situation.report(node).filter(|r| r.ready && situation.heard(node)) else {
            return refuse(format!("and {} is down; start it, or use `baton member replace`", node.name()));
        };
        if report.pairs_with & other.bit() == 0 {
            return refuse(format!(
                "and {} has no fence device for {} or has a group that uses watchdog fencing; add a \
                         member first, use `baton member replace`, or see docs/how-to/two-node-cluster.md",
                node.name(),
                other.name()
            ));
        }
    }
    if situation.heard(voter) && situation.report(voter).is_some_and(|r| r.protocol < Protocol::VACATE) {
        return Err(OrderRefused::OldProgram(voter));
    }
    situation.state.check_unneeded(voter).map_err(|why| OrderRefused::Removal(why.to_string()))
}

/// Whether those who are heard are a majority while the voter goes, and afterwards.
fn suffice(situation: &Situation<'_>, leaves: VoterId) -> bool {
    let mut state = situation.state.clone();
    let heard: Vec<VoterId> = state.voters.keys().copied().filter(|v| situation.heard(*v)).collect();
    let mut after = |index, last, what| {
        state.apply(index, &Entry::Voters { last, what }).is_ok() && state.counted(&heard) >= state.majority()
    };
    let index = situation.state.applied + 1;
    after(index, situation.state.change.index, VotersEntry::Remove(leaves))
        && after(index + 1, index, VotersEntry::Settled)
}

fn check_admission(situation: &Situation<'_>, voter: VoterId) -> Result<(), OrderRefused> {
    let refuse = |why: &str| Err(OrderRefused::Admission(voter, why.to_owned()));
    if !situation.settings.voters.iter().any(|(v, _)| *v == voter) {
        return Err(OrderRefused::UnknownVoter(voter));
    }
    let report = if voter == situation.me() { None } else { situation.reports.get(&voter) };
    match report {
        _ if situation.view.configuration_differs => refuse(
            "this machine's configuration differs from the majority's; use the same configuration on all \
                     members",
        ),
        _ if !situation.heard(voter) => refuse("it is unreachable; start its agent and check the agent log"),
        None => refuse("it has not sent a status report yet; try again shortly on another member"),
        Some(r) if r.protocol < Protocol::RELEASED => refuse("it runs an older version of Baton; upgrade it"),
        Some(r) if !r.same_configuration => {
            refuse("its configuration differs from the other members'; use the same configuration on all members")
        }
        Some(r) if r.applied + BEHIND_MAX < situation.state.applied => {
            refuse("it has not caught up with the Raft log yet; try again shortly")
        }
        Some(_) => Ok(()),
    }
}
