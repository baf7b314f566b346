//! The first start of a voter, which has an empty log and asks its peers whether they know it and
//! whether a cluster exists.
//!
//! A voter that lost its disk has forgotten what it acknowledged, and must not vote again with the
//! same ID until the cluster has replaced it. While the cluster is being formed, the voter needs enough answers to intersect every
//! majority that may have included it. Once a cluster exists, it needs answers from a majority of
//! the newest membership that any peer reports. If anything was decided with this machine as a
//! voter, one of those peers has the entry that made it one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::{EntryPayload, Membership};
use tokio::time::{Instant, sleep};

use super::catch_up::CatchUp;
use crate::{
    Formation, QuorumError,
    members::Members,
    rpc::wire::{self, IdentityQuery, IdentityResponse, method},
    tie_breaker::TIE_BREAKER,
    types::{LogEntry, LogId, node_id},
};
use baton_backplane::channel::{Channel, RpcError};
use baton_protocol::{
    entry::{Entry, TieBreakerEntry},
    state::REPLACEMENT_STEP,
};
use baton_types::{
    ids::{Incarnation, Nanos, Role, VoterId},
    names,
    timing::majority,
};

/// The delay between rounds of queries.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum interval between log lines about the missing members.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// How a voter with an empty log becomes part of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// This machine is one of the initial members.
    Founding,
    /// A cluster exists, and an operator may add this machine to it.
    Joining,
    /// This machine takes the ID of one that the cluster has retired.
    Replacing(CatchUp),
    /// An operator has declared this other node of a pair lost.
    Without(VoterId),
}

/// Returns how many peers must answer so that at least one is in every majority that included this
/// voter.
const fn answers_needed(voters: usize) -> usize {
    // A majority that included this voter has `majority - 1` other members.
    let others = voters - 1;
    let needed = others - (majority(voters) - 1) + 1;
    if needed > others { others } else { needed }
}

/// Decides how to start. Returns `None` if more answers are needed, and an error if a peer knows
/// this voter.
fn evaluate_answers(
    me: VoterId,
    voters: &[VoterId],
    two_nodes: bool,
    answers: &BTreeMap<VoterId, IdentityResponse>,
) -> Result<Option<StartMode>, (VoterId, KnownIncarnation)> {
    if answers.values().any(|answer| answer.alone) {
        return Ok(Some(StartMode::Joining));
    }
    // In a two-node cluster, wait until the other node has fenced this one and runs alone. Its log
    // is then authoritative.
    if two_nodes && answers.values().any(|answer| answer.incarnation > 0) {
        return Ok(None);
    }
    for (peer, answer) in answers {
        // A machine appears in a membership after the initial one only if it had replicated the log
        // before.
        let voted = answer.members.as_ref().is_some_and(|m| m.index > 0 && m.contains(me));
        if answer.incarnation > 0 || voted {
            return Err((*peer, KnownIncarnation(answer.incarnation)));
        }
    }
    let newest = answers.values().filter_map(|a| a.members.as_ref()).max_by_key(|members| members.index);
    let have: BTreeSet<VoterId> = answers.iter().filter(|(_, a)| a.members.is_some()).map(|(v, _)| *v).collect();
    Ok(match newest {
        Some(members) if !members.contains(me) => members.is_quorum(&have).then_some(StartMode::Joining),
        // A peer has already formed the cluster, with this machine among the initial members.
        Some(_) => (answers.len() >= answers_needed(voters.len())).then_some(StartMode::Founding),
        // The peers that have not answered may be a running cluster that does not know a majority
        // of new machines.
        None => (answers.len() + 1 >= voters.len()).then_some(StartMode::Founding),
    })
}

/// Decides whether this machine may take an ID whose incarnations have skipped to `skipped`. A
/// majority of the newest membership must know that, and must have taken the ID's Raft vote away.
fn evaluate_replacement(
    me: VoterId,
    skipped: Incarnation,
    answers: &BTreeMap<VoterId, IdentityResponse>,
) -> Result<Option<StartMode>, (VoterId, KnownIncarnation)> {
    let is_taken = |a: &IdentityResponse| a.incarnation > skipped || (a.incarnation == skipped && a.vacant.is_none());
    if let Some((peer, answer)) = answers.iter().find(|(_, answer)| is_taken(answer)) {
        return Err((*peer, KnownIncarnation(answer.incarnation)));
    }
    let is_without_me = |members: &Members| !members.contains(me);
    let agrees = |a: &IdentityResponse| a.incarnation == skipped && a.members.as_ref().is_some_and(is_without_me);
    let agreeing = || answers.iter().filter(|(_, answer)| agrees(answer));
    let have: BTreeSet<VoterId> = agreeing().map(|(peer, _)| *peer).collect();
    let newest = answers.values().filter_map(|a| a.members.as_ref()).max_by_key(|members| members.index);
    let is_agreed = newest.is_some_and(|members| is_without_me(members) && members.is_quorum(&have));
    if !is_agreed {
        return Ok(None);
    }
    let later = |a: CatchUp, b: CatchUp| CatchUp { term: a.term.max(b.term), index: a.index.max(b.index) };
    let catch_up = agreeing().filter_map(|(_, answer)| answer.vacant).reduce(later);
    Ok(catch_up.map(StartMode::Replacing))
}

/// The incarnation of this voter that a peer has recorded.
struct KnownIncarnation(u64);

/// Queries the peers until enough have answered, without a timeout. Fails if one of them knows this
/// voter.
pub(crate) async fn query_peers(
    channel: &Arc<Channel>,
    me: VoterId,
    voters: &[VoterId],
    two_nodes: bool,
    formation: &Formation,
) -> Result<StartMode, QuorumError> {
    let query = wire::encode(&IdentityQuery { voters: voters.to_vec(), has_log: false })
        .map_err(|source| QuorumError::Encoding { source })?;
    let mut answers: BTreeMap<VoterId, IdentityResponse> = BTreeMap::new();
    let mut last_logged = Instant::now();
    let mut logged = Vec::new();
    let own = channel.own_incarnation();
    let skipped = Some(own - own % REPLACEMENT_STEP).filter(|skipped| *skipped > 0 && !two_nodes);
    let missing = |answers: &BTreeMap<VoterId, IdentityResponse>| -> Vec<VoterId> {
        voters.iter().copied().filter(|voter| *voter != me && !answers.contains_key(voter)).collect()
    };
    formation.set(Some(missing(&answers)));
    loop {
        for peer in voters.iter().copied().filter(|voter| *voter != me) {
            // A peer that had no log may have one by now, so only the other answers are final.
            if !two_nodes && skipped.is_none() && answers.get(&peer).is_some_and(|answer| answer.members.is_some()) {
                continue;
            }
            match channel.call(peer, method::IDENTITY, query.clone(), QUERY_TIMEOUT).await {
                Ok(answer) => {
                    let answer: IdentityResponse =
                        wire::decode(&answer).map_err(|source| QuorumError::Encoding { source })?;
                    let formed = answer.members.as_ref().is_some_and(|members| !members.contains(me));
                    if !formed && answer.incarnation == 0 && answer.voters != voters {
                        return Err(QuorumError::VoterMismatch { peer, theirs: answer.voters, mine: voters.to_vec() });
                    }
                    answers.insert(peer, answer);
                    formation.set(Some(missing(&answers)));
                }
                Err(RpcError::UnknownPeer(_)) => return Err(QuorumError::NoAddress { peer }),
                Err(error) => {
                    tracing::debug!(%peer, %error, "no answer yet");
                    // The other node of a pair may have died since it answered.
                    if two_nodes && answers.remove(&peer).is_some() {
                        formation.set(Some(missing(&answers)));
                    }
                }
            }
        }
        if let Some((peer, incarnation)) = channel.superseded_by() {
            return Err(QuorumError::DataLost { me, peer, incarnation });
        }
        if let Some((peer, answer)) = answers.iter().find(|(_, answer)| two_nodes && answer.incarnation >= own) {
            // The next start can copy the log, once its incarnation is above all that the peer
            // knows.
            return Err(QuorumError::DataLost { me, peer: *peer, incarnation: answer.incarnation });
        }
        // A node of a pair that copies the log from its peer has skipped incarnations too.
        let evaluated = match skipped.filter(|skipped| !answers.values().any(|a| a.alone && a.incarnation != *skipped))
        {
            Some(skipped) => evaluate_replacement(me, skipped, &answers),
            None => evaluate_answers(me, voters, two_nodes, &answers),
        };
        match evaluated {
            Ok(Some(origin)) => return Ok(origin),
            Ok(None) => {}
            Err((peer, KnownIncarnation(incarnation))) => return Err(QuorumError::DataLost { me, peer, incarnation }),
        }
        if formation.is_peer_given_up()
            && let [other] = missing(&answers)[..]
        {
            return Ok(StartMode::Without(other));
        }
        if last_logged.elapsed() >= LOG_INTERVAL {
            last_logged = Instant::now();
            // The backplane logs why each member is unreachable.
            let missing = missing(&answers);
            if missing != logged {
                if !missing.is_empty() {
                    let waiting_for = names::list(missing.iter().copied());
                    tracing::info!(%waiting_for, "cluster is not formed yet; start the agent on the other members");
                }
                logged = missing;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the first entry of a new log. It is identical on all voters, so it needs no consensus.
pub(crate) fn initial_membership(voters: &[VoterId]) -> LogEntry {
    let ids: BTreeSet<u64> = voters.iter().copied().map(node_id).collect();
    LogEntry { log_id: LogId::default(), payload: EntryPayload::Membership(Membership::new(vec![ids.clone()], ids)) }
}

/// Returns the log of a pair that one node has created without the other.
pub(crate) fn lone_log(me: VoterId, other: VoterId, lease_ns: Nanos) -> Vec<LogEntry> {
    let voters = vec![(me.min(other), Role::Node), (me.max(other), Role::Node)];
    let alone = TieBreakerEntry::Alone { node: me, other, incarnation: 0, left: false, forced: true, grace: false };
    let entries = [Entry::Configure { voters, groups: Vec::new(), lease_ns }, Entry::TieBreaker(alone)];
    let mut log = vec![initial_membership(&[me, other, TIE_BREAKER])];
    for (entry, index) in entries.into_iter().zip(1..) {
        log.push(LogEntry { log_id: LogId { index, ..LogId::default() }, payload: EntryPayload::Normal(entry) });
    }
    log
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_answers_intersect_every_majority() {
        assert_eq!([1, 2, 3, 4, 5, 7].map(answers_needed), [0, 1, 2, 2, 3, 4]);
        for voters in 2..=8 {
            assert!(answers_needed(voters) + majority(voters) - 1 > voters - 1, "{voters}");
        }
    }

    fn set(ids: &[u8]) -> BTreeSet<VoterId> {
        ids.iter().copied().map(VoterId).collect()
    }

    /// Evaluates answers as voter 4. Each answer is a peer, with the index and the lists of its
    /// membership.
    fn evaluate_as_voter_4(answers: &[(u8, u64, &[&[u8]])]) -> Result<Option<StartMode>, u8> {
        let voters = [1, 2, 3, 4].map(VoterId);
        let of = |index: u64, lists: &[&[u8]]| IdentityResponse {
            voters: voters.to_vec(),
            incarnation: 0,
            members: (!lists.is_empty())
                .then(|| Members { index, lists: lists.iter().map(|list| set(list)).collect() }),
            alone: false,
            vacant: None,
        };
        let answers = answers.iter().map(|(peer, index, lists)| (VoterId(*peer), of(*index, lists))).collect();
        evaluate_answers(VoterId(4), &voters, false, &answers).map_err(|(peer, _)| peer.0)
    }

    #[test]
    fn joins_once_a_majority_of_the_newest_membership_does_not_know_it() {
        let (three, five): (&[&[u8]], &[&[u8]]) = (&[&[1, 2, 3]], &[&[1, 2, 3, 5, 6]]);
        assert_eq!(evaluate_as_voter_4(&[(1, 0, three)]), Ok(None));
        assert_eq!(evaluate_as_voter_4(&[(1, 0, three), (2, 0, three)]), Ok(Some(StartMode::Joining)));
        // One peer knows a membership of five, of which two are not a majority.
        assert_eq!(evaluate_as_voter_4(&[(1, 0, three), (2, 9, five)]), Ok(None));
        assert_eq!(evaluate_as_voter_4(&[(1, 0, three), (2, 9, five), (3, 0, three)]), Ok(Some(StartMode::Joining)));
        // A lagging peer does not know this machine, but another peer does.
        assert_eq!(evaluate_as_voter_4(&[(1, 0, three), (2, 9, &[&[1, 2, 4]])]), Err(2));
        assert_eq!(evaluate_as_voter_4(&[(2, 9, &[&[1, 2, 3], &[1, 2, 3, 4]])]), Err(2));
    }

    #[test]
    fn takes_a_vacant_id_once_a_majority_has_removed_its_vote() {
        let catch_up = CatchUp { term: 2, index: 9 };
        let answer = |incarnation, list: &[u8], is_vacant: bool| IdentityResponse {
            voters: Vec::new(),
            incarnation,
            members: Some(Members { index: if list.contains(&3) { 0 } else { 8 }, lists: vec![set(list)] }),
            alone: false,
            vacant: is_vacant.then_some(catch_up),
        };
        let with = |second| {
            let answers = BTreeMap::from([(VoterId(1), answer(2_048, &[1, 2], true)), (VoterId(2), second)]);
            evaluate_replacement(VoterId(3), 2_048, &answers).map_err(|(peer, _)| peer.0)
        };
        assert_eq!(with(answer(2_048, &[1, 2], true)), Ok(Some(StartMode::Replacing(catch_up))));
        assert_eq!(with(answer(2_048, &[1, 2, 3], true)), Ok(None), "the old vote still counts");
        assert_eq!(with(answer(5, &[1, 2], false)), Ok(None), "this peer still accepts the old machine");
        assert_eq!(with(answer(2_049, &[1, 2], false)), Err(2), "another machine has taken the ID");
        assert_eq!(with(answer(2_048, &[1, 2, 3], false)), Err(2), "the old machine has started 2,048 times");
    }

    #[test]
    fn founds_a_cluster_with_empty_peers_or_the_initial_membership() {
        let first: &[&[u8]] = &[&[1, 2, 3, 4]];
        assert_eq!(evaluate_as_voter_4(&[(1, 0, &[])]), Ok(None));
        assert_eq!(
            evaluate_as_voter_4(&[(1, 0, &[]), (2, 0, &[])]),
            Ok(None),
            "voter 3 may be the survivor of a cluster"
        );
        assert_eq!(evaluate_as_voter_4(&[(1, 0, &[]), (2, 0, &[]), (3, 0, &[])]), Ok(Some(StartMode::Founding)));
        assert_eq!(evaluate_as_voter_4(&[(1, 0, first), (2, 0, &[])]), Ok(Some(StartMode::Founding)));
    }
}
