//! Tests two-node clusters, in which a commit needs both nodes or the one that has fenced the other
//! (docs/internals/safety.md, rule 12).

use std::time::Duration;

use baton_protocol::{
    entry::{Entry, TieBreakerEntry},
    raft::ThirdVote,
};
use baton_quorum::{ElectError, QuorumError, TieBreakerError, prepare_resync};
use baton_types::ids::{GroupId, Role, VoterId};
use tokio::time::timeout;

use super::support::{Cluster, barrier, wait};

const ONE: VoterId = VoterId(1);
const TWO: VoterId = VoterId(2);

fn alone(node: VoterId, other: VoterId, incarnation: u64) -> Entry {
    Entry::TieBreaker(TieBreakerEntry::Alone { node, other, incarnation, left: false, forced: false, grace: false })
}

/// Returns an entry that configures the cluster with only this group.
fn group(name: &str) -> Entry {
    let voters = vec![(ONE, Role::Node), (TWO, Role::Node)];
    Entry::Configure { voters, groups: vec![GroupId::new(name)], lease_ns: 1 }
}

fn has_group(cluster: &Cluster, at: u8, group: &str) -> bool {
    cluster.voter(at).quorum.state().0.groups.contains_key(&GroupId::new(group))
}

/// Commits an entry. The timeout allows for a busy disk.
async fn commit(cluster: &Cluster, at: u8, entry: Entry) {
    let proposed = timeout(Duration::from_secs(30), cluster.voter(at).quorum.propose(entry)).await;
    proposed.expect("answered").expect("committed").outcome.expect("applied");
}

/// Returns whether an entry that should be blocked is committed within 500 ms.
async fn commits(cluster: &Cluster, at: u8, entry: Entry) -> bool {
    let proposed = timeout(Duration::from_millis(500), cluster.voter(at).quorum.propose(entry)).await;
    matches!(proposed, Ok(Ok(applied)) if applied.outcome.is_ok())
}

async fn pair() -> Cluster {
    form_pair(Cluster::new(2)).await
}

async fn form_pair(mut cluster: Cluster) -> Cluster {
    cluster.two_nodes = true;
    let (first, second) = futures::future::join(cluster.launcher(1).start(), cluster.launcher(2).start()).await;
    cluster.insert(1, first.expect("started"));
    cluster.insert(2, second.expect("started"));
    cluster.elect(1).await;
    commit(&cluster, 1, group("first")).await;
    for id in [1, 2] {
        let own = cluster.voter(id).channel.own_incarnation();
        commit(&cluster, 1, barrier(id, own)).await;
    }
    cluster
}

#[tokio::test]
async fn node_commits_alone_only_after_fencing_its_peer() {
    let mut cluster = pair().await;
    let started = cluster.voter(2).channel.own_incarnation();
    cluster.stop(2).await;
    assert!(!commits(&cluster, 1, group("open")).await, "both are needed");

    let quorum = &cluster.voter(1).quorum;
    assert_eq!(quorum.take_tie_breaker(TWO, started + 1, false).await, Err(TieBreakerError::PeerRestarted));
    assert!(!quorum.holds_tie_breaker());
    quorum.take_tie_breaker(TWO, started, false).await.expect("taken");
    // The other node boots. None of its entries may enter the log before the `alone` entry.
    let again = cluster.launcher(2);
    let other = tokio::spawn(async move { again.start().await });
    wait("the other node is connected", || cluster.voter(1).channel.incarnation(TWO) > started).await;
    let other = other.await.expect("ended").expect("started");
    let own = other.channel.own_incarnation();
    let refused = timeout(Duration::from_millis(300), other.quorum.propose(barrier(2, own))).await;
    assert!(!matches!(refused, Ok(Ok(_))), "{refused:?}");
    other.quorum.stop().await;
    drop(other.channel);
    wait("the open entry is committed", || has_group(&cluster, 1, "open")).await;
    commit(&cluster, 1, alone(ONE, TWO, started)).await;
    assert_eq!(cluster.voter(1).quorum.take_tie_breaker(TWO, started, false).await, Err(TieBreakerError::AlreadyAlone));

    // The node is still alone after a restart.
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.elect(1).await;
    commit(&cluster, 1, group("alone")).await;

    // The other node returns, and is only a follower until both are a pair again.
    cluster.restart(2).await;
    let back = cluster.voter(2).channel.own_incarnation();
    commit(&cluster, 1, barrier(2, back)).await;
    let last = cluster.voter(1).quorum.state().1;
    cluster.wait_applied(2, last).await;
    assert!(!cluster.voter(2).quorum.holds_tie_breaker());
    assert_eq!(
        cluster.voter(2).quorum.elect(Duration::from_millis(100)).await,
        Err(ElectError::NoMajority { granted: 1 })
    );
    // Once `pair` is in its log, the node commits nothing without the other, which may already have
    // applied that entry.
    cluster.stop(2).await;
    assert!(!commits(&cluster, 1, Entry::TieBreaker(TieBreakerEntry::Pair)).await);
    assert!(!cluster.voter(1).quorum.holds_tie_breaker());
    cluster.restart(2).await;
    wait("both are a pair", || cluster.voter(2).quorum.pair_state().alone().is_none()).await;
    cluster.stop(2).await;
    assert!(!commits(&cluster, 1, group("late")).await, "both are needed again");
}

#[tokio::test]
async fn a_forwarded_entry_that_cannot_be_committed_does_not_block_the_tie_breaker() {
    let cluster = pair().await;
    let (leader, follower) = (cluster.voter(1), cluster.voter(2));
    let started = follower.channel.own_incarnation();
    // The follower still forwards entries, but stores none, as with a disk that hangs.
    follower.quorum.take_tie_breaker(ONE, leader.channel.own_incarnation(), false).await.expect("taken");
    assert!(!commits(&cluster, 2, group("forwarded")).await);
    let taken = timeout(Duration::from_secs(5), leader.quorum.take_tie_breaker(TWO, started, false)).await;
    assert_eq!(taken, Ok(Ok(())));
    wait("the entry is committed", || has_group(&cluster, 1, "forwarded")).await;
}

#[tokio::test]
async fn third_member_replaces_the_tie_breaker() {
    let mut cluster = pair().await;
    // The new configuration names three members, but the log still describes a pair.
    cluster.voters.push(VoterId(3));
    cluster.two_nodes = false;
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.restart(id).await;
        cluster.elect(id).await;
        let quorum = &cluster.voter(id).quorum;
        assert_eq!((quorum.partner(), quorum.third_vote()), (Some(VoterId(3 - id)), ThirdVote::TieBreaker));
        let own = cluster.voter(id).channel.own_incarnation();
        commit(&cluster, id, barrier(id, own)).await;
    }
    cluster.restart(3).await;
    cluster.set_voters_with(2, &[1, 2], true).await;
    let last = cluster.voter(2).quorum.state().1;
    cluster.wait_applied(3, last).await;
    let started = cluster.voter(1).channel.own_incarnation();
    cluster.stop(1).await;
    assert!(!commits(&cluster, 2, group("learns")).await, "the third member is only a learner");

    // The third member is added while one node is alone.
    cluster.voter(2).quorum.take_tie_breaker(ONE, started, false).await.expect("taken");
    commit(&cluster, 2, alone(TWO, ONE, started)).await;
    cluster.set_voters_with(2, &[1, 2, 3], false).await;
    assert_eq!(cluster.voter(2).quorum.third_vote(), ThirdVote::Machine);
    commit(&cluster, 2, group("third")).await;
    cluster.restart(1).await;
    cluster.elect(2).await;
    let last = cluster.voter(2).quorum.state().1;
    cluster.wait_applied(1, last).await;
    // From now on, any two members can commit without fencing.
    cluster.stop(2).await;
    cluster.elect(1).await;
    commit(&cluster, 1, group("two")).await;
    cluster.stop(3).await;
    assert!(!commits(&cluster, 1, group("one")).await);
}

#[tokio::test]
async fn lagging_node_gives_up_the_tie_breaker_once_a_third_member_votes() {
    let mut cluster = pair().await;
    cluster.voters.push(VoterId(3));
    cluster.two_nodes = false;
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.restart(id).await;
    }
    cluster.elect(2).await;
    cluster.restart(3).await;
    cluster.set_voters_with(2, &[1, 2, 3], false).await;
    cluster.wait_applied(1, cluster.voter(2).quorum.state().1).await;
    cluster.stop(1).await;
    commit(&cluster, 2, group("ahead")).await;
    let last = cluster.voter(2).quorum.state().1;
    cluster.stop(2).await;

    cluster.restart(1).await;
    let quorum = &cluster.voter(1).quorum;
    quorum.take_tie_breaker(TWO, quorum.pair_state().incarnation(TWO), false).await.expect("taken");
    assert!(quorum.elect(Duration::from_millis(100)).await.is_err());
    cluster.restart(2).await;
    cluster.elect(2).await;
    cluster.wait_applied(1, last).await;
    assert!(!cluster.voter(1).quorum.holds_tie_breaker());
}

#[tokio::test]
async fn alone_entry_is_appended_only_by_the_surviving_node() {
    let cluster = pair().await;
    let started = cluster.voter(1).channel.own_incarnation();
    // The leader is leaving. Only the other node may append that it is alone, and it is not the
    // leader yet.
    assert!(!commits(&cluster, 1, alone(TWO, ONE, started)).await);
    cluster.voter(1).quorum.pause_heartbeats();
    cluster.elect(2).await;
    commit(&cluster, 1, alone(TWO, ONE, started)).await;
    assert!(cluster.voter(2).quorum.holds_tie_breaker() && !cluster.voter(1).quorum.holds_tie_breaker());
}

/// Expects a start to be refused because of its log, then resyncs and restarts the voter as the
/// agent would.
async fn resync_and_restart(cluster: &mut Cluster, id: u8) {
    let refused = cluster.try_start(id).await.expect_err("refused");
    let (QuorumError::DataLost { incarnation, .. } | QuorumError::Overruled { incarnation, .. }) = refused else {
        panic!("{refused}");
    };
    // The agent keeps the log and the incarnation file in one directory, but these tests do not.
    prepare_resync(&cluster.data(id).join("quorum"), incarnation).expect("move the log away");
    baton_quorum::incarnation::skip_past(&cluster.data(id), incarnation).expect("written");
    cluster.restart(id).await;
}

#[tokio::test]
async fn wiped_node_resyncs_from_the_node_running_alone() {
    let mut cluster = pair().await;
    let started = cluster.voter(2).channel.own_incarnation();
    cluster.stop(2).await;
    cluster.wipe(2);
    cluster.voter(1).quorum.take_tie_breaker(TWO, started, false).await.expect("taken");
    commit(&cluster, 1, alone(ONE, TWO, started)).await;
    resync_and_restart(&mut cluster, 2).await;
    let own = cluster.voter(2).channel.own_incarnation();
    assert!(own > started);
    commit(&cluster, 1, barrier(2, own)).await;
    let last = cluster.voter(1).quorum.state().1;
    cluster.wait_applied(2, last).await;
    commit(&cluster, 1, Entry::TieBreaker(TieBreakerEntry::Pair)).await;
}

#[tokio::test]
async fn overruled_node_discards_its_own_entries() {
    let mut cluster = pair().await;
    let [one, two] = [1, 2].map(|id| cluster.voter(id).channel.own_incarnation());
    cluster.stop(2).await;
    cluster.voter(1).quorum.take_tie_breaker(TWO, two, false).await.expect("taken");
    commit(&cluster, 1, alone(ONE, TWO, two)).await;
    commit(&cluster, 1, group("overruled")).await;
    cluster.stop(1).await;

    cluster.restart(2).await;
    cluster.voter(2).quorum.take_tie_breaker(ONE, one, true).await.expect("taken");
    cluster.elect(2).await;
    let confirmation =
        TieBreakerEntry::Alone { node: TWO, other: ONE, incarnation: one, left: false, forced: true, grace: false };
    commit(&cluster, 2, Entry::TieBreaker(confirmation)).await;

    resync_and_restart(&mut cluster, 1).await;
    let own = cluster.voter(1).channel.own_incarnation();
    commit(&cluster, 2, barrier(1, own)).await;
    let last = cluster.voter(2).quorum.state().1;
    cluster.wait_applied(1, last).await;
    assert!(!has_group(&cluster, 1, "overruled"));
}

/// Returns a network pair whose first node holds the tie-breaker vote, and the nodes' incarnations.
async fn network_pair_without_second_node() -> (Cluster, [u64; 2]) {
    let mut cluster = Cluster::new(2);
    cluster.may_split = true;
    let mut cluster = form_pair(cluster).await;
    let incarnations = [1, 2].map(|id| cluster.voter(id).channel.own_incarnation());
    cluster.wait_applied(2, cluster.voter(1).quorum.state().1).await;
    cluster.stop(2).await;
    cluster.voter(1).quorum.take_tie_breaker(TWO, incarnations[1], false).await.expect("taken");
    (cluster, incarnations)
}

#[tokio::test]
async fn without_a_fence_nothing_is_committed_before_alone() {
    let (cluster, [_, two]) = network_pair_without_second_node().await;
    assert!(!commits(&cluster, 1, group("early")).await);
    commit(&cluster, 1, alone(ONE, TWO, two)).await;
}

#[tokio::test]
async fn a_partner_that_has_taken_over_does_not_overwrite_committed_entries() {
    let (mut cluster, [one, two]) = network_pair_without_second_node().await;
    commit(&cluster, 1, alone(ONE, TWO, two)).await;
    commit(&cluster, 1, group("only here")).await;
    assert!(!commits(&cluster, 1, Entry::TieBreaker(TieBreakerEntry::Pair)).await);
    cluster.stop(1).await;

    cluster.restart(2).await;
    cluster.voter(2).quorum.take_tie_breaker(ONE, one, false).await.expect("taken");
    cluster.elect(2).await;
    commit(&cluster, 2, alone(TWO, ONE, one)).await;
    cluster.restart(1).await;
    wait("the first node notices the other log", || cluster.voter(1).quorum.is_contradicted()).await;
    assert!(has_group(&cluster, 1, "only here") && cluster.voter(1).quorum.failure().is_none());
}
