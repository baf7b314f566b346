//! The changes that go ahead of the stream.

use super::*;

/// Opens a connection every 5 ms. Returns how many updates the stream has brought to B.
fn open_steadily(cluster: &mut Cluster, numbers: std::ops::Range<u32>, copy_loss: f64) -> usize {
    cluster.nodes[A].agent.borrow_mut().sent_early.get_or_insert_default();
    let mut updates = 0;
    for number in numbers {
        let before = replicated(cluster);
        cluster.open(A, number..number + 1, Endpoint::Socket);
        cluster.run(5);
        updates += usize::from(replicated(cluster) != before);
        let copies = cluster.nodes[A].agent.borrow_mut().sent_early.replace(Vec::new());
        for (peer, copy) in copies.into_iter().flatten() {
            if !cluster.random.random_bool(copy_loss) {
                cluster.nodes[usize::from(peer.0 - 1)].agent.borrow_mut().early.push((id(A), copy));
            }
        }
    }
    updates
}

fn replicated(cluster: &Cluster) -> usize {
    cluster.nodes[B].engine.status().groups[&GroupId::new("web")].replicated
}

#[test]
fn the_standby_rarely_wakes_and_still_resets_the_newest_connections() {
    let mut cluster = Cluster::new(10_000);
    open_steadily(&mut cluster, 0..200, 0.0);
    let updates = open_steadily(&mut cluster, 200..630, 0.0);
    assert!(updates <= 10 && replicated(&cluster) < 625, "{updates} updates in 2 s");
    cluster.fail_over(A, B, 2);
    cluster.run(1_000);
    assert!(cluster.clients.len() <= 2, "only the last 10 ms may be missed: {}", cluster.clients.len());
}

#[test]
fn the_stream_carries_every_batch_at_once_if_the_copies_are_lost() {
    let mut cluster = Cluster::new(10_000);
    open_steadily(&mut cluster, 0..200, 0.0);
    open_steadily(&mut cluster, 200..630, 1.0);
    assert!(replicated(&cluster) >= 628, "{}", replicated(&cluster));
}

#[test]
fn a_copy_that_arrives_after_the_stream_does_not_revive_a_connection() {
    let mut cluster = Cluster::new(10_000);
    open_steadily(&mut cluster, 0..230, 0.0);
    let late = cluster.nodes[B].agent.borrow().early.clone();
    cluster.close(A, 0..230);
    cluster.run(1_000);
    assert!(!late.is_empty());
    cluster.nodes[B].agent.borrow_mut().early = late;
    cluster.fail_over(A, B, 2);
    cluster.run(1_000);
    assert!(cluster.received.is_empty());
}
