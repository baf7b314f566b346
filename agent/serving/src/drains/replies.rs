//! Finds the drains whose replies do not reach the clients.
//!
//! A router with strict uRPF, or a cloud that checks source addresses, drops what the old owner sends from a VIP
//! once the route has moved.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    time::Duration,
};

use tracing::{debug, warn};

use super::{COUNT_SHARE, Drain};
use crate::node::NodeHandle;
use baton_cluster::{
    health::{Condition, catalog},
    ids::{GroupId, MILLISECOND, Nanos},
};
use baton_host::clock;
use baton_netlink::sock_diag::{Replies, TcpSockets};
use baton_node::Input;

/// Three timeouts in a row take at least 1.4 s, and five take 6.2 s.
const STALLED_TIMEOUTS: u8 = 3;
const DEAD_TIMEOUTS: u8 = 5;
/// A segment of this age came after a stalled connection's first attempt.
const RECENT: Duration = Duration::from_millis(1_200);
/// For how long the status shows the problem.
const SHOWN_FOR: Nanos = 300_000 * MILLISECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Delivered,
    /// Some clients do not get their replies, but as many others do.
    PartlyLost,
    Lost,
}

/// The connections of a group, by what becomes of their replies.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    working: usize,
    stalled: usize,
    /// The stalled connections whose client still sends. Neither a dead client nor a broken forwarding path
    /// explains those.
    one_way: usize,
    dead: usize,
}

impl Tally {
    fn add(&mut self, replies: Replies, silent_for: Duration, is_heard: bool) {
        let is_stalled = replies.timeouts >= STALLED_TIMEOUTS;
        self.working += usize::from(replies.are_acknowledged && silent_for < RECENT);
        self.stalled += usize::from(is_stalled);
        self.one_way += usize::from(is_stalled && is_heard);
        self.dead += usize::from(replies.timeouts >= DEAD_TIMEOUTS);
    }

    /// A client that only downloads falls silent too, so that takes longer to tell from chance.
    const fn verdict(self) -> Verdict {
        let have_all_died = self.dead > 1 && self.working == 0;
        if self.one_way == 0 && !have_all_died {
            Verdict::Delivered
        } else if self.stalled > self.working {
            Verdict::Lost
        } else {
            Verdict::PartlyLost
        }
    }
}

/// What the client of a connection has sent since its replies began to time out.
#[derive(Clone, Copy, Debug)]
struct Client {
    segments: u32,
    heard_at: Option<Nanos>,
}

impl Client {
    fn observe(before: Option<Self>, now: Nanos, segments: u32) -> Self {
        let heard_at = before.and_then(|before| if before.segments == segments { before.heard_at } else { Some(now) });
        Self { segments, heard_at }
    }

    fn is_heard(self, now: Nanos) -> bool {
        self.heard_at.is_some_and(|at| Duration::from_nanos(now - at) < RECENT)
    }
}

#[derive(Debug)]
struct Finding {
    verdict: Verdict,
    condition: Condition,
    until: Nanos,
}

pub(super) struct ReplyWatch {
    node: NodeHandle,
    node_name: String,
    findings: BTreeMap<GroupId, Finding>,
    /// By the inode of the socket.
    clients: HashMap<u32, Client>,
    list_at: Nanos,
}

impl ReplyWatch {
    pub fn new(node: NodeHandle, node_name: String) -> Self {
        Self { node, node_name, findings: BTreeMap::new(), clients: HashMap::new(), list_at: 0 }
    }

    pub fn has_findings(&self) -> bool {
        !self.findings.is_empty()
    }

    /// Whether a group's connections cannot continue here.
    pub fn is_hopeless(&self, group: &GroupId) -> bool {
        self.findings.get(group).is_some_and(|finding| finding.verdict == Verdict::Lost)
    }

    /// Forgets the finding about a group that returns to this node.
    pub fn forget(&mut self, group: &GroupId) {
        if self.findings.remove(group).is_some() {
            self.publish();
        }
    }

    pub fn check(&mut self, drains: &[&Drain]) {
        let now = clock::now();
        if self.findings.extract_if(.., |_, finding| finding.until <= now).count() > 0 {
            self.publish();
        }
        if drains.is_empty() || now < self.list_at {
            return;
        }
        let positions = drains.iter().zip(0..).flat_map(|(drain, at)| drain.vips.iter().map(move |vip| (*vip, at)));
        let positions: HashMap<IpAddr, usize> = positions.collect();
        let mut tallies = vec![Tally::default(); drains.len()];
        let before = std::mem::take(&mut self.clients);
        let listed = TcpSockets::open().and_then(|mut sockets| {
            sockets.for_each_open(|connection| {
                let Some(at) = positions.get(&connection.local) else { return };
                let client =
                    Client::observe(before.get(&connection.inode).copied(), now, connection.replies.segments_in);
                if connection.replies.timeouts > 0 {
                    self.clients.insert(connection.inode, client);
                }
                tallies[*at].add(connection.replies, connection.silent_for, client.is_heard(now));
            })
        });
        self.list_at = now + (clock::now() - now) * COUNT_SHARE;
        match listed {
            Ok(()) => drains.iter().zip(tallies).for_each(|(drain, tally)| self.record(now, &drain.group, tally)),
            Err(error) => debug!(%error, "cannot list the draining connections"),
        }
    }

    fn record(&mut self, now: Nanos, group: &GroupId, tally: Tally) {
        let verdict = tally.verdict();
        if verdict == Verdict::Delivered || self.findings.get(group).is_some_and(|known| known.verdict == verdict) {
            return;
        }
        warn!(%group, connections = tally.stalled, "replies do not reach the clients of draining connections");
        let node = &self.node_name;
        let result = if verdict == Verdict::Lost { "its connections were reset" } else { "some connections hang" };
        let cause = format!("the network has dropped the replies of {node} since {group} left it, so {result}");
        let next = format!("Allow {node} to send from the VIPs: use loose uRPF on its router, or no source check");
        let condition = catalog::REPLIES_LOST.about(group, cause).on(node).next(next);
        self.findings.insert(group.clone(), Finding { verdict, condition, until: now + SHOWN_FOR });
        self.publish();
    }

    fn publish(&self) {
        let conditions = self.findings.values().map(|finding| finding.condition.clone()).collect();
        self.node.send(Input::Conditions("drains".to_owned(), conditions));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn stalled(timeouts: u8, heard_ago_ms: u64) -> (Replies, Nanos) {
        (Replies { are_acknowledged: false, timeouts, segments_in: 2 }, heard_ago_ms * MILLISECOND)
    }

    #[test]
    fn replies_count_as_lost_only_if_nothing_else_explains_the_stalls() {
        let working = (Replies { are_acknowledged: true, ..Replies::default() }, 0);
        for (case, connections, expected) in [
            ("a lost segment", &[stalled(2, 10)][..], Verdict::Delivered),
            ("a dead client", &[stalled(8, 60_000)], Verdict::Delivered),
            ("dead clients beside a live one", &[stalled(8, 60_000), stalled(8, 60_000), working], Verdict::Delivered),
            ("a short fault of the forwarding path", &[stalled(4, 3_000); 5], Verdict::Delivered),
            ("a client that repeats its request", &[stalled(3, 100)], Verdict::Lost),
            ("downloads", &[stalled(5, 6_200); 2], Verdict::Lost),
            ("clients on the node's own network", &[stalled(3, 100), working], Verdict::PartlyLost),
        ] {
            let mut tally = Tally::default();
            for &(replies, now) in connections {
                let first = Client::observe(None, 0, 1);
                let heard = Client::observe(Some(first), 0, replies.segments_in);
                assert!(!first.is_heard(0));
                tally.add(
                    replies,
                    Duration::ZERO,
                    Client::observe(Some(heard), now, replies.segments_in).is_heard(now),
                );
            }
            assert_eq!(tally.verdict(), expected, "{case}");
        }
    }
}
