//! Test clusters on the loopback interface, each with its own addresses and data directories.

#![allow(dead_code, reason = "each test uses only some of the helpers")]

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use baton_backplane::channel::{Channel, ChannelConfig, Incoming};
use baton_protocol::entry::Entry;
use baton_quorum::{Quorum, QuorumConfig, QuorumError, incarnation, state_machine::AppliedEvents};
use baton_types::ids::{Incarnation, Index, MILLISECOND, Role, VoterId};

/// A voter that exists only in the cluster state. Tests use its incarnation as a counter.
pub const COUNTER_VOTER: u8 = 7;

pub fn barrier(voter: u8, incarnation: Incarnation) -> Entry {
    Entry::Barrier { voter: VoterId(voter), incarnation }
}

/// Waits up to 30 seconds for a condition.
pub async fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("created");
    for entry in std::fs::read_dir(from).expect("read") {
        let entry = entry.expect("read");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("known").is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).expect("copied");
        }
    }
}

pub struct Voter {
    pub me: VoterId,
    pub quorum: Quorum,
    pub events: AppliedEvents,
    pub channel: Arc<Channel>,
    pub incoming: Incoming,
}

pub struct Cluster {
    pub voters: Vec<VoterId>,
    running: BTreeMap<u8, Voter>,
    dir: tempfile::TempDir,
    /// The `a` and `b` of this cluster's addresses, which are 127.a.b.(link * 10 + voter).
    net: (u8, u8),
    port: u16,
    /// Whether the cluster has two nodes and no arbiter.
    pub two_nodes: bool,
    /// Whether the network is its tie-breaker.
    pub may_split: bool,
}

pub struct Launcher {
    me: VoterId,
    data_dir: PathBuf,
    voters: Vec<(VoterId, Vec<IpAddr>)>,
    links: Vec<IpAddr>,
    port: u16,
    pub snapshot_entries: Option<u64>,
    pub two_nodes: bool,
    may_split: bool,
}

impl Launcher {
    pub async fn start(self) -> Result<Voter, QuorumError> {
        let me = self.me;
        let voters = self.voters.iter().map(|(id, _)| *id).collect();
        let channel = Channel::start(ChannelConfig {
            me,
            cluster: "test".to_owned(),
            key: b"a key for tests".to_vec(),
            other_key: None,
            incarnation: incarnation::advance(&self.data_dir).expect("incarnation"),
            links: self.links,
            port: self.port,
            peers: self.voters,
        });
        let (channel, incoming) = channel.expect("channel");
        let config = QuorumConfig {
            may_split: self.may_split,
            data_dir: self.data_dir.join("quorum"),
            cluster: "test".to_owned(),
            me,
            voters,
            two_nodes: self.two_nodes,
            check_overruled: self.two_nodes && !self.may_split,
            lease_ns: 4 * MILLISECOND,
            snapshot_entries: self.snapshot_entries,
            // The tests count entries, so a proposal must not time out when the disk stalls.
            propose_deadline: Duration::from_secs(30),
            on_log_thread: None,
        };
        let (quorum, events) = Quorum::start(config, Arc::clone(&channel)).await?;
        Ok(Voter { me, quorum, events, channel, incoming })
    }
}

static CLUSTERS: AtomicU16 = AtomicU16::new(0);

impl Cluster {
    /// Allocates the addresses and directories of a cluster without starting it.
    pub fn new(voters: u8) -> Self {
        let number = CLUSTERS.fetch_add(1, Relaxed);
        let pid = std::process::id();
        Self {
            voters: (1..=voters).map(VoterId).collect(),
            running: BTreeMap::new(),
            // This directory is on a disk, whereas /tmp may be a tmpfs.
            dir: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory"),
            net: ((pid % 200) as u8 + 20, number as u8),
            port: 20_000 + (pid / 200 % 5_000) as u16,
            two_nodes: false,
            may_split: false,
        }
    }

    pub async fn start(voters: u8) -> Self {
        let mut cluster = Self::new(voters);
        let starting: Vec<_> = (1..=voters).map(|id| cluster.launcher(id).start()).collect();
        for (id, started) in (1..=voters).zip(futures::future::join_all(starting).await) {
            cluster.running.insert(id, started.expect("started"));
        }
        cluster
    }

    fn ip(&self, id: u8, link: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(127, self.net.0, self.net.1, link * 10 + id))
    }

    pub fn address(&self, id: u8, link: u8) -> SocketAddr {
        SocketAddr::new(self.ip(id, link), self.port)
    }

    pub fn source(&self, id: u8, link: u8) -> SocketAddr {
        SocketAddr::new(self.ip(id, link), 0)
    }

    pub fn data_dir(&self, id: u8) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    /// Returns a launcher that can start the voter on any thread.
    pub fn launcher(&self, id: u8) -> Launcher {
        let links = |of: VoterId| vec![self.ip(of.0, 1), self.ip(of.0, 2)];
        Launcher {
            me: VoterId(id),
            data_dir: self.data_dir(id),
            voters: self.voters.iter().map(|peer| (*peer, links(*peer))).collect(),
            links: links(VoterId(id)),
            port: self.port,
            // A small value makes the tests exercise snapshots.
            snapshot_entries: Some(32),
            may_split: self.may_split,
            two_nodes: self.two_nodes,
        }
    }

    /// Adds a voter that was started elsewhere.
    pub fn insert(&mut self, id: u8, voter: Voter) {
        self.running.insert(id, voter);
    }

    /// Starts a voter with its existing data.
    pub async fn try_start(&mut self, id: u8) -> Result<(), QuorumError> {
        let voter = self.launcher(id).start().await?;
        self.running.insert(id, voter);
        Ok(())
    }

    /// Restarts a stopped voter, once the tasks of its previous instance have released the log.
    pub async fn restart(&mut self, id: u8) {
        let start = Instant::now();
        while let Err(error) = self.try_start(id).await {
            let in_use = matches!(&error, QuorumError::Log(baton_quorum::log::LogError::InUse { .. }));
            assert!(in_use && start.elapsed() < Duration::from_secs(30), "{error}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub async fn stop(&mut self, id: u8) {
        drop(self.stop_raft(id).await);
    }

    /// Stops only a voter's Raft. The voter keeps responding to requests while the returned channel
    /// exists.
    pub async fn stop_raft(&mut self, id: u8) -> Arc<Channel> {
        let voter = self.running.remove(&id).expect("voter is running");
        voter.quorum.stop().await;
        voter.channel
    }

    /// Returns whether the lock on a stopped voter's log has been released.
    pub fn is_closed(&self, id: u8) -> bool {
        let lock = std::fs::File::open(self.data_dir(id).join("quorum/lock")).expect("opened");
        lock.try_lock().is_ok()
    }

    /// Returns the data directory of a voter.
    pub fn data(&self, id: u8) -> PathBuf {
        self.data_dir(id)
    }

    pub fn wipe(&self, id: u8) {
        // The stopped voter's writer may still be preparing its next segment.
        let lock = std::fs::File::open(self.data_dir(id).join("quorum/lock")).expect("opened");
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(2);
        while lock.try_lock().is_err() && std::time::Instant::now() < deadline {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        std::fs::remove_dir_all(self.data_dir(id)).expect("wiped");
    }

    /// Copies a stopped voter's data.
    pub fn copy(&self, id: u8) -> tempfile::TempDir {
        let copy = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary directory");
        copy_all(&self.data_dir(id), copy.path());
        copy
    }

    pub fn restore(&self, id: u8, copy: &tempfile::TempDir) {
        self.wipe(id);
        copy_all(copy.path(), &self.data_dir(id));
    }

    pub fn voter(&self, id: u8) -> &Voter {
        &self.running[&id]
    }

    pub fn voter_mut(&mut self, id: u8) -> &mut Voter {
        self.running.get_mut(&id).expect("voter is running")
    }

    pub fn leader(&self) -> Option<u8> {
        self.running.iter().find(|(_, voter)| voter.quorum.is_leader()).map(|(id, _)| *id)
    }

    /// Starts elections on one voter until all voters know it as the leader.
    pub async fn elect(&self, id: u8) {
        let start = Instant::now();
        loop {
            // The pre-vote may fail while connections are still being established.
            drop(self.voter(id).quorum.elect(Duration::from_millis(100)).await);
            let attempt_start = Instant::now();
            while attempt_start.elapsed() < Duration::from_millis(200) {
                if self.running.values().all(|voter| voter.quorum.view().leader == Some(VoterId(id))) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert!(start.elapsed() < Duration::from_secs(30), "voter {id} is never elected");
        }
    }

    /// Elects a voter and makes it configure the cluster.
    pub async fn form(&self, id: u8) {
        self.elect(id).await;
        let voters =
            self.voters.iter().copied().chain([VoterId(COUNTER_VOTER)]).map(|voter| (voter, Role::Node)).collect();
        let formed = Entry::Configure { voters, groups: Vec::new(), lease_ns: 1 };
        assert_eq!(self.voter(id).quorum.propose(formed).await.expect("applied").outcome, Ok(()));
    }

    /// Changes Raft's voters through the leader. All other running members become learners.
    pub async fn set_voters(&self, leader: u8, voters: &[u8]) {
        self.set_voters_with(leader, voters, false).await;
    }

    /// Like [`Self::set_voters`]. With `tie_breaker`, the tie-breaker of a pair is also a voter.
    pub async fn set_voters_with(&self, leader: u8, voters: &[u8], tie_breaker: bool) {
        let quorum = &self.voter(leader).quorum;
        assert!(quorum.is_leader());
        let voters = voters.iter().copied().map(VoterId).collect();
        let reached = self.running.keys().copied().map(VoterId).collect();
        while let Some(step) = quorum.next_membership_change(&voters, tie_breaker, &reached) {
            quorum.change_membership(step).await.expect("changed");
        }
    }

    /// Waits for as long as the voter makes progress, because a large backlog takes seconds of CPU time.
    pub async fn wait_applied(&self, id: u8, index: Index) {
        let applied = || self.voter(id).quorum.state().1;
        loop {
            let before = applied();
            if before >= index {
                return;
            }
            wait(&format!("voter {id} applies the entries from {before} to {index}"), || applied() > before).await;
        }
    }
}
