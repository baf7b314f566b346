//! The roles of an instance whose database Baton knows. The resource agent starts, monitors and
//! promotes the server, and [`crate::replica_set`] takes the place of its scores and notifications.

use std::time::Duration;

use baton_cluster::{ids::VoterId, replication::Instance};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::{Ocf, codes::Code, instances, roles};
use crate::{
    Departure, Operation, ResourceError, Switchover, Work,
    databases::Server,
    replica_set::{Replicas, within},
};

/// How long a primary may take to step down before it is killed. Clients are waiting, and a crash
/// loses nothing that a failover would keep.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The server of an instance, and its connection to the others.
pub(super) struct Managed {
    replicas: Replicas,
    server: Server,
}

impl Ocf {
    pub(super) fn database(&self) -> Option<Managed> {
        let replicas =
            self.replicas.as_ref().filter(|replicas| replicas.server.is_some() && !replicas.awaits_upgrade())?;
        Some(Managed { server: replicas.server.clone()?, replicas: replicas.clone() })
    }

    pub(super) fn database_error(&self, operation: Operation, cause: String) -> ResourceError {
        self.failed(operation, cause, "see `baton status` and the log of the database")
    }
}

impl Managed {
    pub fn starts_without_role(&self) -> bool {
        self.server.starts_without_role()
    }

    /// Starts the server unless it is running, and waits until it responds.
    pub async fn start(&self, ocf: &mut Ocf, operation: Operation, until: Instant) -> Result<Instance, ResourceError> {
        roles::join(ocf, operation).await?;
        let failed = |cause| ocf.database_error(operation, cause);
        let mut has_started = false;
        loop {
            if !has_started && self.server.process().await.is_none() {
                has_started = true;
                self.server.prepare_start().await.map_err(failed)?;
                if self.starts_without_role() {
                    self.replicas.detach_followers().await.map_err(failed)?;
                }
                ocf.require_success(operation, "start", until).await?;
                if self.starts_without_role() {
                    self.server.step_down().await.map_err(failed)?;
                }
            }
            // A server that recovers or loads its data must not be interrupted. A standby asks again later.
            match within(ocf.common.timeouts.monitor, self.server.observe()).await {
                Err(_) if operation == Operation::Start && Instant::now() + RETRY_INTERVAL < until => {
                    sleep(RETRY_INTERVAL).await
                }
                found => return found.map_err(failed),
            }
        }
    }

    /// Keeps the server running as a replica. Returns the reason why it is not replicating.
    pub async fn replicate(&self, ocf: &mut Ocf, until: Instant) -> Result<Option<String>, ResourceError> {
        let operation = Operation::StartStandby;
        let Self { replicas, server } = self;
        let mut obstacle = ocf.follower.poll(replicas).await;
        if obstacle.is_none() && server.process().await.is_none() {
            obstacle = ocf
                .follower
                .check_stopped(replicas, server)
                .await
                .map_err(|cause| ocf.database_error(operation, cause))?;
        }
        if obstacle.is_some() {
            return Ok(obstacle);
        }
        ocf.is_replica = true;
        let own = self.start(ocf, operation, until).await?;
        ocf.is_replica = !own.is_primary;
        if own.is_primary {
            warn!(
                resource = ocf.label,
                "the server is a primary although this node does not own the group; demoting it"
            );
            self.demote(ocf).await?;
            return Ok(Some("the server has just been demoted".to_owned()));
        }
        ocf.follower.follow(replicas, server, &own).await.map_err(|cause| ocf.database_error(operation, cause))
    }

    pub async fn promote(&self, ocf: &mut Ocf, until: Instant) -> Result<(), ResourceError> {
        let promote = Operation::Promote;
        let Self { replicas, server } = self;
        let own = server.observe().await.map_err(|cause| ocf.database_error(promote, cause))?;
        // A primary that the previous agent has left running keeps its replicas.
        let is_adopted = own.is_primary && ocf.handed_to.is_none() && replicas.is_serving(&own);
        ocf.durability = own.durability;
        ocf.handed_to = None;
        ocf.is_replica = false;
        if !is_adopted {
            roles::permit_promotion(ocf, until).await?;
            if !own.is_primary {
                instances::notify_before(ocf, promote, "promote").await;
            }
            ocf.require_success(promote, "promote", until).await?;
        }
        let finish = async {
            if !is_adopted && own.waits_for_replica {
                server.set_waiting(false).await?;
            }
            server.finish_promotion().await?;
            if server.query().await?.is_primary { Ok(()) } else { Err(roles::PASSIVE.to_owned()) }
        };
        finish.await.map_err(|cause| ocf.database_error(promote, cause))
    }

    pub async fn demote(&self, ocf: &mut Ocf) -> Result<(), ResourceError> {
        let handed_to = ocf.handed_to.take();
        let Self { replicas, server } = self;
        let Some(process) = server.process().await else { return Ok(()) };
        let failed = |cause| ocf.database_error(Operation::Demote, cause);
        if let Some(to) = handed_to
            && let Err(error) = replicas.confirm_handover(server, ocf.epoch, to).await
        {
            warn!(resource = ocf.label, error, "cannot check the target of the move again");
        }
        let step_down = async { if server.query().await?.is_primary { server.step_down().await } else { Ok(()) } };
        // A replica that is still recovering does not answer either, and keeps running.
        if let Err(error) = within(STEP_DOWN_TIMEOUT, step_down).await
            && !ocf.is_replica
            && !replicas.is_current_replica().await
        {
            warn!(resource = ocf.label, error, "the primary did not step down; killing it");
            server.kill().await.map_err(failed)?;
            timeout(STEP_DOWN_TIMEOUT / 5, process.exited()).await.ok();
        }
        Ok(())
    }

    /// Corrects the result of the resource agent's monitor, which may not notice a restart.
    pub async fn problem(&self, code: Code) -> Option<String> {
        if !code.is_promoted() {
            return None;
        }
        let own = self.server.observe().await.ok()?;
        if own.is_intact(true) {
            return None;
        }
        Some("the server was restarted outside Baton, and may have lost writes".to_owned())
    }
}

impl Switchover for Ocf {
    fn check_move(&mut self, to: VoterId) -> Work<'_, Departure> {
        let Some(Managed { replicas, server }) = self.database() else { return Work::ok(Departure::Normal) };
        Work::pending(async move {
            replicas.check_target(&server, to).await.map_err(|cause| self.database_error(Operation::Export, cause))?;
            Ok(Departure::HandOver)
        })
    }

    fn hand_over(&mut self, to: VoterId) -> Work<'_, ()> {
        let Some(Managed { replicas, server }) = self.database() else { return Work::ok(()) };
        self.tracker = None;
        self.handed_to = Some(to);
        Work::pending(async move {
            let Err(cause) = replicas.hand_over(&server, self.epoch, to).await else { return Ok(()) };
            // A server that hangs in its shutdown could not serve again when the move is undone.
            if within(STEP_DOWN_TIMEOUT / 2, server.query()).await.is_err() {
                server.kill().await.ok();
            }
            Err(self.database_error(Operation::Export, cause))
        })
    }
}
