//! Nodes that return after an interruption, and clients that are hard to reach.

use super::*;

/// Responds to 100 SYN-ACKs per second, and looks at one tickle per connection in 500 ms.
#[derive(Default)]
pub(super) struct LimitedClient {
    is_behind_nat: bool,
    handled_at: HashMap<Key, Nanos>,
    challenges_by_second: HashMap<u64, u32>,
}

impl LimitedClient {
    pub(super) fn responds(&mut self, now: Nanos, segment: Segment) -> bool {
        let is_too_soon = self.handled_at.get(&segment.connection.key).is_some_and(|at| now < at + 500 * MILLISECOND);
        if is_too_soon || (self.is_behind_nat && segment.flags == ACK) {
            return false;
        }
        self.handled_at.insert(segment.connection.key, now);
        let challenges = self.challenges_by_second.entry(now / (1_000 * MILLISECOND)).or_default();
        *challenges += u32::from(segment.flags != ACK);
        segment.flags == ACK || *challenges <= 100
    }
}

#[test]
fn a_client_that_limits_its_challenge_acks_is_reset_completely() {
    for (is_behind_nat, milliseconds) in [(false, 1_000), (true, 20_000)] {
        let mut cluster = Cluster::new(10_000);
        cluster.limited = Some(LimitedClient { is_behind_nat, ..LimitedClient::default() });
        cluster.open(A, 0..1_500, Endpoint::Socket);
        cluster.run(50);
        cluster.fail_over(A, B, 2);
        cluster.run(milliseconds);
        assert_eq!(cluster.clients.len(), 0, "behind NAT: {is_behind_nat}");
        cluster.run(10_000);
        assert!(!cluster.nodes[B].engine.is_resetting());
    }
}

#[test]
fn connections_that_end_without_a_lease_are_reset_when_it_returns() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.run(50);
    cluster.nodes[A].agent.borrow_mut().lacks_lease = true;
    cluster.close(A, 4..10);
    cluster.run(50);
    assert_eq!(cluster.status(B).replicated, 10, "B may yet take over");
    cluster.nodes[A].agent.borrow_mut().lacks_lease = false;
    cluster.run(100);
    assert_eq!(cluster.clients, (0..4).map(|number| connection(number).key).collect());
    assert_eq!(cluster.status(B).replicated, 4);
}

#[test]
fn a_node_that_returns_resets_the_connections_that_it_has_lost_meanwhile() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.run(50);
    cluster.set_gate(A, 1, GateRole::Closed);
    cluster.own(B, 2, GateRole::Owner { steer: Some(id(A)) });
    cluster.close(A, 4..10);
    cluster.run(50);
    cluster.nodes[A].network.alive = (0..4).map(|number| connection(number).key).collect();
    cluster.set_gate(A, 1, GateRole::Drain { to: id(B) });
    cluster.run(100);
    assert_eq!(cluster.clients, cluster.nodes[A].network.alive);
}

#[test]
fn a_node_that_has_rebooted_in_its_grace_period_does_not_erase_its_replica() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.run(50);
    cluster.own(B, 2, GateRole::Owner { steer: Some(id(A)) });
    cluster.close(A, 0..10);
    cluster.start(A);
    cluster.set_gate(A, 1, GateRole::Drain { to: id(B) });
    cluster.run(500);
    cluster.set_gate(B, 2, OWNER);
    cluster.run(50);
    assert!(cluster.clients.is_empty());
}
