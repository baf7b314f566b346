//! The attributes with which the resource agents coordinate. Baton 0.3.0 lets them promote and monitor
//! the servers, so these matter while such a node is the primary or a replica.

use baton_types::{attribute::Attribute, ids::VoterId};

use super::Replicas;
use crate::{databases::Outcome, ocf::peers::Peers};

const SYNCHRONOUS: &str = "STREAMING|SYNC";

impl Replicas {
    pub(super) async fn attributes(&self) -> Option<Peers> {
        self.notifier.memory()?.view().await
    }

    fn data_status(&self) -> String {
        format!("{}-data-status", self.info.file_stem())
    }

    /// Whether the `pgsql` agent may have let the primary continue alone. It commits an attribute first.
    pub(super) async fn has_agent_stopped_waiting(&self) -> bool {
        if !self.has_managed_commits {
            return false;
        }
        let Some(attributes) = self.attributes().await else { return false };
        let name = self.data_status();
        !attributes.nodes.values().any(|node| node.forever.get(&name).is_some_and(|status| status == SYNCHRONOUS))
    }

    /// Leaves it to the replica set alone whether a replica may be promoted.
    pub(super) async fn overrule_agent(&self, replica: VoterId) -> Outcome {
        self.set_attribute(Some(replica), self.data_status(), Some(SYNCHRONOUS.to_owned())).await
    }

    /// Removes the host that the `mysql` agent has published for an earlier primary.
    pub(super) async fn withdraw_agent_host(&self) -> Outcome {
        let name = format!("{}_REPL_INFO", self.info.file_stem());
        if self.notifier.memory().and_then(|store| store.latest(&name)).is_none() {
            return Ok(());
        }
        self.set_attribute(None, name, None).await
    }

    /// Returns the address that an operator has chosen for the replication from a node.
    pub(super) async fn chosen_address(&self, node: VoterId) -> Option<String> {
        let name = format!("{}_mysql_master_IP", self.info.file_stem());
        self.attributes().await?.nodes.get(self.name_of(node))?.forever.get(&name).cloned()
    }

    async fn set_attribute(&self, node: Option<VoterId>, name: String, value: Option<String>) -> Outcome {
        let store = self.notifier.memory().ok_or("the cluster state is not available")?;
        store.write(Attribute::Set { node, name, value, reboot: false }).await
    }
}
