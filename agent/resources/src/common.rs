//! What all kinds of `[[group.resource]]` know of themselves, and how their errors are made.

use std::{
    collections::BTreeMap,
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::Serialize;

use super::{Operation, ResourceError, ResourceEvent, Timeouts, What};
use baton_cluster::ids::{GroupId, VoterId};
use baton_config::{self as config, Config, Group, Shared};

/// Another node of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Other {
    /// Its name.
    pub name: String,
    /// Its addresses on the backplane.
    pub addresses: Vec<IpAddr>,
}

/// The other nodes of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Others(pub BTreeMap<VoterId, Other>);

impl Others {
    /// Those of a group, without this machine.
    pub fn of(shared: &Shared, me: VoterId, group: &Group) -> Self {
        let others = group.nodes.iter().filter(|id| **id != me);
        let addresses = |id: VoterId| shared.voters.get(&id).map(|v| v.links.iter().map(|l| l.address).collect());
        let other = |id| Other { name: shared.name_of(id).to_string(), addresses: addresses(id).unwrap_or_default() };
        Self(others.map(|id| (*id, other(*id))).collect())
    }

    /// The node at an address. Where there is only one, it may have others than those on the backplane.
    pub fn at(&self, address: Option<IpAddr>) -> Option<VoterId> {
        self.at_any(address.into_iter())
    }

    /// The same of a node that has several addresses.
    pub fn at_any(&self, mut addresses: impl Iterator<Item = IpAddr>) -> Option<VoterId> {
        let of = |a: IpAddr| self.0.iter().find(|(_, other)| other.addresses.contains(&a)).map(|(id, _)| id);
        let only = || self.0.keys().next().filter(|_| self.0.len() == 1);
        addresses.find_map(of).or_else(only).copied()
    }

    /// This machine's group whose storage is a resource of DRBD, and which other node the peer at an address is.
    ///
    /// # Errors
    /// What there is not, in words.
    pub fn with_drbd(
        shared: &Shared,
        me: VoterId,
        resource: &str,
        peer: Option<IpAddr>,
    ) -> Result<(GroupId, VoterId), String> {
        let group = shared.groups.values().find(|group| group.nodes.contains(&me) && group.has_drbd(resource));
        let group = group.ok_or_else(|| {
            let name = resource.escape_debug();
            format!(
                "no group on {} uses the DRBD resource \"{name}\"; check the resources with `kind = \"drbd\"`",
                shared.name_of(me)
            )
        })?;
        let replica = Self::of(shared, me, group).at(peer);
        let replica =
            replica.ok_or_else(|| format!("no other node of group {} has the DRBD peer address {peer:?}", group.id))?;
        Ok((group.id.clone(), replica))
    }
}

/// What a resource knows of itself, whatever its kind.
#[derive(Clone, Debug)]
pub struct Common {
    /// The group.
    pub group: GroupId,
    /// The resource's name within its group.
    pub name: String,
    /// This machine's name.
    pub node: String,
    /// The names of all machines that may own the group.
    pub nodes: Vec<String>,
    /// The other nodes of the group.
    pub others: Others,
    /// The time limits of its operations.
    pub timeouts: Timeouts,
    /// How often it is looked at; none: it reports by itself.
    pub monitor_interval: Option<Duration>,
    /// Where what must outlive the agent is kept.
    pub run_dir: PathBuf,
    /// Where what must outlive a loss of power is kept.
    pub data_dir: PathBuf,
    /// Whether what watches it has realtime priority.
    pub realtime: bool,
}

/// Writes what the next agent is to know of something that outlives this one: all of it, or nothing. It need not outlive a loss of power.
///
/// # Errors
/// The kernel's.
pub fn save_state(file: &Path, what: &impl Serialize) -> io::Result<()> {
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    fs::write(&new, serde_json::to_vec(what)?)?;
    fs::rename(new, file)
}

impl Common {
    /// That of a resource of a group, on this machine.
    pub fn of(config: &Config, group: &Group, resource: &config::Resource) -> Self {
        let time = Duration::from_nanos;
        Self {
            group: group.id.clone(),
            name: resource.name.clone(),
            node: config.this.name.to_string(),
            nodes: group.nodes.iter().map(|node| config.shared.name_of(*node).to_string()).collect(),
            others: Others::of(&config.shared, config.this.id, group),
            timeouts: {
                let look = time(resource.monitor_timeout_ns);
                Timeouts::new(look, time(resource.start_timeout_ns), time(resource.stop_timeout_ns), look)
            },
            monitor_interval: (resource.monitor_interval_ns > 0).then(|| time(resource.monitor_interval_ns)),
            run_dir: config.this.run_dir.clone(),
            data_dir: config.this.data_dir.clone(),
            realtime: config.this.realtime,
        }
    }

    /// That of a check that weighs, which has no operations.
    pub fn of_track(config: &Config, group: &Group, name: &str) -> Self {
        let none = Duration::ZERO;
        Self {
            group: group.id.clone(),
            name: name.to_owned(),
            node: config.this.name.to_string(),
            nodes: Vec::new(),
            others: Others::default(),
            timeouts: Timeouts::all(none),
            monitor_interval: None,
            run_dir: config.this.run_dir.clone(),
            data_dir: config.this.data_dir.clone(),
            realtime: false,
        }
    }

    /// Its label in texts: "db/data".
    pub fn name(&self) -> String {
        format!("{}/{}", self.group, self.name)
    }

    /// Its name in names of files and folders: "db@data". Neither name can hold an "@", so no two resources share one.
    pub fn plain_name(&self) -> String {
        format!("{}@{}", self.group, self.name)
    }

    /// A file of its own in the run directory: "db@data.json".
    pub fn file(&self, ending: &str) -> PathBuf {
        self.run_dir.join(format!("{}.{ending}", self.plain_name()))
    }

    /// An operation failed: on which object, why, and what to do.
    pub fn failed(
        &self,
        operation: Operation,
        object: impl Into<String>,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> ResourceError {
        self.error(operation, object.into(), cause.into(), None, remedy.into())
    }

    /// An operation failed by an answer of the kernel; `what` could not be done.
    pub fn refused(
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

    /// What it reports by itself.
    pub fn event(&self, what: What) -> ResourceEvent {
        ResourceEvent { group: self.group.clone(), resource: self.name(), what }
    }
}

#[cfg(test)]
pub(super) mod tests {
    //! What the tests of all kinds need.

    use std::path::Path;

    use super::*;
    use crate::{Context, Work};

    /// So long may anything take in a test; nothing is expected to.
    pub const PATIENCE: Duration = Duration::from_secs(60);

    /// A resource of group "g" on machine "here".
    pub fn common(run_dir: &Path, name: &str) -> Common {
        Common {
            group: GroupId::new("g"),
            name: name.to_owned(),
            node: "here".to_owned(),
            nodes: vec!["here".to_owned(), "there".to_owned()],
            others: Others::default(),
            timeouts: Timeouts::all(PATIENCE),
            monitor_interval: None,
            run_dir: run_dir.to_owned(),
            data_dir: run_dir.to_owned(),
            realtime: false,
        }
    }

    pub fn context(epoch: u64) -> Context {
        Context::new(GroupId::new("g"), epoch)
    }

    /// The result of an operation.
    pub async fn done<T>(work: Work<'_, T>) -> Result<T, ResourceError> {
        work.within(PATIENCE, "g/unit", Operation::Monitor).await
    }

    /// Runs a test as the executor does: on one thread.
    pub fn block_on<T>(future: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(future)
    }

    /// Waits for a condition.
    pub async fn until(mut holds: impl FnMut() -> bool) {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        while !holds() {
            assert!(tokio::time::Instant::now() < deadline, "it did not come true");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[test]
    fn another_node_is_known_by_its_address_or_by_being_the_only_one() {
        let address = |host| Some(IpAddr::from([10, 0, 0, host]));
        let node = |host: u8| Other { name: host.to_string(), addresses: vec![address(host).unwrap()] };
        let mut others = Others([(VoterId(2), node(2))].into());
        assert_eq!([address(2), address(9), None].map(|a| others.at(a)), [Some(VoterId(2)); 3]);
        others.0.insert(VoterId(3), node(3));
        assert_eq!([address(3), address(9), None].map(|a| others.at(a)), [Some(VoterId(3)), None, None]);
    }

    #[test]
    fn names_of_files_are_unique() {
        let dir = Path::new("/run/baton");
        let [a, b] = [("a-b", "c"), ("a", "b-c")].map(|(group, name)| {
            let common = Common { group: GroupId::new(group), ..common(dir, name) };
            common.file("json")
        });
        assert_eq!(a, Path::new("/run/baton/a-b@c.json"));
        assert_ne!(a, b);
    }
}
