//! Passes the primary role to another node in a planned move, without losing a write.

use std::time::Duration;

use baton_replication::ReplicaSet;
use baton_types::ids::{Epoch, VoterId};
use tokio::time::{Instant, sleep};

use super::{CATCH_UP_INTERVAL, QUERY_TIMEOUT, Replicas, within};
use crate::databases::{Outcome, Server};

/// How long the target may take to catch up while clients are still served.
const LAG_TIMEOUT: Duration = Duration::from_secs(15);
/// The target is close enough if it applies the primary's latest write within this time.
const LAG_MAX: Duration = Duration::from_secs(1);
/// How long the primary may take to stop its writes, and the target to apply the last ones.
const FROZEN_TIMEOUT: Duration = Duration::from_secs(5);

impl Replicas {
    /// Waits until the target keeps up with the primary.
    pub async fn check_target(&self, server: &Server, to: VoterId) -> Outcome {
        // The checkpoint only shortens the pause, and fails if the clients have used up all connections.
        within(LAG_TIMEOUT, async { server.checkpoint().await.or(Ok(())) }).await?;
        let until = Instant::now() + LAG_TIMEOUT;
        loop {
            let position = within(2 * QUERY_TIMEOUT, server.observe()).await?.received;
            let reached = self.wait_for(to, position, LAG_MAX).await;
            if reached.is_ok() || Instant::now() >= until {
                return reached;
            }
        }
    }

    /// Stops the writes, and approves the target once it has applied all of them.
    pub async fn hand_over(&self, server: &Server, epoch: Epoch, to: VoterId) -> Outcome {
        let position = within(FROZEN_TIMEOUT, server.freeze()).await?;
        self.wait_for(to, position, FROZEN_TIMEOUT).await?;
        self.write(epoch, ReplicaSet { approved: Some(to), ..self.view().await?.set }).await
    }

    /// Withdraws the approval if the target lacks writes now that the gate is closed. Privileged clients
    /// can write to a server that is read-only.
    pub async fn confirm_handover(&self, server: &Server, epoch: Epoch, to: VoterId) -> Outcome {
        let position = within(FROZEN_TIMEOUT, server.freeze()).await?;
        if self.wait_for(to, position, FROZEN_TIMEOUT).await.is_err() {
            self.write(epoch, ReplicaSet { approved: None, ..self.view().await?.set.yielding(to, None) }).await?;
        }
        Ok(())
    }

    async fn wait_for(&self, node: VoterId, position: u64, limit: Duration) -> Outcome {
        let until = Instant::now() + limit;
        loop {
            let problem = match self.observe(node, false).await {
                Some(replica) if replica.applied >= position && !replica.is_primary => return Ok(()),
                Some(replica) if replica.is_following => "has not applied the latest writes",
                Some(_) => "is not replicating",
                None => "does not respond",
            };
            if Instant::now() >= until {
                return Err(format!("the replica on {} {problem}", self.name_of(node)));
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
    }
}
