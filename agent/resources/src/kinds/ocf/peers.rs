//! The view of the cluster for OCF agents: nodes, their attributes, and the running instances.

use std::{collections::BTreeMap, fmt, sync::Arc};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use baton_types::{
    attribute::{Attribute, SCORE, score},
    ids::VoterId,
};

/// The cluster as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    /// This machine's name.
    pub here: String,
    /// Whether a majority of voters is alive.
    pub quorum: bool,
    /// All nodes that may own groups, by name.
    pub nodes: BTreeMap<String, Peer>,
    /// The cluster-wide attributes.
    pub cluster: BTreeMap<String, String>,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub id: VoterId,
    /// Whether the node is reachable.
    pub online: bool,
    /// Whether the node is in standby mode.
    pub standby: bool,
    /// The attributes that last until the node reboots. Empty while the node is unreachable.
    pub transient: BTreeMap<String, String>,
    /// The permanent attributes.
    pub forever: BTreeMap<String, String>,
    /// The instances running on the node, by name ("web@redis"), and whether each is promoted.
    pub instances: BTreeMap<String, bool>,
}

impl Peers {
    /// Finds a node by name, ignoring case, because some agents convert names to lower case.
    pub fn node(&self, name: &str) -> Option<(&str, &Peer)> {
        self.nodes
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
            .map(|(known, peer)| (known.as_str(), peer))
    }

    /// Returns the nodes on which an instance runs, and whether it is promoted on each.
    pub fn running(&self, instance: &str) -> BTreeMap<String, bool> {
        let running = self.nodes.iter().filter_map(|(name, peer)| Some((name.clone(), *peer.instances.get(instance)?)));
        running.collect()
    }

    /// Returns the promotion score of an instance on a node, if the agent has set one.
    pub fn score(&self, instance: &str, node: &str) -> Option<i64> {
        let peer = self.nodes.get(node)?;
        let name = format!("{SCORE}{instance}");
        score(peer.transient.get(&name).or_else(|| peer.forever.get(&name))?)
    }
}

/// Reads and writes the attributes in the cluster state.
#[derive(Clone)]
pub struct AttributeStore {
    view: Arc<dyn Fn() -> BoxFuture<'static, Option<Peers>> + Send + Sync>,
    write: Arc<dyn Fn(Attribute) -> BoxFuture<'static, Result<(), String>> + Send + Sync>,
    latest: Arc<LatestFn>,
}

type LatestFn = dyn Fn(&str) -> Option<String> + Send + Sync;

impl AttributeStore {
    pub fn new(
        view: impl Fn() -> BoxFuture<'static, Option<Peers>> + Send + Sync + 'static,
        write: impl Fn(Attribute) -> BoxFuture<'static, Result<(), String>> + Send + Sync + 'static,
    ) -> Self {
        Self { view: Arc::new(view), write: Arc::new(write), latest: Arc::new(|_| None) }
    }

    /// Adds the source for [`Self::latest`].
    #[must_use]
    pub fn with_latest(self, latest: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        Self { latest: Arc::new(latest), ..self }
    }

    /// Returns a cluster attribute without waiting. It may be some milliseconds out of date.
    pub fn latest(&self, name: &str) -> Option<String> {
        (self.latest)(name)
    }

    /// Returns the current view, or `None` until the agent has found the other voters.
    pub async fn view(&self) -> Option<Peers> {
        (self.view)().await
    }

    /// Writes an attribute. Completes once it is in the Raft log and visible in [`Self::view`].
    ///
    /// # Errors
    /// Returns the reason for the failure, which is usually a lack of quorum.
    pub async fn write(&self, attribute: Attribute) -> Result<(), String> {
        (self.write)(attribute).await
    }
}

impl fmt::Debug for AttributeStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Memory")
    }
}
