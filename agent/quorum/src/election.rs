//! Starts an election after a pre-vote, which openraft 0.9 does not have.

use std::{collections::BTreeSet, time::Duration};

use futures::stream::{FuturesUnordered, StreamExt as _};

use crate::{
    ElectError, Quorum,
    members::Members,
    rpc::wire::{self, PreVoteRequest, method},
    tie_breaker::TIE_BREAKER,
};

impl Quorum {
    /// Starts an election if a pre-vote succeeds, which requires a majority that responds in time and whose
    /// logs are not ahead of this one.
    ///
    /// The result of the election appears in [`Self::view`]. Does nothing if this voter is already
    /// the leader, or learns of a later term meanwhile.
    pub async fn elect(&self, timeout: Duration) -> Result<(), ElectError> {
        let began = self.view();
        if began.leader == Some(self.me) {
            return Ok(());
        }
        let request = wire::encode(&PreVoteRequest { last: self.log.last() });
        let request = request.map_err(|error| ElectError::Stopped(error.to_string()))?;
        let members = Members::from_raft(&self.raft);
        if !members.contains(self.me) {
            return Err(ElectError::NotAVoter);
        }
        let pre_vote = |peer| {
            let answer = self.channel.call(peer, method::PRE_VOTE, request.clone(), timeout);
            async move {
                let _awaited = self.votes.begin(peer);
                (peer, answer.await)
            }
        };
        let mut answers: FuturesUnordered<_> =
            self.channel.peers().filter(|p| members.contains(*p)).map(pre_vote).collect();
        let mut granted = BTreeSet::from([self.me]);
        granted.extend(self.holds_tie_breaker().then_some(TIE_BREAKER));
        while !members.is_quorum(&granted) {
            match answers.next().await {
                Some((peer, Ok(answer))) if wire::decode::<bool>(&answer).unwrap_or(false) => {
                    granted.insert(peer);
                }
                Some(_) => {}
                None => return Err(ElectError::NoMajority { granted: granted.len() }),
            }
        }
        // Another candidate was quicker, and a campaign would void the votes that it has.
        if self.view().term > began.term {
            return Ok(());
        }
        self.raft.trigger().elect().await.map_err(|error| ElectError::Stopped(error.to_string()))
    }
}
