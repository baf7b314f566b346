//! The leader's part in changes of the membership and the lease duration (docs/internals/safety.md,
//! rule 9).
//!
//! The lease duration adapts, or follows the configuration once all voters have the same one. Voters
//! join and leave at an operator's request.

use std::collections::BTreeSet;

use crate::{
    adaptation::{self, Limits},
    admin::entries::NextEntry,
    entry::{Entry, VotersEntry},
    ids::{Index, VoterId},
    message::Report,
    mutations::Mutation,
    pair::ThirdVote,
    protocol::Protocol,
    refusal::Refusal,
    settings::RequestRefused,
    state::MembershipPhase,
    step::{context::Context, output::StepOutput},
    view::PeerView,
};

/// The maximum number of entries by which a machine may lag when it is admitted.
const LAG_MAX: Index = 64;

/// Advances the open change. An admitted voter begins to count once it acknowledges heartbeats, and
/// a change is settled once every owner has applied it. If no change is open, this proposes the
/// lease duration that the cluster should have.
pub(crate) fn advance_change(ctx: &Context<'_>, out: &mut StepOutput<'_>) {
    let change = ctx.state.change;
    if change.open.is_some() {
        let (due, what) = match change.changing_voter() {
            Some((_, MembershipPhase::Admitted)) if may_have_rival(ctx) => return,
            Some((voter, MembershipPhase::Admitted)) => (acknowledges(ctx, voter), VotersEntry::Both),
            Some((_, MembershipPhase::Retiring)) => {
                (owners(ctx).all(|node| has_applied_to_gate(ctx, node, change.index)), VotersEntry::Both)
            }
            Some((voter, MembershipPhase::Replacing)) if ctx.state.is_vacant(voter) => {
                // The machine may take days to arrive, and its barrier causes the next step.
                return;
            }
            // Until the third voter has its Raft vote, each of the other two needs a fence to
            // continue without the other (rule 12).
            Some((_, MembershipPhase::Joining)) if ctx.state.pair().is_some() => {
                (ctx.view.tie_breaker.third == ThirdVote::Machine, VotersEntry::Settled)
            }
            Some((_, MembershipPhase::Vacating)) => {
                (ctx.view.tie_breaker.third == ThirdVote::TieBreaker, VotersEntry::Settled)
            }
            // Either node may take over without applying another entry (rule 15).
            None if ctx.is_network_pair() => {
                if ctx.state.alone.is_some() {
                    return;
                }
                let mut nodes = ctx.state.voters.keys();
                (nodes.all(|node| has_applied_to_gate(ctx, *node, change.index)), VotersEntry::Settled)
            }
            _ => (owners(ctx).all(|node| has_applied_to_gate(ctx, node, change.index)), VotersEntry::Settled),
        };
        if due || (ctx.mutated(Mutation::SkipSettled) && what == VotersEntry::Settled) {
            out.propose(change_entry(ctx, what));
        } else {
            out.wake_at(ctx.now + ctx.interval_ns());
        }
        return;
    }
    match ctx.adaptation() {
        Some(limits) => adapt_lease(ctx, limits, out),
        None => follow_configured_lease(ctx, out),
    }
}

fn adapt_lease(ctx: &Context<'_>, limits: Limits, out: &mut StepOutput<'_>) {
    let Some(choice) = adaptation::proposal(ctx, limits) else { return };
    // A change restarts every hold, so it would delay the failover of a dead owner.
    let is_running = |node: VoterId| ctx.is_reachable(node) && !ctx.is_hung(node);
    let has_reported = |member: &VoterId| !ctx.is_reachable(*member) || ctx.reports.contains_key(member);
    if owners(ctx).all(is_running) && ctx.state.voters.keys().all(has_reported) && ctx.state.alone.is_none() {
        let what = VotersEntry::Lease(choice.lease_ns);
        out.propose(Entry::Voters { last: ctx.state.change.index, what, reason: choice.reason });
    }
}

fn follow_configured_lease(ctx: &Context<'_>, out: &mut StepOutput<'_>) {
    let wanted = ctx.settings.timing.lease_ns;
    let healthy = |v: &VoterId| {
        let report =
            ctx.report(*v).is_some_and(|r| r.ready && r.same_configuration && r.protocol >= Protocol::RELEASED);
        ctx.is_reachable(*v) && report
    };
    let agreed =
        ctx.voters_match_configuration() && !ctx.view.configuration_differs && ctx.state.voters.keys().all(healthy);
    if wanted != ctx.state.lease_ns && agreed && all_owners_know_leader(ctx) {
        out.propose(change_entry(ctx, VotersEntry::Lease(wanted)));
    }
}

/// Returns the machines that should vote in Raft, and whether the tie-breaker of a pair should vote
/// too.
///
/// A third machine replaces the tie-breaker once every owner's lease is counted by all three. From
/// then on, the others may conclude without a fence. The tie-breaker gets its vote back as soon as
/// that machine vacates.
pub(crate) fn raft_members(ctx: &Context<'_>) -> (BTreeSet<VoterId>, bool) {
    let (state, members) = (ctx.state, ctx.state.members().collect());
    let Some(pair) = state.pair() else { return (members, false) };
    let counted = || owners(ctx).all(|node| has_applied_to_gate(ctx, node, state.change.index));
    let begun = ctx.view.tie_breaker.third != ThirdVote::TieBreaker || ctx.mutated(Mutation::SkipSettled);
    let comes = state.change.changing_voter().is_some_and(|(_, phase)| phase == MembershipPhase::Joining);
    if comes && (begun || (counted() && !may_have_rival(ctx))) { (members, false) } else { (pair.into(), true) }
}

/// Whether the other node of a network pair may be running alone too. Its log could never be reconciled with that
/// of three members (rule 15).
fn may_have_rival(ctx: &Context<'_>) -> bool {
    ctx.is_network_pair() && (ctx.state.alone.is_some() || ctx.view.tie_breaker.mine)
}

/// Whether an admitted voter acknowledges the heartbeats of all nodes that may be serving, so that
/// no lease expires when it begins to count. It reports no node as unreachable for one hold after
/// its start, so this waits for two holds.
fn acknowledges(ctx: &Context<'_>, voter: VoterId) -> bool {
    let healthy = |since| ctx.now >= since + 2 * ctx.hold_ns();
    let answers = |node: VoterId| ctx.report(voter).is_some_and(|r| r.ready && r.unreachable & node.bit() == 0);
    ctx.is_reachable(voter)
        && ctx.detector.history(voter).lease_possible_since.is_some_and(healthy)
        && owners(ctx).all(answers)
}

/// Returns the nodes whose gates may be open according to the log. A node that becomes an owner
/// later has applied this log by then.
fn owners<'a>(ctx: &Context<'a>) -> impl Iterator<Item = VoterId> + 'a {
    ctx.state.groups.values().flat_map(|g| [g.owner, g.drain, g.movement.map(|m| m.to)]).flatten()
}

/// Whether the node's lease is based on the entry at `index`. Its heartbeats carry its gate index,
/// and it passes the electorate to its BPF programs before it publishes that index.
fn has_applied_to_gate(ctx: &Context<'_>, node: VoterId, index: Index) -> bool {
    let shows = |p: &PeerView| {
        p.gate_index >= index && ctx.state.incarnation(node).is_some_and(|i| i == p.incarnation && i != 0)
    };
    node == ctx.me() || ctx.peer(node).is_some_and(shows)
}

/// Whether the agent of every owner is running and follows the leader. A restart helper does not,
/// and a change would end the lease that it maintains.
fn all_owners_know_leader(ctx: &Context<'_>) -> bool {
    let follows = |node| node == ctx.me() || ctx.peer(node).is_some_and(|p| p.leader == ctx.view.raft.leader);
    owners(ctx).all(follows)
}

fn change_entry(ctx: &Context<'_>, what: VotersEntry) -> Entry {
    Entry::Voters { last: ctx.state.change.index, what, reason: None }
}

/// Returns the entry that admits or removes a voter, if that is possible now.
pub(crate) fn voting_entry(ctx: &Context<'_>, voter: VoterId, on: bool) -> Option<NextEntry> {
    if let Some(entry) = abandon_replacement(ctx) {
        return Some(entry);
    }
    let role = ctx.settings.voters.iter().find(|(v, _)| *v == voter).map(|(_, role)| *role);
    let what = match role {
        Some(role) if on => VotersEntry::Admit { voter, role },
        _ if ctx.state.pair_without(voter).is_some() => VotersEntry::Vacate(voter),
        _ => VotersEntry::Remove(voter),
    };
    let timely = !matches!(what, VotersEntry::Vacate(_)) || all_owners_know_leader(ctx);
    let entry = change_entry(ctx, what);
    (timely && ctx.state.clone().apply(Index::MAX, &entry).is_ok()).then_some(NextEntry::Final(entry))
}

/// Returns the entry that retires a voter's machine, if that is possible now.
pub(crate) fn replacement_entry(ctx: &Context<'_>, voter: VoterId) -> Option<NextEntry> {
    if ctx.state.being_replaced() != Some(voter)
        && let Some(entry) = abandon_replacement(ctx)
    {
        return Some(entry);
    }
    ctx.state.check_replacement(voter).ok()?;
    Some(NextEntry::Final(change_entry(ctx, VotersEntry::Replace(voter))))
}

/// Ends a replacement that waits for its machine, to make way for another change. The voter then
/// counts as down, as it did before.
fn abandon_replacement(ctx: &Context<'_>) -> Option<NextEntry> {
    let is_waiting = matches!(ctx.state.change.changing_voter(), Some((_, MembershipPhase::Replacing)));
    is_waiting.then(|| NextEntry::Preparation(change_entry(ctx, VotersEntry::Settled)))
}

/// Checks whether a voter's machine may be retired, based on this machine's view.
pub(crate) fn validate_replacement(ctx: &Context<'_>, voter: VoterId) -> Result<(), RequestRefused> {
    let mut others = ctx.state.voters.keys().copied().filter(|v| *v != voter && ctx.is_reachable(*v));
    if let Some(old) = others.find(|v| ctx.report(*v).is_none_or(|r| r.protocol < Protocol::REVISIONS)) {
        return Err(RequestRefused::OldVersion(old));
    }
    if ctx.is_reachable(voter) && !ctx.state.is_vacant(voter) {
        return Err(RequestRefused::Removal(format!(
            "{} is running, so it cannot be replaced; stop its agent first",
            voter.name()
        )));
    }
    match ctx.state.check_replacement(voter) {
        // The command waits for the open change.
        Ok(()) | Err(Refusal::ChangeOpen) => Ok(()),
        Err(why) => Err(RequestRefused::Removal(why.to_string())),
    }
}

/// Checks whether a voter may be admitted or removed, based on this machine's view.
pub(crate) fn validate_change(ctx: &Context<'_>, voter: VoterId, on: bool) -> Result<(), RequestRefused> {
    let old = |v: &&VoterId| {
        **v != voter && ctx.is_reachable(**v) && ctx.report(**v).is_none_or(|r| r.protocol < Protocol::RELEASED)
    };
    if let Some(old) = ctx.state.voters.keys().find(old) {
        return Err(RequestRefused::OldVersion(*old));
    }
    let joins = ctx
        .state
        .change
        .changing_voter()
        .filter(|(_, phase)| *phase == MembershipPhase::Admitted)
        .map(|(joins, _)| joins);
    match (on, ctx.state.voters.contains_key(&voter)) {
        (true, true) if joins == Some(voter) => Err(RequestRefused::Admission(
            voter,
            "it has already been added, and will vote once it acknowledges all active nodes; run `baton \
                     status` on it"
                .to_owned(),
        )),
        (true, true) => Err(RequestRefused::AlreadyAVoter(voter)),
        (true, false) if may_have_rival(ctx) => Err(RequestRefused::Admission(
            voter,
            "one node of the pair is running alone; start or replace the other node, and wait until it has rejoined"
                .to_owned(),
        )),
        (false, false) => Err(RequestRefused::NotAVoter(voter)),
        // The admitted voter may never become ready, and only one change can be open at a time.
        (_, _) if joins.is_some_and(|other| other != voter) => Err(RequestRefused::Removal(format!(
            "{} was added but does not acknowledge all active nodes yet; wait, or remove it first with \
                     `baton member remove`",
            joins.unwrap_or(voter).name()
        ))),
        (false, true) => {
            if let Some(pair) = ctx.state.pair_without(voter) {
                return check_vacating(ctx, voter, pair);
            }
            ctx.state.check_removal(voter).map_err(|why| RequestRefused::Removal(why.to_string()))?;
            if ctx.state.change.open.is_some() || keeps_quorum(ctx, voter) {
                return Ok(());
            }
            Err(RequestRefused::Removal(format!(
                "removing {} would leave the cluster without quorum; start the members that are down, or \
                         add a member first",
                voter.name()
            )))
        }
        (true, false) => check_admission(ctx, voter),
    }
}

/// Checks whether two nodes can run without the third voter. Afterward, one can continue without
/// the other only by fencing it, or with the network as its tie-breaker.
fn check_vacating(ctx: &Context<'_>, voter: VoterId, [a, b]: [VoterId; 2]) -> Result<(), RequestRefused> {
    let refuse = |why: String| {
        Err(RequestRefused::Removal(format!("removing {} would leave fewer than three members, {why}", voter.name())))
    };
    for (node, other) in [(a, b), (b, a)] {
        let Some(report) = ctx.report(node).filter(|r| r.ready && ctx.is_reachable(node)) else {
            return refuse(format!("and {} is down; start it, or use `baton member replace`", node.name()));
        };
        if report.pairs_with & other.bit() == 0 {
            return refuse(format!(
                "and {} has no fence device for {} or has a group that uses watchdog fencing; add a \
                 member first, use `baton member replace`, or set `tie_breaker = \"network\"` \
                 (docs/operations/members.md)",
                node.name(),
                other.name()
            ));
        }
    }
    if ctx.is_reachable(voter) && ctx.report(voter).is_some_and(|r| r.protocol < Protocol::VACATE) {
        return Err(RequestRefused::OldVersion(voter));
    }
    ctx.state.check_unneeded(voter).map_err(|why| RequestRefused::Removal(why.to_string()))
}

/// Whether the reachable voters are a majority both during and after the removal.
fn keeps_quorum(ctx: &Context<'_>, leaves: VoterId) -> bool {
    let mut state = ctx.state.clone();
    let reachable: Vec<VoterId> = state.voters.keys().copied().filter(|v| ctx.is_reachable(*v)).collect();
    let mut after = |index, last, what| {
        state.apply(index, &Entry::Voters { last, what, reason: None }).is_ok()
            && state.count_votes(&reachable) >= state.majority()
    };
    let index = ctx.state.applied + 1;
    after(index, ctx.state.change.index, VotersEntry::Remove(leaves)) && after(index + 1, index, VotersEntry::Settled)
}

fn check_admission(ctx: &Context<'_>, voter: VoterId) -> Result<(), RequestRefused> {
    let refuse = |why: &str| Err(RequestRefused::Admission(voter, why.to_owned()));
    if !ctx.settings.voters.iter().any(|(v, _)| *v == voter) {
        return Err(RequestRefused::UnknownVoter(voter));
    }
    let report = if voter == ctx.me() { None } else { ctx.reports.get(&voter) };
    match report {
        _ if ctx.view.configuration_differs => refuse(
            "this machine's configuration differs from the majority's; use the same configuration on all \
                     members",
        ),
        _ if !ctx.is_reachable(voter) => refuse("it is unreachable; start its agent and check the agent log"),
        None if voter == ctx.me() => refuse("a machine cannot add itself; run the command on another member"),
        // A new machine sends no reports until a majority of the members has answered it.
        None => refuse(
            "it has not sent a status report yet; check that every member has been reloaded with a configuration \
             that lists it, and run `baton status` on it",
        ),
        Some(r) if r.protocol < Protocol::RELEASED => refuse("it runs an older version of Baton; upgrade it"),
        Some(r) if !r.same_configuration => {
            refuse("its configuration differs from the other members'; use the same configuration on all members")
        }
        Some(r) => match unreached_voter(ctx, r) {
            Some(other) => refuse(&format!(
                "it receives no heartbeats from {0}; check that {0} has been reloaded with a configuration that \
                 lists it, and that the backplane connects them",
                other.name()
            )),
            None if r.applied + LAG_MAX < ctx.state.applied => {
                refuse("it has not caught up with the Raft log yet; try again shortly")
            }
            None => Ok(()),
        },
    }
}

/// Returns a running voter whose heartbeats do not reach the sender of the report. The two could
/// not form a majority together, so admitting the sender would reduce the fault tolerance.
fn unreached_voter(ctx: &Context<'_>, report: &Report) -> Option<VoterId> {
    ctx.state.voters.keys().copied().find(|voter| ctx.is_reachable(*voter) && report.unreachable & voter.bit() != 0)
}
