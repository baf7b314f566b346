//! Tests the RPC channel between two voters on two loopback links.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use baton_backplane::channel::{Channel, ChannelConfig, Incoming, MESSAGE_BYTES_MAX, RpcError};
use baton_types::ids::VoterId;
use bytes::Bytes;
use tokio::sync::Semaphore;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);
const ONE: VoterId = VoterId(1);
const TWO: VoterId = VoterId(2);

static PAIRS: AtomicU16 = AtomicU16::new(0);

/// The addresses of two voters that no other test uses.
#[derive(Clone, Copy)]
struct Pair {
    net: (u8, u8),
    port: u16,
}

impl Pair {
    fn new() -> Self {
        let pid = std::process::id();
        let number = PAIRS.fetch_add(1, Relaxed);
        Self { net: ((pid % 200) as u8 + 20, 100 + number as u8), port: 26_000 + (pid / 200 % 5_000) as u16 }
    }

    fn links(&self, id: VoterId) -> Vec<IpAddr> {
        let ip = |link: u8| IpAddr::V4(Ipv4Addr::new(127, self.net.0, self.net.1, link * 10 + id.0));
        vec![ip(1), ip(2)]
    }

    fn start(&self, me: VoterId, incarnation: u64, key: &str, cluster: &str) -> (Arc<Channel>, Incoming) {
        self.start_with(me, incarnation, (key, None), cluster)
    }

    fn start_with(
        &self,
        me: VoterId,
        incarnation: u64,
        (key, other): (&str, Option<&str>),
        cluster: &str,
    ) -> (Arc<Channel>, Incoming) {
        Channel::start(ChannelConfig {
            me,
            cluster: cluster.to_owned(),
            key: key.as_bytes().to_vec(),
            other_key: other.map(|key| key.as_bytes().to_vec()),
            incarnation,
            links: self.links(me),
            port: self.port,
            peers: [ONE, TWO].map(|id| (id, self.links(id))).to_vec(),
        })
        .expect("started")
    }

    async fn connected(&self) -> ((Arc<Channel>, Incoming), (Arc<Channel>, Incoming)) {
        let one = self.start(ONE, 1, "key", "cluster");
        let two = self.start(TWO, 1, "key", "cluster");
        wait_for_both_links(&one.0, TWO).await;
        wait_for_both_links(&two.0, ONE).await;
        (one, two)
    }
}

async fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TEST_TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn wait_for_both_links(channel: &Channel, peer: VoterId) {
    wait("both links connect", || channel.connected(peer) == [true, true]).await;
}

fn counter(channel: &Channel, name: &str) -> u64 {
    channel.counters().all().iter().find(|(of, _)| *of == name).expect("a counter").1
}

/// Installs a handler that echoes each request, after waiting for `gate` if there is one. Returns
/// the number of calls.
fn echo(channel: &Channel, gate: Option<Arc<Semaphore>>) -> Arc<AtomicU64> {
    let calls = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&calls);
    channel.serve(Arc::new(move |_peer, method, body| {
        count.fetch_add(1, Relaxed);
        let gate = gate.clone();
        Box::pin(async move {
            if let Some(gate) = gate {
                gate.acquire().await.map_err(|error| error.to_string())?.forget();
            }
            if method == 9 { Err("no".to_owned()) } else { Ok(body) }
        })
    }));
    calls
}

#[tokio::test]
async fn request_sent_on_both_links_is_handled_once() {
    let ((one, _), (two, _)) = Pair::new().connected().await;
    let calls = echo(&two, None);
    for n in 0..500u64 {
        let body = Bytes::from(n.to_string());
        assert_eq!(one.call(TWO, 1, body.clone(), TEST_TIMEOUT).await, Ok(body));
    }
    wait("the duplicates are counted", || counter(&two, "duplicates") == 500).await;
    assert_eq!(calls.load(Relaxed), 500);
    let refused = one.call(TWO, 9, Bytes::new(), TEST_TIMEOUT).await;
    assert_eq!(refused, Err(RpcError::Failed { peer: TWO, reason: "no".to_owned() }));
}

#[tokio::test]
async fn large_message_is_split_into_frames() {
    let ((one, _), (two, _)) = Pair::new().connected().await;
    echo(&two, None);
    let body: Bytes = (0..3_000_000u32).map(|n| (n / 7) as u8).collect();
    assert_eq!(one.call(TWO, 1, body.clone(), TEST_TIMEOUT).await, Ok(body));
    let oversized = Bytes::from(vec![0; MESSAGE_BYTES_MAX]);
    assert_eq!(one.call(TWO, 1, oversized, TEST_TIMEOUT).await, Err(RpcError::TooLarge(MESSAGE_BYTES_MAX)));
}

#[tokio::test]
async fn call_survives_losing_all_connections_and_is_handled_once() {
    let ((one, _), (two, _)) = Pair::new().connected().await;
    let gate = Arc::new(Semaphore::new(0));
    let calls = echo(&two, Some(Arc::clone(&gate)));
    // The connections are lost while the request is being handled. The reply is sent either before
    // or after they are restored.
    for (n, reply_first) in [(1, false), (2, true), (3, false), (4, true)] {
        let body = Bytes::from(n.to_string());
        let call = one.call(TWO, 1, body.clone(), TEST_TIMEOUT);
        let faults = async {
            wait("the request arrives", || calls.load(Relaxed) == n).await;
            for link in 0..2 {
                one.disconnect(TWO, link);
                two.disconnect(ONE, link);
            }
            if reply_first {
                gate.add_permits(1);
            }
            wait("both ends notice", || counter(&two, "disconnections") >= 2 * n).await;
            wait_for_both_links(&two, ONE).await;
            if !reply_first {
                gate.add_permits(1);
            }
        };
        let (reply, ()) = tokio::join!(call, faults);
        assert_eq!(reply, Ok(body));
        assert_eq!(calls.load(Relaxed), n);
        wait_for_both_links(&one, TWO).await;
    }
}

#[tokio::test]
async fn disconnected_peer_fails_fast_and_unresponsive_peer_times_out() {
    let pair = Pair::new();
    let (one, _incoming) = pair.start(ONE, 1, "key", "cluster");
    assert_eq!(one.call(TWO, 1, Bytes::new(), TEST_TIMEOUT).await, Err(RpcError::NotConnected(TWO)));
    assert_eq!(one.call(ONE, 1, Bytes::new(), TEST_TIMEOUT).await, Err(RpcError::UnknownPeer(ONE)));
    let (two, _incoming) = pair.start(TWO, 1, "key", "cluster");
    wait_for_both_links(&one, TWO).await;
    let unready = one.call(TWO, 1, Bytes::new(), TEST_TIMEOUT).await;
    assert!(matches!(unready, Err(RpcError::Failed { .. })), "{unready:?}");
    echo(&two, Some(Arc::new(Semaphore::new(0))));
    let late = one.call(TWO, 1, Bytes::new(), Duration::from_millis(30)).await;
    assert_eq!(late, Err(RpcError::Timeout(TWO)));
}

#[tokio::test]
async fn another_key_or_cluster_never_connects() {
    let pair = Pair::new();
    let (one, _incoming) = pair.start(ONE, 1, "key", "cluster");
    for (key, cluster) in [("other key", "cluster"), ("key", "other cluster")] {
        let before = counter(&one, "bad_handshakes");
        let (two, _incoming) = pair.start(TWO, 1, key, cluster);
        wait("both refuse", || counter(&two, "bad_handshakes") > 3 && counter(&one, "bad_handshakes") > before + 3)
            .await;
        assert_eq!((one.connected(TWO), two.connected(ONE)), (vec![false, false], vec![false, false]));
        assert_eq!(counter(&one, "connections") + counter(&two, "connections"), 0);
    }
}

#[tokio::test]
async fn peers_one_key_rotation_step_apart_connect() {
    let steps = [("old", None), ("old", Some("new")), ("new", Some("old")), ("new", None)];
    for pair_of_steps in steps.windows(2) {
        for (mine, theirs) in [(0, 1), (1, 0), (1, 1)] {
            let pair = Pair::new();
            let (one, _incoming) = pair.start_with(ONE, 1, pair_of_steps[mine], "cluster");
            let (two, _incoming) = pair.start_with(TWO, 1, pair_of_steps[theirs], "cluster");
            wait_for_both_links(&one, TWO).await;
            wait_for_both_links(&two, ONE).await;
        }
    }
}

#[tokio::test]
async fn peer_restart_is_detected_and_older_incarnations_are_rejected() {
    let pair = Pair::new();
    let ((one, _in_one), (two, in_two)) = pair.connected().await;
    echo(&two, Some(Arc::new(Semaphore::new(0))));
    let call = one.call(TWO, 1, Bytes::new(), TEST_TIMEOUT);
    let restart = async {
        tokio::task::yield_now().await;
        drop((two, in_two));
        wait("the loss is noticed", || one.connected(TWO) == [false, false]).await;
        pair.start(TWO, 7, "key", "cluster")
    };
    let (reply, (two, in_two)) = tokio::join!(call, restart);
    assert_eq!(reply, Err(RpcError::Restarted(TWO)));
    assert_eq!(one.incarnation(TWO), 7);
    wait_for_both_links(&one, TWO).await;
    // Message IDs restart, and no message of the new incarnation may be treated as a duplicate.
    let calls = echo(&two, None);
    assert_eq!(one.call(TWO, 1, Bytes::from("x"), TEST_TIMEOUT).await, Ok(Bytes::from("x")));
    assert_eq!(calls.load(Relaxed), 1);
    drop((two, in_two));
    wait("the loss is noticed", || one.connected(TWO) == [false, false]).await;
    let (former, _incoming) = pair.start(TWO, 3, "key", "cluster");
    wait("the old incarnation is rejected", || counter(&one, "former_starts") > 3).await;
    assert_eq!(one.connected(TWO), [false, false]);
    wait("the old incarnation is notified", || former.superseded_by() == Some((ONE, 7))).await;
    assert_eq!(one.superseded_by(), None);
}

/// The Raft log may be the only source of a newer incarnation, if the peer was unreachable then and
/// has since been restored from a stale copy.
#[tokio::test]
async fn recording_a_newer_incarnation_closes_older_connections() {
    let pair = Pair::new();
    let ((one, _in_one), (two, _in_two)) = pair.connected().await;
    one.record_incarnation(TWO, 1);
    assert_eq!(one.connected(TWO), [true, true]);
    one.record_incarnation(TWO, 2);
    wait("the old incarnation is notified", || two.superseded_by() == Some((ONE, 2))).await;
    assert_eq!(one.connected(TWO), [false, false]);
}

/// This happens after the loss of the incarnation file. A cached reply would wrongly state that no
/// peer knows the voter.
#[tokio::test]
async fn peer_reusing_an_incarnation_gets_no_cached_replies() {
    let pair = Pair::new();
    let ((one, in_one), (two, _in_two)) = pair.connected().await;
    let calls = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&calls);
    two.serve(Arc::new(move |_peer, _method, _body| {
        let number = count.fetch_add(1, Relaxed) + 1;
        Box::pin(async move { Ok(Bytes::from(number.to_string())) })
    }));
    for n in 1..=10u64 {
        assert_eq!(one.call(TWO, 1, Bytes::new(), TEST_TIMEOUT).await, Ok(Bytes::from(n.to_string())));
    }
    drop((one, in_one));
    wait("the loss is noticed", || two.connected(ONE) == [false, false]).await;
    let (one, _in_one) = pair.start(ONE, 1, "key", "cluster");
    wait_for_both_links(&one, TWO).await;
    let call = one.call(TWO, 1, Bytes::new(), TEST_TIMEOUT);
    let cut = async {
        tokio::task::yield_now().await;
        // A pending call is resent on the next connection, and a request that was already answered
        // gets the cached reply.
        one.disconnect(TWO, 0);
    };
    assert_eq!(tokio::join!(call, cut).0, Ok(Bytes::from_static(b"11")));
}

#[tokio::test]
async fn one_way_messages_arrive_once_and_in_order_and_a_full_queue_drops() {
    let ((one, _in_one), (two, mut in_two)) = Pair::new().connected().await;
    for n in 0..200u64 {
        one.send(TWO, n.to_string().as_bytes()).expect("sent");
    }
    for n in 0..200u64 {
        assert_eq!(in_two.recv().await, Some((ONE, Bytes::from(n.to_string()))));
    }
    for n in 0..3000u64 {
        one.send(TWO, n.to_string().as_bytes()).expect("sent");
        if n % 100 == 0 {
            tokio::task::yield_now().await;
        }
    }
    wait("too many are dropped", || counter(&two, "one_way_dropped") + in_two.len() as u64 == 3000).await;
    assert!(counter(&two, "one_way_dropped") > 0);
}

#[tokio::test]
async fn peer_that_stops_reading_is_dropped_and_reconnects() {
    let pair = Pair::new();
    let (one, _incoming) = pair.start(ONE, 1, "key", "cluster");
    let (release, blocker) = std::sync::mpsc::channel::<()>();
    let (go, stop) = (Arc::new(Semaphore::new(0)), tokio::sync::oneshot::channel::<()>());
    let (block, may_stop) = (Arc::clone(&go), stop.1);
    let peer = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async {
            let (_two, _incoming) = pair.start(TWO, 1, "key", "cluster");
            drop(block.acquire().await);
            // Block the whole runtime, as if the process were stopped.
            assert!(blocker.recv().is_err());
            drop(may_stop.await);
        });
    });
    wait_for_both_links(&one, TWO).await;
    go.add_permits(1);
    let (start, before) = (Instant::now(), counter(&one, "disconnections"));
    // The connections are closed by the agent or by the kernel, which has the same timeout
    // (`TCP_USER_TIMEOUT`).
    while counter(&one, "disconnections") < before + 2 {
        assert!(start.elapsed() < TEST_TIMEOUT, "never dropped");
        // Sending fails once both connections are dropped. The point is that it never blocks.
        drop(one.send(TWO, &[0; 60_000]));
        tokio::task::yield_now().await;
    }
    wait("both are gone", || one.connected(TWO) == [false, false]).await;
    drop(release);
    wait_for_both_links(&one, TWO).await;
    drop(stop.0);
    peer.join().expect("ended");
}

#[tokio::test]
async fn connections_track_heartbeats_and_pending_calls_complete() {
    let ((one, _in_one), (two, _in_two)) = Pair::new().connected().await;
    let gate = Arc::new(Semaphore::new(0));
    let calls = echo(&two, Some(Arc::clone(&gate)));
    for round in 1..=3 {
        let body = Bytes::from(round.to_string());
        let call = one.call(TWO, 1, body.clone(), TEST_TIMEOUT);
        let faults = async {
            wait("the request arrives", || calls.load(Relaxed) == round).await;
            let (made, lost) = (counter(&one, "connections"), counter(&one, "disconnections"));
            for link in 0..2 {
                one.set_link_alive(TWO, link, false);
            }
            wait("both connections are closed", || counter(&one, "disconnections") >= lost + 2).await;
            for link in 0..2 {
                one.set_link_alive(TWO, link, true);
            }
            wait("both links are reconnected", || counter(&one, "connections") >= made + 2).await;
            wait_for_both_links(&two, ONE).await;
            gate.add_permits(1);
        };
        let (reply, ()) = tokio::join!(call, faults);
        assert_eq!(reply, Ok(body));
        assert_eq!(calls.load(Relaxed), round, "the request is handled once");
        wait_for_both_links(&one, TWO).await;
    }
    // Unknown links and voters are ignored.
    one.set_link_alive(TWO, 7, false);
    one.set_link_alive(TWO, 7, true);
    one.set_link_alive(VoterId(8), 0, true);
    assert_eq!(one.connected(TWO), [true, true]);
}

#[tokio::test]
async fn pending_connect_restarts_when_heartbeats_return() {
    let pair = Pair::new();
    // This listener accepts but never responds, so each attempt lasts until its timeout, as on a
    // dead link.
    let silent = tokio::net::TcpListener::bind((pair.links(TWO)[0], pair.port)).await.expect("bound");
    let (one, _incoming) = pair.start(ONE, 1, "key", "cluster");
    let start = Instant::now();
    loop {
        assert!(start.elapsed() < TEST_TIMEOUT, "every attempt timed out");
        let attempt = silent.accept().await.expect("an attempt");
        let slow = counter(&one, "slow_handshakes");
        one.set_link_alive(TWO, 0, true);
        let again = silent.accept().await.expect("another attempt");
        // No attempt may time out between the two accepts. On a stalled machine one can, and then
        // the test retries.
        if counter(&one, "slow_handshakes") == slow {
            drop((attempt, again));
            break;
        }
    }
}
