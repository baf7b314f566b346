//! Tests three quorums in one process, with the real channel and log on two loopback links.

use std::time::Duration;

use crate::support::{COUNTER_VOTER, Cluster, barrier, wait};
use baton_protocol::entry::Entry;
use baton_quorum::{ElectError, ProposeError, QuorumError, state_machine::AppliedEvent};
use baton_types::ids::{GroupId, VoterId};

#[tokio::test]
async fn a_leader_is_elected_and_every_voter_applies_what_a_follower_proposed() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    let applied = cluster.voter(3).quorum.propose(barrier(3, 1)).await.expect("applied");
    assert_eq!(applied.outcome, Ok(()));
    let refused = cluster.voter(2).quorum.propose(barrier(3, 1)).await.expect("a refusal is an outcome");
    assert!(refused.outcome.is_err());
    assert!(refused.index > applied.index);
    for id in 1..=3 {
        cluster.wait_applied(id, refused.index).await;
        assert_eq!(cluster.voter(id).quorum.state().0.newest_incarnation(VoterId(3)), Some(1));
        let mut entries = Vec::new();
        while let Some(event) = cluster.voter_mut(id).events.try_recv() {
            if let AppliedEvent::Entry { index, entry: Some(entry @ Entry::Barrier { .. }), outcome } = event {
                entries.push((index, entry, outcome.is_ok()));
            }
        }
        let expected = [(applied.index, barrier(3, 1), true), (refused.index, barrier(3, 1), false)];
        assert_eq!(entries, expected, "voter {id}");
        assert_eq!(cluster.voter(id).events.depth(), 0);
    }
}

#[tokio::test]
async fn old_leader_rejoins_as_a_follower() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    let first = cluster.voter(1).quorum.propose(barrier(1, 1)).await.expect("applied");
    // A voter without this entry could not be elected.
    cluster.wait_applied(2, first.index).await;
    cluster.stop(1).await;
    cluster.elect(2).await;
    let second = cluster.voter(3).quorum.propose(barrier(2, 1)).await.expect("applied");
    assert!(second.index > first.index);
    cluster.restart(1).await;
    wait("the old leader follows", || cluster.voter(1).quorum.view().leader == Some(VoterId(2))).await;
    cluster.wait_applied(1, second.index).await;
    assert_eq!(cluster.voter(1).quorum.state().0, cluster.voter(2).quorum.state().0);
}

#[tokio::test]
async fn link_failure_during_appends_causes_no_errors_or_duplicates() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    let all_links_up =
        |cluster: &Cluster| [2, 3].iter().all(|id| cluster.voter(1).channel.connected(VoterId(*id)) == [true, true]);
    wait("all links are up", || all_links_up(&cluster)).await;
    let mut last = 0;
    for n in 1..=60 {
        let proposal = cluster.voter(2).quorum.propose(barrier(2, n));
        let cut = async {
            tokio::task::yield_now().await;
            // Cut the leader's links alternately while the entry is in flight.
            cluster.voter(1).channel.disconnect(VoterId(2), (n % 2) as usize);
            cluster.voter(1).channel.disconnect(VoterId(3), (n % 2) as usize);
        };
        let (applied, ()) = tokio::join!(proposal, cut);
        let applied = applied.expect("the caller sees no error");
        assert_eq!(applied.outcome, Ok(()), "a second copy would have been refused");
        assert!(applied.index > last);
        last = applied.index;
        wait("links come back", || all_links_up(&cluster)).await;
    }
    for id in 1..=3 {
        cluster.wait_applied(id, last).await;
        let mut barriers = 0;
        while let Some(event) = cluster.voter_mut(id).events.try_recv() {
            barriers += usize::from(matches!(event, AppliedEvent::Entry { entry: Some(Entry::Barrier { .. }), .. }));
        }
        assert_eq!(barriers, 60);
    }
}

#[tokio::test]
async fn full_restart_restores_the_state_from_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    let (mut last, mut n) = (0, 0);
    while cluster.voter(1).quorum.metrics().purged.is_none() {
        n += 1;
        assert!(n < 20_000, "the log was not purged");
        last = cluster.voter(1).quorum.propose(barrier(COUNTER_VOTER, n)).await.expect("applied").index;
    }
    for id in 1..=3 {
        cluster.wait_applied(id, last).await;
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    assert!(matches!(cluster.voter_mut(1).events.try_recv(), Some(AppliedEvent::Restored { .. })));
    cluster.elect(2).await;
    let applied = cluster.voter(2).quorum.propose(barrier(COUNTER_VOTER, n + 1)).await.expect("applied");
    assert_eq!(applied.outcome, Ok(()));
    assert!(applied.index > last);
    for id in 1..=3 {
        cluster.wait_applied(id, applied.index).await;
        assert_eq!(cluster.voter(id).quorum.state().0.newest_incarnation(VoterId(COUNTER_VOTER)), Some(n + 1));
    }
}

#[tokio::test]
async fn lagging_voter_catches_up_from_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    cluster.stop(3).await;
    let (mut last, mut n) = (0, 0);
    // Snapshots are written concurrently with the proposals, and purge the earlier entries.
    while cluster.voter(1).quorum.metrics().purged.is_none_or(|id| id.index <= 50) {
        n += 1;
        assert!(n < 20_000, "the log was not purged");
        last = cluster.voter(2).quorum.propose(barrier(1, n)).await.expect("applied").index;
    }
    cluster.restart(3).await;
    cluster.wait_applied(3, last).await;
    assert_eq!(cluster.voter(3).quorum.state().0, cluster.voter(1).quorum.state().0);
    let mut restored = false;
    while let Some(event) = cluster.voter_mut(3).events.try_recv() {
        restored |= matches!(event, AppliedEvent::Restored { .. });
    }
    assert!(restored);
}

#[tokio::test]
async fn large_entries_are_replicated_in_several_appends() {
    let mut cluster = Cluster::start(3).await;
    cluster.elect(1).await;
    cluster.stop(3).await;
    let large =
        |bytes| Entry::Configure { voters: Vec::new(), groups: vec![GroupId::new(&"g".repeat(bytes))], lease_ns: 1 };
    let mut last = 0;
    for _ in 0..30 {
        last = cluster.voter(2).quorum.propose(large(200_000)).await.expect("applied").index;
    }
    let refused = cluster.voter(2).quorum.propose(large(300_000)).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge(_))), "{refused:?}");
    cluster.restart(3).await;
    cluster.wait_applied(3, last).await;
    let mut entries = 0;
    while let Some(event) = cluster.voter_mut(3).events.try_recv() {
        entries += usize::from(matches!(event, AppliedEvent::Entry { entry: Some(_), .. }));
    }
    assert_eq!(entries, 30);
}

#[tokio::test]
async fn decreased_incarnation_is_rejected() {
    let mut cluster = Cluster::start(3).await;
    cluster.elect(1).await;
    let applied = cluster.voter(1).quorum.propose(barrier(3, 5)).await.expect("applied");
    cluster.wait_applied(3, applied.index).await;
    cluster.stop(3).await;
    wait("the log is closed", || cluster.is_closed(3)).await;
    let refused = cluster.try_start(3).await.expect_err("refused");
    assert!(matches!(refused, QuorumError::StaleIncarnation { recorded: 5, own: 2 }), "{refused}");
}

#[tokio::test]
async fn heartbeats_resume_after_a_leadership_transfer() {
    let cluster = Cluster::start(3).await;
    cluster.elect(1).await;
    cluster.voter(1).quorum.propose(barrier(1, 1)).await.expect("applied");
    for next in [2, 1, 3, 1] {
        let leader = cluster.leader().expect("present");
        cluster.voter(leader).quorum.pause_heartbeats();
        cluster.elect(next).await;
    }
    // Voter 1 has paused its heartbeats twice and leads again. They must resume without further
    // proposals.
    let applied = cluster.voter(1).quorum.propose(barrier(1, 2)).await.expect("applied");
    cluster.wait_applied(2, applied.index).await;
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        wait("the followers acknowledge heartbeats", || {
            cluster.voter(1).quorum.metrics().millis_since_quorum_ack.is_some_and(|ms| ms < 800)
        })
        .await;
    }
}

#[tokio::test]
async fn isolated_voter_does_not_increase_its_term() {
    let mut cluster = Cluster::start(3).await;
    cluster.elect(1).await;
    cluster.stop(1).await;
    cluster.stop(2).await;
    let before = cluster.voter(3).quorum.view().term;
    assert!(cluster.voter(3).quorum.elect(Duration::from_millis(100)).await.is_err());
    assert_eq!(cluster.voter(3).quorum.view().term, before);
}

#[tokio::test]
async fn stopped_raft_grants_no_pre_vote() {
    let mut cluster = Cluster::start(3).await;
    cluster.elect(1).await;
    cluster.stop(1).await;
    let answers = cluster.stop_raft(2).await;
    wait("voter 2 can be asked", || cluster.voter(3).channel.connected(VoterId(2)) == [true, true]).await;
    assert_eq!(
        cluster.voter(3).quorum.elect(Duration::from_millis(100)).await,
        Err(ElectError::NoMajority { granted: 1 })
    );
    drop(answers);
}

#[tokio::test]
async fn a_voter_whose_disk_was_wiped_is_refused() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    cluster.voter(1).quorum.propose(barrier(3, 1)).await.expect("applied");
    cluster.stop(3).await;
    cluster.wipe(3);
    let refused = cluster.try_start(3).await.expect_err("refused");
    assert!(matches!(refused, QuorumError::DataLost { me: VoterId(3), incarnation: 1, .. }), "{refused}");
}

/// The peers know an incarnation above 1, either from memory or only from their logs.
#[tokio::test]
async fn wiped_voter_with_a_high_incarnation_is_rejected() {
    let mut cluster = Cluster::start(3).await;
    cluster.stop(3).await;
    cluster.restart(3).await;
    cluster.form(1).await;
    let newest = cluster.voter(3).channel.own_incarnation();
    assert!(newest > 1);
    let last = cluster.voter(1).quorum.propose(barrier(3, newest)).await.expect("applied").index;
    cluster.wait_applied(2, last).await;
    cluster.stop(3).await;
    cluster.wipe(3);
    for peers_forget in [false, true] {
        if peers_forget {
            for id in 1..=2 {
                cluster.stop(id).await;
                cluster.restart(id).await;
            }
        }
        let refused = cluster.try_start(3).await.expect_err("refused");
        assert!(matches!(refused, QuorumError::DataLost { incarnation, .. } if incarnation == newest), "{refused}");
        cluster.wipe(3);
    }
}

#[tokio::test]
async fn stale_data_dir_cannot_vote() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    cluster.stop(3).await;
    let copy = cluster.copy(3);
    let mut newest = 0;
    for _ in 0..2 {
        cluster.restart(3).await;
        newest = cluster.voter(3).channel.own_incarnation();
        let last = cluster.voter(1).quorum.propose(barrier(3, newest)).await.expect("applied").index;
        cluster.wait_applied(2, last).await;
        cluster.stop(3).await;
    }
    cluster.restore(3, &copy);
    cluster.stop(1).await;
    // After a restart, voter 2 knows the incarnations of its peers only from its log.
    cluster.stop(2).await;
    cluster.restart(2).await;
    cluster.restart(3).await;
    assert_eq!(cluster.voter(2).channel.incarnation(VoterId(3)), newest);
    // On a busy machine, a leftover task of voter 1 may report an older incarnation first.
    wait("the stale copy is notified", || cluster.voter(3).channel.superseded_by().is_some()).await;
    assert_eq!(
        cluster.voter(2).quorum.elect(Duration::from_millis(100)).await,
        Err(ElectError::NoMajority { granted: 1 })
    );
}

#[tokio::test]
async fn new_member_learns_then_votes_and_is_rejected_after_a_wipe() {
    let mut cluster = Cluster::start(3).await;
    cluster.form(1).await;
    cluster.voters.push(VoterId(4));
    for id in 1..=3 {
        cluster.stop(id).await;
        cluster.restart(id).await;
    }
    cluster.elect(1).await;
    cluster.try_start(4).await.expect("join");
    let last = cluster.voter(1).quorum.propose(barrier(1, 3)).await.expect("applied").index;
    cluster.set_voters(1, &[1, 2, 3]).await;
    cluster.wait_applied(4, last).await;
    assert_eq!(cluster.voter(4).quorum.elect(Duration::from_millis(100)).await, Err(ElectError::NotAVoter));

    cluster.set_voters(1, &[1, 2, 3, 4]).await;
    cluster.set_voters(1, &[1, 2, 4]).await;
    cluster.stop(3).await;
    cluster.voter(1).quorum.pause_heartbeats();
    cluster.elect(4).await;
    cluster.stop(2).await;
    // Two of the three current voters are running.
    let applied = cluster.voter(1).quorum.propose(barrier(1, 4)).await.expect("applied");
    assert_eq!(applied.outcome, Ok(()));

    cluster.restart(2).await;
    cluster.wait_applied(2, applied.index).await;
    cluster.stop(4).await;
    cluster.wipe(4);
    let refused = cluster.try_start(4).await.expect_err("refused");
    assert!(matches!(refused, QuorumError::DataLost { me: VoterId(4), .. }), "{refused}");
}

#[tokio::test]
async fn random_bytes_on_the_rpc_port_are_counted_and_ignored() {
    use tokio::io::AsyncWriteExt;
    let cluster = Cluster::start(3).await;
    cluster.form(1).await;
    let target = cluster.address(2, 1);
    let mut random: u64 = 0x9e37_79b9_7f4a_7c15;
    for n in 0..200u64 {
        // Most connections come from a peer's address, so that they reach the handshake. The rest
        // come from an unknown address.
        let from = if n % 4 == 0 { "127.0.0.1:0".parse().expect("address") } else { cluster.source(1, 1) };
        let socket = tokio::net::TcpSocket::new_v4().expect("socket");
        socket.bind(from).expect("bound");
        let mut stream = socket.connect(target).await.expect("connected");
        let mut bytes = Vec::new();
        for _ in 0..n * 7 % 300 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            bytes.push(random as u8);
        }
        if n % 3 == 0 && bytes.len() > 1 {
            // Send garbage with the correct length prefix for a handshake.
            bytes[..2].copy_from_slice(&69u16.to_be_bytes());
        }
        // The other side may have closed already.
        drop(stream.write_all(&bytes).await);
    }
    let counted = |names: &[&str]| {
        let counters = cluster.voter(2).channel.counters().all();
        counters.iter().filter(|(name, _)| names.contains(name)).map(|(_, count)| count).sum::<u64>()
    };
    wait("unknown peers are counted", || counted(&["strangers"]) >= 50).await;
    wait("the rest are counted", || counted(&["bad_handshakes", "slow_handshakes", "crowded"]) >= 150).await;
    let applied = cluster.voter(2).quorum.propose(barrier(2, 1)).await.expect("applied");
    assert_eq!(applied.outcome, Ok(()));
}
