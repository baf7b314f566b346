//! Tests of several engines, with a simulated clock, channel, kernel and clients.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap, HashSet},
    net::{Ipv4Addr, SocketAddr},
    rc::Rc,
};

use baton_types::{
    gate::GateRole,
    ids::{Epoch, GroupId, MILLISECOND, Nanos, VoterId},
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::{
    Agent, Group, GroupStatus, Outcome, Report, Settings,
    connection::{Change, Connection, Endpoint, Key},
    engine::Engine,
    segment::{ACK, RST, SYN, Segment},
    sweep::{Hop, Network},
    tracker::Source,
};

mod early_copies;
mod interruptions;

use interruptions::LimitedClient;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const OWNER: GateRole = GateRole::Owner { steer: None };
/// The sequence number that every client expects.
const EXPECTED: u32 = 123_456;

pub fn connection(number: u32) -> Connection {
    let client = SocketAddr::from((Ipv4Addr::from(0x0a00_0000 | number >> 16), number as u16));
    Connection::new(SocketAddr::from(([192, 0, 2, 1], 80)), client)
}

fn groups() -> Vec<Group> {
    vec![Group {
        id: GroupId::new("web"),
        slot: 0,
        vips: vec![connection(0).vip],
        interfaces: Vec::new(),
        can_relay: false,
        nodes: [A, B, C].map(id).into(),
    }]
}

fn id(node: usize) -> VoterId {
    VoterId(node as u8 + 1)
}

#[derive(Default)]
struct AgentState {
    gate: (Epoch, GateRole),
    lacks_lease: bool,
    outbox: Vec<(VoterId, Vec<u8>)>,
    /// The early copies that this node has sent, if it can send any, and those that wait for it.
    sent_early: Option<Vec<(VoterId, Vec<u8>)>>,
    early: Vec<(VoterId, Vec<u8>)>,
    reports: Vec<Report>,
}

impl Agent for Rc<RefCell<AgentState>> {
    fn gate(&self, _slot: u32) -> (Epoch, GateRole) {
        self.borrow().gate
    }

    fn holds_lease(&self) -> bool {
        !self.borrow().lacks_lease
    }

    fn send(&self, peer: VoterId, message: &[u8]) {
        self.borrow_mut().outbox.push((peer, message.to_vec()));
    }

    fn send_early(&mut self, peer: VoterId, message: &[u8]) -> bool {
        self.borrow_mut().sent_early.as_mut().map(|sent| sent.push((peer, message.to_vec()))).is_some()
    }

    fn take_early(&mut self) -> Vec<(VoterId, Vec<u8>)> {
        std::mem::take(&mut self.borrow_mut().early)
    }

    fn report(&self, report: Report) {
        self.borrow_mut().reports.push(report);
    }
}

#[derive(Default)]
struct FakeSource {
    open: HashMap<Key, Endpoint>,
    events: Vec<(Connection, Change)>,
    has_lost_events: bool,
    is_polled: bool,
    scans: usize,
}

impl Source for FakeSource {
    fn read(&mut self, changes: &mut Vec<(Connection, Change)>) -> bool {
        changes.extend(self.events.drain(..).filter(|_| !self.is_polled));
        !std::mem::take(&mut self.has_lost_events)
    }

    fn scan(&mut self, visit: &mut dyn FnMut(Connection, Endpoint)) -> (Nanos, bool) {
        self.scans += 1;
        self.open.iter().for_each(|(key, endpoint)| visit(Connection { key: *key, ..connection(0) }, *endpoint));
        (MILLISECOND, true)
    }

    fn polling_reason(&self) -> Option<&str> {
        self.is_polled.then_some("no sockops")
    }
}

#[derive(Default)]
struct FakeNetwork {
    sent: Vec<Segment>,
    alive: HashSet<Key>,
    has_conntrackd: bool,
}

impl Network for FakeNetwork {
    fn route(&mut self, segment: Segment) {
        self.sent.push(segment);
    }

    fn reply(&mut self, segment: Segment, _hop: Hop) {
        self.sent.push(segment);
    }

    fn is_alive(&mut self, connection: Connection, _endpoint: Endpoint, _ifindex: u32) -> bool {
        self.alive.contains(&connection.key)
    }

    fn has_conntrackd(&mut self) -> bool {
        self.has_conntrackd
    }
}

struct Node {
    engine: Engine<Rc<RefCell<AgentState>>>,
    agent: Rc<RefCell<AgentState>>,
    source: FakeSource,
    network: FakeNetwork,
    /// The engine runs only at this time or after an input, so that a missing deadline fails a test.
    step_at: Option<Nanos>,
    is_down: bool,
}

struct Cluster {
    nodes: Vec<Node>,
    now: Nanos,
    limit: usize,
    incarnations: BTreeMap<VoterId, u64>,
    /// The connections that their clients believe to be open.
    clients: HashSet<Key>,
    /// The segments that reached the clients, with their times.
    received: Vec<(Nanos, Segment)>,
    message_loss: f64,
    packet_loss: f64,
    /// If set, the clients are one Linux machine with a limit on its challenge ACKs.
    limited: Option<LimitedClient>,
    random: SmallRng,
}

impl Cluster {
    /// Creates three nodes, of which A owns the group.
    fn new(limit: usize) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            now: MILLISECOND,
            limit,
            incarnations: BTreeMap::new(),
            clients: HashSet::new(),
            received: Vec::new(),
            message_loss: 0.0,
            packet_loss: 0.0,
            limited: None,
            random: SmallRng::seed_from_u64(1),
        };
        [A, B, C].into_iter().for_each(|node| cluster.start(node));
        cluster.own(A, 1, OWNER);
        cluster.run(300);
        cluster
    }

    /// Starts or reloads an agent.
    fn start(&mut self, node: usize) {
        let incarnation = *self.incarnations.entry(id(node)).and_modify(|number| *number += 1).or_insert(1);
        let agent = self.nodes.get(node).map(|old| Rc::clone(&old.agent)).unwrap_or_default();
        let settings = Settings { me: id(node), incarnation, connections_max: self.limit, realtime: false };
        let mut engine = Engine::new(settings, Rc::clone(&agent));
        engine.set_groups(groups());
        if let Some(old) = self.nodes.get_mut(node) {
            old.engine = engine;
            old.source.events.clear();
        } else {
            let (source, network) = Default::default();
            self.nodes.push(Node { engine, agent, source, network, step_at: None, is_down: false });
        }
        for node in &mut self.nodes {
            node.engine.set_peers(&self.incarnations);
            node.step_at = Some(0);
        }
    }

    fn set_gate(&mut self, node: usize, epoch: Epoch, role: GateRole) {
        self.nodes[node].agent.borrow_mut().gate = (epoch, role);
        self.nodes[node].step_at = Some(0);
    }

    fn own(&mut self, node: usize, epoch: Epoch, role: GateRole) {
        self.set_gate(node, epoch, role);
        self.nodes[node].engine.set_announced(&GroupId::new("web"), epoch);
    }

    fn fail_over(&mut self, from: usize, to: usize, epoch: Epoch) {
        self.nodes[from].is_down = true;
        self.own(to, epoch, OWNER);
    }

    fn open(&mut self, node: usize, numbers: std::ops::Range<u32>, endpoint: Endpoint) {
        for connection in numbers.map(connection) {
            self.clients.insert(connection.key);
            self.nodes[node].source.open.insert(connection.key, endpoint);
            self.nodes[node].source.events.push((connection, Change::Opened(endpoint)));
        }
    }

    /// Closes connections on the server only.
    fn close(&mut self, node: usize, numbers: std::ops::Range<u32>) {
        for connection in numbers.map(connection) {
            self.nodes[node].source.open.remove(&connection.key);
            self.nodes[node].source.events.push((connection, Change::Closed));
        }
    }

    fn run(&mut self, milliseconds: u64) {
        for _ in 0..4 * milliseconds {
            self.now += MILLISECOND / 4;
            [A, B, C].into_iter().for_each(|node| self.step(node));
        }
    }

    fn step(&mut self, index: usize) {
        let (now, node) = (self.now, &mut self.nodes[index]);
        let has_events = !node.source.events.is_empty() && !node.source.is_polled && node.engine.awaits_changes();
        if node.is_down || !(has_events || node.step_at.is_some_and(|at| at <= now)) {
            return;
        }
        node.step_at = node.engine.step(now, &mut node.source, &mut node.network);
        for segment in std::mem::take(&mut node.network.sent) {
            if self.random.random_bool(self.packet_loss) {
                continue;
            }
            self.received.push((now, segment));
            let response = if segment.flags == RST {
                assert_eq!(segment.sequence, EXPECTED);
                self.clients.remove(&segment.connection.key);
                continue;
            } else if self.clients.contains(&segment.connection.key) {
                if self.limited.as_mut().is_some_and(|client| !client.responds(now, segment)) {
                    continue;
                }
                Segment { flags: ACK, acknowledgment: EXPECTED, ..segment }
            } else {
                Segment { flags: RST, sequence: segment.acknowledgment, ..segment }
            };
            node.engine.receive_segment(now, response, Hop::default());
            node.step_at = Some(0);
        }
        let outbox = std::mem::take(&mut node.agent.borrow_mut().outbox);
        for (peer, message) in outbox {
            let peer = &mut self.nodes[usize::from(peer.0) - 1];
            if !peer.is_down && !self.random.random_bool(self.message_loss) {
                peer.engine.receive_message(now, id(index), &message);
                peer.step_at = Some(0);
            }
        }
    }

    fn status(&self, node: usize) -> GroupStatus {
        self.nodes[node].engine.status().groups[&GroupId::new("web")]
    }

    fn outcomes(&self, node: usize) -> Vec<Outcome> {
        self.nodes[node].agent.borrow().reports.iter().map(|report| report.outcome).collect()
    }
}

#[test]
fn parsers_take_any_input() {
    baton_parsers::replay();
}

#[test]
fn a_failover_resets_the_open_connections_newest_first_and_clears_all_replicas() {
    let mut cluster = Cluster::new(10_000);
    cluster.open(A, 0..1_100, Endpoint::Socket);
    cluster.run(20);
    cluster.close(A, 1_000..1_100);
    cluster.clients.retain(|key| key.client_port < 1_000);
    cluster.run(20);
    cluster.fail_over(A, B, 2);
    cluster.run(20);
    assert!(cluster.clients.is_empty());
    let first: Vec<_> = cluster.received[..1_000].iter().map(|(_, sent)| (sent.connection, sent.flags)).collect();
    assert_eq!(first, (0..1_000).rev().map(|number| (connection(number), SYN | ACK)).collect::<Vec<_>>());
    assert!(cluster.received.windows(130).all(|window| window[129].0 - window[0].0 >= MILLISECOND / 2), "not paced");
    assert_eq!(cluster.outcomes(B), [Outcome { reset: 1_000, ..Outcome::default() }]);
    assert_eq!(cluster.status(C).replicated, 1_000, "B may yet fail before it has finished");
    cluster.run(2_000);
    assert_eq!((cluster.status(C).replicated, cluster.outcomes(B).len()), (0, 1));
    assert!(!cluster.nodes[B].engine.is_resetting());
}

#[test]
fn an_idle_cluster_has_no_deadlines_and_does_not_scan() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.run(1_000);
    assert!(cluster.nodes.iter().all(|node| node.step_at.is_none()));
    assert_eq!(cluster.nodes[A].source.scans, 1);
}

#[test]
fn replicas_converge_despite_lost_messages() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(100_000);
        (cluster.message_loss, cluster.random) = (0.1, SmallRng::seed_from_u64(seed));
        for _ in 0..100 {
            let (opened, closed) = (cluster.random.random_range(0..5_000), cluster.random.random_range(0..5_000));
            cluster.open(A, opened..opened + 300, Endpoint::Socket);
            cluster.close(A, closed..closed + 300);
            cluster.run(7);
        }
        cluster.message_loss = 0.0;
        cluster.run(500);
        cluster.fail_over(A, B, 2);
        cluster.run(200);
        let tickled: HashSet<_> = cluster.received.iter().map(|(_, segment)| segment.connection.key).collect();
        assert!(tickled == cluster.nodes[A].source.open.keys().copied().collect(), "seed {seed}");
    }
}

#[test]
fn a_reload_of_either_side_restores_the_replica() {
    let mut cluster = Cluster::new(100_000);
    cluster.open(A, 0..30_000, Endpoint::Socket);
    cluster.run(50);
    cluster.start(B);
    cluster.run(50);
    assert_eq!(cluster.status(B).replicated, 30_000);
    cluster.close(A, 0..1_000);
    cluster.start(A);
    for _ in 0..50 {
        cluster.run(1);
        assert!(cluster.status(B).replicated >= 29_000);
    }
    assert_eq!(cluster.status(B).replicated, 29_000);
}

#[test]
fn lost_tickles_and_resets_are_repeated() {
    let mut cluster = Cluster::new(1_000);
    cluster.open(A, 0..500, Endpoint::Socket);
    cluster.run(20);
    cluster.packet_loss = 1.0;
    cluster.fail_over(A, B, 2);
    cluster.run(300);
    cluster.packet_loss = 0.0;
    cluster.run(400);
    assert!(cluster.clients.is_empty());
    // As if all the RSTs had been lost.
    cluster.clients = (0..500).map(|number| connection(number).key).collect();
    cluster.run(2_000);
    assert!(cluster.clients.is_empty());
}

#[test]
fn clients_that_never_respond_are_reported_after_the_last_round() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..3, Endpoint::Socket);
    cluster.run(20);
    cluster.packet_loss = 1.0;
    cluster.fail_over(A, B, 2);
    cluster.run(8_000);
    assert_eq!(cluster.outcomes(B), [Outcome { unanswered: 3, ..Outcome::default() }]);
    assert!(!cluster.nodes[B].engine.is_resetting());
}

#[test]
fn draining_connections_are_left_alone_until_their_node_fails() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.set_gate(A, 1, GateRole::Drain { to: id(B) });
    cluster.own(B, 2, GateRole::Owner { steer: Some(id(A)) });
    cluster.run(1_000);
    assert!(cluster.received.is_empty());
    assert_eq!(cluster.status(C).replicated, 10);
    cluster.fail_over(A, B, 2);
    cluster.run(20);
    assert!(cluster.clients.is_empty());
}

#[test]
fn a_draining_node_that_regains_the_group_resets_only_the_connections_of_the_other() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.set_gate(A, 1, GateRole::Drain { to: id(B) });
    cluster.own(B, 2, GateRole::Owner { steer: Some(id(A)) });
    cluster.open(B, 10..20, Endpoint::Socket);
    cluster.run(50);
    cluster.fail_over(B, A, 3);
    cluster.run(2_000);
    assert_eq!(cluster.clients, (0..10).map(|number| connection(number).key).collect());
}

#[test]
fn connections_that_close_behind_a_closed_gate_are_still_reset() {
    for next_owner in [A, B] {
        let mut cluster = Cluster::new(100);
        cluster.open(A, 0..10, Endpoint::Socket);
        cluster.run(50);
        cluster.set_gate(A, 1, GateRole::Closed);
        cluster.close(A, 0..10);
        cluster.run(50);
        cluster.own(next_owner, 2, OWNER);
        cluster.run(20);
        assert!(cluster.clients.is_empty());
    }
}

#[test]
fn nothing_is_sent_before_the_announcement_without_a_lease_or_in_an_outdated_epoch() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..10, Endpoint::Socket);
    cluster.own(C, 0, OWNER);
    cluster.set_gate(B, 2, OWNER);
    cluster.run(100);
    cluster.nodes[B].agent.borrow_mut().lacks_lease = true;
    cluster.fail_over(A, B, 2);
    cluster.run(100);
    assert!(cluster.received.is_empty());
    cluster.nodes[B].agent.borrow_mut().lacks_lease = false;
    cluster.run(30);
    assert!(cluster.clients.is_empty());
}

#[test]
fn a_connection_that_is_alive_on_the_new_owner_gets_no_rst() {
    let mut cluster = Cluster::new(100);
    cluster.open(A, 0..2, Endpoint::Socket);
    cluster.open(A, 2..4, Endpoint::Translated);
    cluster.run(50);
    cluster.nodes[B].network.has_conntrackd = true;
    cluster.nodes[B].network.alive.insert(connection(0).key);
    cluster.fail_over(A, B, 2);
    // conntrackd commits its state late.
    cluster.run(1_000);
    cluster.nodes[B].network.alive.insert(connection(2).key);
    cluster.run(7_000);
    assert_eq!(cluster.clients, [0, 2].map(|number| connection(number).key).into());
    assert!(cluster.received.iter().all(|(_, segment)| segment.connection != connection(2)));
    assert_eq!(cluster.outcomes(B), [Outcome { reset: 2, alive: 2, unanswered: 0 }]);
}

#[test]
fn a_full_table_counts_overflows_and_catches_up_when_it_has_room() {
    let mut cluster = Cluster::new(10);
    cluster.open(A, 0..15, Endpoint::Socket);
    cluster.run(50);
    assert_eq!((cluster.status(B).replicated, cluster.nodes[A].engine.status().overflows), (10, 5));
    cluster.close(A, 0..10);
    cluster.run(31_000);
    assert_eq!(cluster.status(B).replicated, 5);
}

#[test]
fn scans_replace_lost_or_missing_events() {
    for is_polled in [false, true] {
        let mut cluster = Cluster::new(100);
        cluster.open(A, 0..10, Endpoint::Socket);
        let source = &mut cluster.nodes[A].source;
        (source.is_polled, source.has_lost_events) = (is_polled, true);
        source.events.truncate(1);
        cluster.nodes[A].step_at = Some(0);
        cluster.run(50);
        assert_eq!(cluster.status(B).replicated, 10);
        cluster.close(A, 0..4);
        cluster.run(300);
        assert_eq!(cluster.status(B).replicated, 6);
    }
}

#[test]
fn a_group_can_be_removed_and_added_on_the_nodes_in_any_order() {
    for order in [[A, B], [B, A]] {
        let mut cluster = Cluster::new(100);
        cluster.open(A, 0..10, Endpoint::Socket);
        for groups in [Vec::new(), groups(), groups()] {
            for node in order {
                cluster.nodes[node].engine.set_groups(groups.clone());
                cluster.nodes[node].step_at = Some(0);
                cluster.run(50);
            }
        }
        cluster.fail_over(A, B, 2);
        cluster.run(20);
        assert!(cluster.clients.is_empty());
    }
}
