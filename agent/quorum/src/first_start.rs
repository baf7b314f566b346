//! The first start of a voter: its log is empty, so it asks the others whether they know it, and whether there is a cluster yet.
//!
//! A voter that lost its disk has forgotten what it acknowledged, and must not vote again under its number. While the cluster is
//! being formed, somebody who knows it is met by asking so many that every majority is met that may have counted it. Once there
//! is a cluster, those are asked that make a majority by the newest list of voters that any of them has: whatever was decided
//! with this machine among the voters, one of them has the entry that made it one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use openraft::{EntryPayload, Membership};
use tokio::time::{Instant, sleep};

use super::{
    Formation, QuorumError,
    types::{LogEntry, LogId, node_id},
    wire::{self, WhoAmI, YouAre, method},
};
use baton_backplane::channel::{Channel, RpcError};
use baton_cluster::{ids::VoterId, names, timing::majority};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(50);
/// How long one voter may take to answer.
const DEADLINE: Duration = Duration::from_millis(500);
/// Between two log lines about whom the start waits for.
const REMIND: Duration = Duration::from_secs(5);

/// What an empty log means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// This machine is one of those that form the cluster.
    Founding,
    /// There is a cluster, which may admit it.
    Joining,
}

/// How many of the other voters must answer, so that at least one is in any majority that knew this voter.
const fn answers_needed(voters: usize) -> usize {
    // A majority may have counted this voter: of the others it then has one less than a majority.
    let others = voters - 1;
    let needed = others - (majority(voters) - 1) + 1;
    if needed > others { others } else { needed }
}

/// What the answers so far come to; `None`: more are needed.
fn judge(
    me: VoterId,
    voters: &[VoterId],
    two_nodes: bool,
    answers: &BTreeMap<VoterId, YouAre>,
) -> Result<Option<Origin>, (VoterId, Forgotten)> {
    if answers.values().any(|answer| answer.alone) {
        return Ok(Some(Origin::Joining));
    }
    // Of two machines the other fences this one, and goes on alone: then it has the log for both.
    if two_nodes && answers.values().any(|answer| answer.incarnation > 0) {
        return Ok(None);
    }
    for (peer, answer) in answers {
        // By a later list than the first one only a machine votes that had learnt the log before.
        let voted = answer.members.as_ref().is_some_and(|m| m.index > 0 && m.contains(me));
        if answer.incarnation > 0 || voted {
            return Err((*peer, Forgotten(answer.incarnation)));
        }
    }
    let newest = answers.values().filter_map(|a| a.members.as_ref()).max_by_key(|members| members.index);
    let have: BTreeSet<VoterId> = answers.iter().filter(|(_, a)| a.members.is_some()).map(|(v, _)| *v).collect();
    Ok(match newest {
        Some(members) if !members.contains(me) => members.are_led_by(&have).then_some(Origin::Joining),
        // Somebody has begun already, with this machine among the first voters.
        Some(_) => (answers.len() >= answers_needed(voters.len())).then_some(Origin::Founding),
        // Those who have not answered may be a cluster that serves, and knows nothing of a majority of new machines.
        None => (answers.len() + 1 >= voters.len()).then_some(Origin::Founding),
    })
}

/// This machine's voter was started in this incarnation before.
struct Forgotten(u64);

/// Asks the others until enough have answered, for as long as that takes; refuses when one of them knows this voter.
pub(super) async fn ask(
    channel: &Arc<Channel>,
    me: VoterId,
    voters: &[VoterId],
    two_nodes: bool,
    formation: &Formation,
) -> Result<Origin, QuorumError> {
    let question =
        wire::encode(&WhoAmI { voters: voters.to_vec() }).map_err(|source| QuorumError::Encoding { source })?;
    let mut answers: BTreeMap<VoterId, YouAre> = BTreeMap::new();
    let mut reminded = Instant::now();
    let mut logged = Vec::new();
    let missing = |answers: &BTreeMap<VoterId, YouAre>| -> Vec<VoterId> {
        voters.iter().copied().filter(|voter| *voter != me && !answers.contains_key(voter)).collect()
    };
    formation.set(Some(missing(&answers)));
    loop {
        for peer in voters.iter().copied().filter(|voter| *voter != me) {
            // An answer of somebody who had no log himself says nothing for later.
            if !two_nodes && answers.get(&peer).is_some_and(|answer| answer.members.is_some()) {
                continue;
            }
            match channel.call(peer, method::WHO_AM_I, question.clone(), DEADLINE).await {
                Ok(answer) => {
                    let answer: YouAre = wire::decode(&answer).map_err(|source| QuorumError::Encoding { source })?;
                    let formed = answer.members.as_ref().is_some_and(|members| !members.contains(me));
                    if !formed && answer.incarnation == 0 && answer.voters != voters {
                        return Err(QuorumError::OtherVoters { peer, theirs: answer.voters, mine: voters.to_vec() });
                    }
                    answers.insert(peer, answer);
                    formation.set(Some(missing(&answers)));
                }
                Err(RpcError::Unknown(_)) => return Err(QuorumError::NoAddress { peer }),
                Err(error) => tracing::debug!(%peer, %error, "no answer yet"),
            }
        }
        if let Some((peer, incarnation)) = channel.outlived() {
            return Err(QuorumError::Forgotten { me, peer, incarnation });
        }
        let own = channel.own_incarnation();
        if let Some((peer, answer)) = answers.iter().find(|(_, answer)| two_nodes && answer.incarnation >= own) {
            // Its next start may learn the log, once it is a later one than all that the other knows.
            return Err(QuorumError::Forgotten { me, peer: *peer, incarnation: answer.incarnation });
        }
        match judge(me, voters, two_nodes, &answers) {
            Ok(Some(origin)) => return Ok(origin),
            Ok(None) => {}
            Err((peer, Forgotten(incarnation))) => return Err(QuorumError::Forgotten { me, peer, incarnation }),
        }
        if reminded.elapsed() >= REMIND {
            reminded = Instant::now();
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
        sleep(PAUSE).await;
    }
}

/// The entry that every new log begins with: the same at all voters, so that it needs no agreement.
pub(super) fn membership(voters: &[VoterId]) -> LogEntry {
    let ids: BTreeSet<u64> = voters.iter().copied().map(node_id).collect();
    LogEntry { log_id: LogId::default(), payload: EntryPayload::Membership(Membership::new(vec![ids.clone()], ids)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::Members;

    #[test]
    fn the_answers_meet_every_majority_that_counted_this_voter() {
        assert_eq!([1, 2, 3, 4, 5, 7].map(answers_needed), [0, 1, 2, 2, 3, 4]);
        for voters in 2..=8 {
            assert!(answers_needed(voters) + majority(voters) - 1 > voters - 1, "{voters}");
        }
    }

    fn set(ids: &[u8]) -> BTreeSet<VoterId> {
        ids.iter().copied().map(VoterId).collect()
    }

    /// What voter 4 makes of answers, each with the index and the lists that the other one knows.
    fn judged(answers: &[(u8, u64, &[&[u8]])]) -> Result<Option<Origin>, u8> {
        let voters = [1, 2, 3, 4].map(VoterId);
        let of = |index: u64, lists: &[&[u8]]| YouAre {
            voters: voters.to_vec(),
            incarnation: 0,
            members: (!lists.is_empty())
                .then(|| Members { index, lists: lists.iter().map(|list| set(list)).collect() }),
            alone: false,
        };
        let answers = answers.iter().map(|(peer, index, lists)| (VoterId(*peer), of(*index, lists))).collect();
        judge(VoterId(4), &voters, false, &answers).map_err(|(peer, _)| peer.0)
    }

    #[test]
    fn a_cluster_is_joined_once_a_majority_by_the_newest_list_does_not_know_this_machine() {
        let (three, five): (&[&[u8]], &[&[u8]]) = (&[&[1, 2, 3]], &[&[1, 2, 3, 5, 6]]);
        assert_eq!(judged(&[(1, 0, three)]), Ok(None));
        assert_eq!(judged(&[(1, 0, three), (2, 0, three)]), Ok(Some(Origin::Joining)));
        // One of them has heard of more voters: two of five are none of their majorities.
        assert_eq!(judged(&[(1, 0, three), (2, 9, five)]), Ok(None));
        assert_eq!(judged(&[(1, 0, three), (2, 9, five), (3, 0, three)]), Ok(Some(Origin::Joining)));
        // One that is behind does not know this machine, another does.
        assert_eq!(judged(&[(1, 0, three), (2, 9, &[&[1, 2, 4]])]), Err(2));
        assert_eq!(judged(&[(2, 9, &[&[1, 2, 3], &[1, 2, 3, 4]])]), Err(2));
    }

    #[test]
    fn a_cluster_is_formed_by_those_that_have_no_log_and_those_of_the_first_list() {
        let first: &[&[u8]] = &[&[1, 2, 3, 4]];
        assert_eq!(judged(&[(1, 0, &[])]), Ok(None));
        assert_eq!(judged(&[(1, 0, &[]), (2, 0, &[])]), Ok(None), "voter 3 may be what is left of a cluster");
        assert_eq!(judged(&[(1, 0, &[]), (2, 0, &[]), (3, 0, &[])]), Ok(Some(Origin::Founding)));
        assert_eq!(judged(&[(1, 0, first), (2, 0, &[])]), Ok(Some(Origin::Founding)));
    }
}
