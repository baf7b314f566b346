//! The context that every resource kind receives, and helpers that build its errors and events.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;

use super::{HealthEvent, Operation, ResourceError, ResourceEvent, Timeouts};
use baton_config::{self as config, ClusterConfig, Config, Group};
use baton_host::files::AtomicFile;
use baton_types::ids::{GroupId, VoterId};

/// Another node of the resource's group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNode {
    pub name: String,
    /// The node's backplane addresses.
    pub addresses: Vec<IpAddr>,
}

/// The other nodes of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNodes(pub BTreeMap<VoterId, PeerNode>);

impl PeerNodes {
    /// Returns the nodes of a group, except this machine.
    pub fn of(shared: &ClusterConfig, me: VoterId, group: &Group) -> Self {
        let others = group.nodes.iter().filter(|id| **id != me);
        let addresses = |id: VoterId| shared.voters.get(&id).map(|v| v.links.iter().map(|l| l.address).collect());
        let other =
            |id| PeerNode { name: shared.name_of(id).to_string(), addresses: addresses(id).unwrap_or_default() };
        Self(others.map(|id| (*id, other(*id))).collect())
    }

    /// Returns the node with this address. If there is only one peer, it is returned for any
    /// address, because it can have addresses outside the backplane.
    pub fn by_address(&self, address: Option<IpAddr>) -> Option<VoterId> {
        self.by_any_address(address.into_iter())
    }

    /// Like [`Self::by_address`], for a node with several addresses.
    pub fn by_any_address(&self, mut addresses: impl Iterator<Item = IpAddr>) -> Option<VoterId> {
        let of = |a: IpAddr| self.0.iter().find(|(_, other)| other.addresses.contains(&a)).map(|(id, _)| id);
        if self.0.len() == 1 {
            return self.0.keys().next().copied();
        }
        addresses.find_map(of).copied()
    }
}

/// The identity and settings of a resource, independent of its kind.
#[derive(Clone, Debug)]
pub struct ResourceInfo {
    pub group: GroupId,
    /// The resource's name within its group.
    pub name: String,
    /// This machine's name.
    pub node: String,
    /// The names of all machines that may own the group.
    pub nodes: Vec<String>,
    pub peers: PeerNodes,
    pub timeouts: Timeouts,
    /// The time between monitor operations, or `None` if the resource reports its failures as
    /// events.
    pub monitor_interval: Option<Duration>,
    /// The directory for state that must survive an agent restart.
    pub run_dir: PathBuf,
    /// The directory for state that must survive a power loss.
    pub data_dir: PathBuf,
    /// Whether the threads that supervise the resource get real-time priority.
    pub realtime: bool,
}

/// Atomically writes state for the next agent. The file is not synced, so it may not survive a
/// power loss.
pub fn save_state(file: &Path, what: &impl Serialize) -> io::Result<()> {
    AtomicFile::volatile(file).write(serde_json::to_vec(what)?)
}

impl ResourceInfo {
    /// Describes a configured resource on this machine.
    pub fn of(config: &Config, group: &Group, resource: &config::Resource) -> Self {
        let time = Duration::from_nanos;
        Self {
            group: group.id.clone(),
            name: resource.name.clone(),
            node: config.this.name.to_string(),
            nodes: group.nodes.iter().map(|node| config.shared.name_of(*node).to_string()).collect(),
            peers: PeerNodes::of(&config.shared, config.this.id, group),
            timeouts: {
                let monitor = time(resource.monitor_timeout_ns);
                Timeouts::new(monitor, time(resource.start_timeout_ns), time(resource.stop_timeout_ns), monitor)
            },
            monitor_interval: (resource.monitor_interval_ns > 0).then(|| time(resource.monitor_interval_ns)),
            run_dir: config.this.run_dir.clone(),
            data_dir: config.this.data_dir.clone(),
            realtime: config.this.realtime,
        }
    }

    /// Describes a weighted check, which has no operations.
    pub fn of_track(config: &Config, group: &Group, name: &str) -> Self {
        let none = Duration::ZERO;
        Self {
            group: group.id.clone(),
            name: name.to_owned(),
            node: config.this.name.to_string(),
            nodes: Vec::new(),
            peers: PeerNodes::default(),
            timeouts: Timeouts::all(none),
            monitor_interval: None,
            run_dir: config.this.run_dir.clone(),
            data_dir: config.this.data_dir.clone(),
            realtime: false,
        }
    }

    /// Returns the name for messages, such as "db/data".
    pub fn name(&self) -> String {
        format!("{}/{}", self.group, self.name)
    }

    /// Returns the name for files and directories, such as "db@data". It is unique, because group
    /// and resource names cannot contain "@".
    pub fn file_stem(&self) -> String {
        format!("{}@{}", self.group, self.name)
    }

    /// Returns the path of a file in the run directory, such as "db@data.json".
    pub fn file(&self, extension: &str) -> PathBuf {
        self.run_dir.join(format!("{}.{extension}", self.file_stem()))
    }

    /// Like [`Self::file`], for a file that survives a reboot.
    pub(crate) fn lasting_file(&self, extension: &str) -> PathBuf {
        self.data_dir.join(format!("{}.{extension}", self.file_stem()))
    }

    /// Builds the error of a failed operation from the object, the cause and the remedy.
    pub fn failed(
        &self,
        operation: Operation,
        object: impl Into<String>,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> ResourceError {
        self.error(operation, object.into(), cause.into(), None, remedy.into())
    }

    /// Builds the error of an operation that failed with an I/O error. `what` describes the failed
    /// step.
    pub fn io_error(
        &self,
        operation: Operation,
        object: impl Into<String>,
        what: &str,
        error: &io::Error,
        remedy: impl Into<String>,
    ) -> ResourceError {
        self.error(operation, object.into(), format!("{what}: {error}"), error.raw_os_error(), remedy.into())
    }

    fn error(
        &self,
        operation: Operation,
        object: String,
        cause: String,
        errno: Option<i32>,
        remedy: String,
    ) -> ResourceError {
        ResourceError::Failed { resource: self.name(), operation, object, cause, errno, remedy }
    }

    /// Builds an event about this resource.
    pub fn event(&self, what: HealthEvent) -> ResourceEvent {
        ResourceEvent { group: self.group.clone(), resource: self.name(), kind: what }
    }
}

#[cfg(test)]
pub(super) mod tests {
    //! Helpers for the tests of all kinds.

    use std::path::Path;

    use super::*;
    use crate::{Context, Work};

    /// The timeout for every operation in a test. No test should reach it.
    pub const TIMEOUT: Duration = Duration::from_secs(60);

    /// Describes a resource of group "g" on the node "here".
    pub fn common(run_dir: &Path, name: &str) -> ResourceInfo {
        ResourceInfo {
            group: GroupId::new("g"),
            name: name.to_owned(),
            node: "here".to_owned(),
            nodes: vec!["here".to_owned(), "there".to_owned()],
            peers: PeerNodes::default(),
            timeouts: Timeouts::all(TIMEOUT),
            monitor_interval: None,
            run_dir: run_dir.to_owned(),
            data_dir: run_dir.to_owned(),
            realtime: false,
        }
    }

    pub fn context(epoch: u64) -> Context {
        Context::new(GroupId::new("g"), epoch)
    }

    /// Waits for the result of an operation.
    pub async fn done<T>(work: Work<'_, T>) -> Result<T, ResourceError> {
        work.within(TIMEOUT, "g/unit", Operation::Monitor).await
    }

    /// Runs a test on a single thread, as the executor does.
    pub fn block_on<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(future)
    }

    /// Waits for a condition.
    pub async fn until(mut holds: impl FnMut() -> bool) {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !holds() {
            assert!(tokio::time::Instant::now() < deadline, "timed out waiting for the condition");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[test]
    fn peer_is_found_by_address_or_as_the_only_peer() {
        let address = |host| Some(IpAddr::from([10, 0, 0, host]));
        let node = |host: u8| PeerNode { name: host.to_string(), addresses: vec![address(host).unwrap()] };
        let mut others = PeerNodes([(VoterId(2), node(2))].into());
        assert_eq!([address(2), address(9), None].map(|a| others.by_address(a)), [Some(VoterId(2)); 3]);
        others.0.insert(VoterId(3), node(3));
        assert_eq!([address(3), address(9), None].map(|a| others.by_address(a)), [Some(VoterId(3)), None, None]);
    }

    #[test]
    fn names_of_files_are_unique() {
        let dir = Path::new("/run/baton");
        let [a, b] = [("a-b", "c"), ("a", "b-c")].map(|(group, name)| {
            let common = ResourceInfo { group: GroupId::new(group), ..common(dir, name) };
            common.file("json")
        });
        assert_eq!(a, Path::new("/run/baton/a-b@c.json"));
        assert_ne!(a, b);
    }
}
