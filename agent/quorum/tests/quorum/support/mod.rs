//! Clusters of quorums on the loopback interface, each with its own addresses and data folders.

#![allow(dead_code, reason = "each test binary uses a part of it")]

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
use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, Index, MILLISECOND, Role, VoterId},
};
use baton_quorum::{Quorum, QuorumConfig, QuorumError, incarnation, state_machine::AppliedEvents};

/// A voter of the lease that is no machine here: tests count by its starts.
pub const COUNTER: u8 = 7;

pub fn barrier(voter: u8, incarnation: Incarnation) -> Entry {
    Entry::Barrier { voter: VoterId(voter), incarnation }
}

/// Waits for a condition, for a generous time.
pub async fn wait(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(30), "never: {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("made");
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
    folder: tempfile::TempDir,
    /// Makes the addresses of this cluster its own: 127.a.b.(link * 10 + voter).
    net: (u8, u8),
    port: u16,
    /// Whether it is two machines without an arbiter.
    pub two_nodes: bool,
}

pub struct Launch {
    me: VoterId,
    data_dir: PathBuf,
    voters: Vec<(VoterId, Vec<IpAddr>)>,
    links: Vec<IpAddr>,
    port: u16,
    pub snapshot_entries: Option<u64>,
    pub two_nodes: bool,
}

impl Launch {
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
            data_dir: self.data_dir.join("quorum"),
            cluster: "test".to_owned(),
            me,
            voters,
            two_nodes: self.two_nodes,
            asks_first: self.two_nodes,
            lease_ns: 4 * MILLISECOND,
            snapshot_entries: self.snapshot_entries,
            // The tests count entries, and disks stand still now and then.
            propose_deadline: Duration::from_secs(30),
            on_log_thread: None,
        };
        let (quorum, events) = Quorum::start(config, Arc::clone(&channel)).await?;
        Ok(Voter { me, quorum, events, channel, incoming })
    }
}

static CLUSTERS: AtomicU16 = AtomicU16::new(0);

impl Cluster {
    /// The addresses and folders of a cluster that does not run yet.
    pub fn new(voters: u8) -> Self {
        let number = CLUSTERS.fetch_add(1, Relaxed);
        let pid = std::process::id();
        Self {
            voters: (1..=voters).map(VoterId).collect(),
            running: BTreeMap::new(),
            // On a disk, unlike /tmp on some machines.
            folder: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary folder"),
            net: ((pid % 200) as u8 + 20, number as u8),
            port: 20_000 + (pid / 200 % 5_000) as u16,
            two_nodes: false,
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
        self.folder.path().join(id.to_string())
    }

    /// What it takes to start a voter, on any thread.
    pub fn launcher(&self, id: u8) -> Launch {
        let links = |of: VoterId| vec![self.ip(of.0, 1), self.ip(of.0, 2)];
        Launch {
            me: VoterId(id),
            data_dir: self.data_dir(id),
            voters: self.voters.iter().map(|peer| (*peer, links(*peer))).collect(),
            links: links(VoterId(id)),
            port: self.port,
            // Small, so that the tests see snapshots.
            snapshot_entries: Some(32),
            two_nodes: self.two_nodes,
        }
    }

    /// Takes a voter that was started elsewhere.
    pub fn take(&mut self, id: u8, voter: Voter) {
        self.running.insert(id, voter);
    }

    /// Starts a voter on the data that it has.
    pub async fn try_start(&mut self, id: u8) -> Result<(), QuorumError> {
        let voter = self.launcher(id).start().await?;
        self.running.insert(id, voter);
        Ok(())
    }

    /// Starts a stopped voter again, once the tasks of its former self have let go of the log.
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

    /// Stops a voter's raft alone: whoever asks the voter is still answered, as long as its channel is kept.
    pub async fn stop_raft(&mut self, id: u8) -> Arc<Channel> {
        let voter = self.running.remove(&id).expect("it runs");
        voter.quorum.stop().await;
        voter.channel
    }

    /// Whether nobody holds a stopped voter's log any more.
    pub fn is_closed(&self, id: u8) -> bool {
        let lock = std::fs::File::open(self.data_dir(id).join("quorum/lock")).expect("opened");
        lock.try_lock().is_ok()
    }

    /// The folder of a voter's log.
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

    /// A copy of a stopped voter's data.
    pub fn copy(&self, id: u8) -> tempfile::TempDir {
        let copy = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("temporary folder");
        copy_all(&self.data_dir(id), copy.path());
        copy
    }

    pub fn put_back(&self, id: u8, copy: &tempfile::TempDir) {
        self.wipe(id);
        copy_all(copy.path(), &self.data_dir(id));
    }

    pub fn voter(&self, id: u8) -> &Voter {
        &self.running[&id]
    }

    pub fn voter_mut(&mut self, id: u8) -> &mut Voter {
        self.running.get_mut(&id).expect("it runs")
    }

    pub fn leader(&self) -> Option<u8> {
        self.running.iter().find(|(_, voter)| voter.quorum.is_leader()).map(|(id, _)| *id)
    }

    /// Calls elections at one voter until everybody knows it as the leader.
    pub async fn elect(&self, id: u8) {
        let start = Instant::now();
        loop {
            // It may lack a majority yet: the connections are young.
            drop(self.voter(id).quorum.elect().await);
            let patience = Instant::now();
            while patience.elapsed() < Duration::from_millis(200) {
                if self.running.values().all(|voter| voter.quorum.view().leader == Some(VoterId(id))) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert!(start.elapsed() < Duration::from_secs(30), "voter {id} is never elected");
        }
    }

    /// Elects a voter, and has it form the cluster.
    pub async fn form(&self, id: u8) {
        self.elect(id).await;
        let voters = self.voters.iter().copied().chain([VoterId(COUNTER)]).map(|voter| (voter, Role::Node)).collect();
        let formed = Entry::Configure { voters, groups: Vec::new(), lease_ns: 1 };
        assert_eq!(self.voter(id).quorum.propose(formed).await.expect("applied").outcome, Ok(()));
    }

    /// Makes these the voters, by the leader; all others that run learn.
    pub async fn follow(&self, leader: u8, voters: &[u8]) {
        self.follow_with(leader, voters, false).await;
    }

    /// The same; `seat`: the third seat of a pair votes, too.
    pub async fn follow_with(&self, leader: u8, voters: &[u8], seat: bool) {
        let quorum = &self.voter(leader).quorum;
        assert!(quorum.is_leader());
        let voters = voters.iter().copied().map(VoterId).collect();
        let reached = self.running.keys().copied().map(VoterId).collect();
        while let Some(step) = quorum.members_step(&voters, seat, &reached) {
            quorum.change_members(step).await.expect("changed");
        }
    }

    pub async fn applied(&self, id: u8, index: Index) {
        wait("an entry is applied", || self.voter(id).quorum.state().1 >= index).await;
    }
}
