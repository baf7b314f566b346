//! Two machines without an arbiter: an entry needs both, or the one that has fenced the other (docs/internals/safety.md, rule 12).

use std::time::Duration;

use baton_cluster::{
    entry::{Entry, SeatEntry},
    ids::{GroupId, Role, VoterId},
    pair::ThirdVote,
};
use baton_quorum::{ElectError, QuorumError, SeatError, learn_anew};
use tokio::time::timeout;

use super::support::{Cluster, barrier, wait};

const ONE: VoterId = VoterId(1);
const TWO: VoterId = VoterId(2);

fn alone(node: VoterId, other: VoterId, incarnation: u64) -> Entry {
    Entry::Seat(SeatEntry::Alone { node, other, incarnation, left: false, forced: false })
}

/// An entry that forms the cluster, or leaves it with this group alone.
fn group(name: &str) -> Entry {
    let voters = vec![(ONE, Role::Node), (TWO, Role::Node)];
    Entry::Configure { voters, groups: vec![GroupId::new(name)], lease_ns: 1 }
}

fn has(cluster: &Cluster, at: u8, group: &str) -> bool {
    cluster.voter(at).quorum.state().0.groups.contains_key(&GroupId::new(group))
}

/// Whether an entry is committed soon.
async fn commits(cluster: &Cluster, at: u8, entry: Entry) -> bool {
    let proposed = timeout(Duration::from_millis(500), cluster.voter(at).quorum.propose(entry)).await;
    matches!(proposed, Ok(Ok(applied)) if applied.outcome.is_ok())
}

async fn pair() -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.two_nodes = true;
    let (first, second) = futures::future::join(cluster.launcher(1).start(), cluster.launcher(2).start()).await;
    cluster.take(1, first.expect("started"));
    cluster.take(2, second.expect("started"));
    cluster.elect(1).await;
    assert!(commits(&cluster, 1, group("first")).await);
    for id in [1, 2] {
        let own = cluster.voter(id).channel.own_incarnation();
        assert!(commits(&cluster, 1, barrier(id, own)).await);
    }
    cluster
}

#[tokio::test]
async fn one_of_two_commits_nothing_before_it_has_fenced_the_other() {
    let mut cluster = pair().await;
    let started = cluster.voter(2).channel.own_incarnation();
    cluster.stop(2).await;
    assert!(!commits(&cluster, 1, group("open")).await, "both are needed");

    let quorum = &cluster.voter(1).quorum;
    assert_eq!(quorum.take_seat(TWO, started + 1, false).await, Err(SeatError::Started));
    assert!(!quorum.has_seat());
    quorum.take_seat(TWO, started, false).await.expect("taken");
    // The other boots: nothing of it comes into the log before that says who is alone.
    let again = cluster.launcher(2);
    let other = tokio::spawn(async move { again.start().await });
    wait("it is connected", || cluster.voter(1).channel.incarnation(TWO) > started).await;
    let other = other.await.expect("ended").expect("started");
    let own = other.channel.own_incarnation();
    let refused = timeout(Duration::from_millis(300), other.quorum.propose(barrier(2, own))).await;
    assert!(!matches!(refused, Ok(Ok(_))), "{refused:?}");
    other.quorum.stop().await;
    drop(other.channel);
    wait("the open entry is committed", || has(&cluster, 1, "open")).await;
    assert!(commits(&cluster, 1, alone(ONE, TWO, started)).await);
    assert_eq!(cluster.voter(1).quorum.take_seat(TWO, started, false).await, Err(SeatError::Taken));

    // It goes on alone after a restart, too.
    cluster.stop(1).await;
    cluster.restart(1).await;
    cluster.elect(1).await;
    assert!(commits(&cluster, 1, group("alone")).await);

    // The other is back, and follows until both are a pair again.
    cluster.restart(2).await;
    let back = cluster.voter(2).channel.own_incarnation();
    assert!(commits(&cluster, 1, barrier(2, back)).await);
    let last = cluster.voter(1).quorum.state().1;
    cluster.applied(2, last).await;
    assert!(!cluster.voter(2).quorum.has_seat());
    assert_eq!(cluster.voter(2).quorum.elect().await, Err(ElectError::NoMajority { granted: 1 }));
    // From the moment when `pair` is in its log it commits nothing without the other, which may have applied it already.
    cluster.stop(2).await;
    assert!(!commits(&cluster, 1, Entry::Seat(SeatEntry::Pair)).await);
    assert!(!cluster.voter(1).quorum.has_seat());
    cluster.restart(2).await;
    wait("both are a pair", || cluster.voter(2).quorum.seating().alone().is_none()).await;
    cluster.stop(2).await;
    assert!(!commits(&cluster, 1, group("late")).await, "both are needed again");
}

#[tokio::test]
async fn a_third_machine_takes_the_place_of_the_seat() {
    let mut cluster = pair().await;
    // The new configuration names three, and the log still says that they are a pair.
    cluster.voters.push(VoterId(3));
    cluster.two_nodes = false;
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.restart(id).await;
        cluster.elect(id).await;
        let quorum = &cluster.voter(id).quorum;
        assert_eq!((quorum.partner(), quorum.third_vote()), (Some(VoterId(3 - id)), ThirdVote::Seat));
        let own = cluster.voter(id).channel.own_incarnation();
        assert!(commits(&cluster, id, barrier(id, own)).await);
    }
    cluster.restart(3).await;
    cluster.follow_with(2, &[1, 2], true).await;
    let last = cluster.voter(2).quorum.state().1;
    cluster.applied(3, last).await;
    let started = cluster.voter(1).channel.own_incarnation();
    cluster.stop(1).await;
    assert!(!commits(&cluster, 2, group("learns")).await, "it only learns");

    // It comes while one of them is alone.
    cluster.voter(2).quorum.take_seat(ONE, started, false).await.expect("taken");
    assert!(commits(&cluster, 2, alone(TWO, ONE, started)).await);
    cluster.follow_with(2, &[1, 2, 3], false).await;
    assert_eq!(cluster.voter(2).quorum.third_vote(), ThirdVote::Machine);
    assert!(commits(&cluster, 2, group("third")).await);
    cluster.restart(1).await;
    cluster.elect(2).await;
    let last = cluster.voter(2).quorum.state().1;
    cluster.applied(1, last).await;
    // From now on any two are enough, and nobody is fenced.
    cluster.stop(2).await;
    cluster.elect(1).await;
    assert!(commits(&cluster, 1, group("two")).await);
    cluster.stop(3).await;
    assert!(!commits(&cluster, 1, group("one")).await);
}

#[tokio::test]
async fn who_has_fenced_and_is_behind_the_third_machine_lets_the_other_in_again() {
    let mut cluster = pair().await;
    cluster.voters.push(VoterId(3));
    cluster.two_nodes = false;
    for id in [1, 2] {
        cluster.stop(id).await;
        cluster.restart(id).await;
    }
    cluster.elect(2).await;
    cluster.restart(3).await;
    cluster.follow_with(2, &[1, 2, 3], false).await;
    cluster.applied(1, cluster.voter(2).quorum.state().1).await;
    cluster.stop(1).await;
    assert!(commits(&cluster, 2, group("ahead")).await);
    let last = cluster.voter(2).quorum.state().1;
    cluster.stop(2).await;

    cluster.restart(1).await;
    let quorum = &cluster.voter(1).quorum;
    quorum.take_seat(TWO, quorum.seating().start(TWO), false).await.expect("taken");
    assert!(quorum.elect().await.is_err());
    cluster.restart(2).await;
    cluster.elect(2).await;
    cluster.applied(1, last).await;
    assert!(!cluster.voter(1).quorum.has_seat());
}

#[tokio::test]
async fn who_is_alone_says_so_in_its_own_log_first() {
    let cluster = pair().await;
    let started = cluster.voter(1).channel.own_incarnation();
    // The leader leaves: the other must say that it is alone, and does not lead yet.
    assert!(!commits(&cluster, 1, alone(TWO, ONE, started)).await);
    cluster.voter(1).quorum.step_aside();
    cluster.elect(2).await;
    assert!(commits(&cluster, 1, alone(TWO, ONE, started)).await);
    assert!(cluster.voter(2).quorum.has_seat() && !cluster.voter(1).quorum.has_seat());
}

/// Starts a voter whose start was refused for its log, as the next start of its agent does.
async fn learns(cluster: &mut Cluster, id: u8) {
    let refused = cluster.try_start(id).await.expect_err("refused");
    let (QuorumError::Forgotten { incarnation, .. } | QuorumError::Overruled { incarnation, .. }) = refused else {
        panic!("{refused}");
    };
    // An agent has both in one folder.
    learn_anew(&cluster.data(id).join("quorum"), incarnation).expect("its log is aside");
    baton_quorum::incarnation::resume(&cluster.data(id), incarnation).expect("written");
    cluster.restart(id).await;
}

#[tokio::test]
async fn a_machine_of_two_with_an_empty_disk_learns_from_the_one_that_is_alone() {
    let mut cluster = pair().await;
    let started = cluster.voter(2).channel.own_incarnation();
    cluster.stop(2).await;
    cluster.wipe(2);
    cluster.voter(1).quorum.take_seat(TWO, started, false).await.expect("taken");
    assert!(commits(&cluster, 1, alone(ONE, TWO, started)).await);
    learns(&mut cluster, 2).await;
    let own = cluster.voter(2).channel.own_incarnation();
    assert!(own > started && commits(&cluster, 1, barrier(2, own)).await);
    let last = cluster.voter(1).quorum.state().1;
    cluster.applied(2, last).await;
    assert!(commits(&cluster, 1, Entry::Seat(SeatEntry::Pair)).await);
}

#[tokio::test]
async fn a_machine_that_an_operator_has_overruled_gives_up_what_it_wrote_alone() {
    let mut cluster = pair().await;
    let [one, two] = [1, 2].map(|id| cluster.voter(id).channel.own_incarnation());
    cluster.stop(2).await;
    cluster.voter(1).quorum.take_seat(TWO, two, false).await.expect("taken");
    assert!(commits(&cluster, 1, alone(ONE, TWO, two)).await && commits(&cluster, 1, group("overruled")).await);
    cluster.stop(1).await;

    cluster.restart(2).await;
    cluster.voter(2).quorum.take_seat(ONE, one, true).await.expect("taken");
    cluster.elect(2).await;
    let word = SeatEntry::Alone { node: TWO, other: ONE, incarnation: one, left: false, forced: true };
    assert!(commits(&cluster, 2, Entry::Seat(word)).await);

    learns(&mut cluster, 1).await;
    let own = cluster.voter(1).channel.own_incarnation();
    assert!(commits(&cluster, 2, barrier(1, own)).await);
    let last = cluster.voter(2).quorum.state().1;
    cluster.applied(1, last).await;
    assert!(!has(&cluster, 1, "overruled"));
}
