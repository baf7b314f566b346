//! The reloads, restarts and rebuilds that an operator requests. The ordinary stop of a resource with replicas only
//! demotes the instance.

use baton_replication::Durability;
use baton_types::ids::Epoch;
use tokio::time::{Instant, timeout};

use super::{Ocf, action_deadline, database::Managed, roles};
use crate::{
    Operation, ReloadStep, Reloadable, ReplicaOperation, ResourceError, Restartable, Work, replica_set::within,
};

const RESTART: Operation = Operation::Restart;

impl Ocf {
    pub(super) async fn stop_replica(&self, operation: Operation) -> Result<(), ResourceError> {
        let limit = self.common.timeouts.stop;
        match self.database() {
            // The rest of the time is for killing it.
            Some(database) => {
                database.server.stop_within(limit * 3 / 4).await.map_err(|cause| self.database_error(operation, cause))
            }
            None => self.require_success(operation, "stop", action_deadline(limit)).await,
        }
    }

    /// Stops the demoted instance on the owner, if an operator has asked for a restart in this epoch.
    pub(super) async fn stop_if_restart_is_due(&mut self, epoch: Epoch, until: Instant) -> Result<(), ResourceError> {
        if !std::mem::take(&mut self.is_restart_due) || epoch != self.epoch {
            return Ok(());
        }
        let Some(Managed { replicas, server }) = self.database() else { return self.stop_replica(RESTART).await };
        let stop = async {
            // A server that was killed, or that has restarted on its own, may have lost writes.
            let is_complete = server.observe().await.is_ok_and(|own| !own.has_restarted);
            server.stop_for_restart(&server).await?;
            if is_complete && self.durability == Durability::None {
                replicas.approve_restart(epoch).await?;
            }
            Ok(())
        };
        within(until - Instant::now(), stop).await.map_err(|cause| self.database_error(RESTART, cause))
    }

    async fn restart_replica(&mut self) -> Result<(), ResourceError> {
        let mut absence = None;
        if let Some(Managed { replicas, server }) = self.database() {
            self.follower.require_no_rebuild(&replicas, &server).await.map_err(|cause| self.refusal(cause))?;
            if timeout(self.common.timeouts.stop / 2, server.finish_archiving()).await.is_err() {
                return Err(
                    self.refusal("the old primary is still archiving its log, and restarts afterward".to_owned())
                );
            }
            server.check_restart(false).await.map_err(|cause| self.refusal(cause))?;
            if replicas.primary().await.map_err(|cause| self.refusal(cause))?.is_none() {
                return Err(
                    self.refusal("no primary responds, so this server may have the only copy of the data".to_owned())
                );
            }
            absence = Some(replicas.leave(&server).await.map_err(|cause| self.refusal(cause))?);
        }
        self.stop_replica(RESTART).await?;
        drop(absence);
        roles::ensure_replica_running(self).await
    }

    async fn rebuild_replica(&mut self, discards_data: bool) -> Result<(), ResourceError> {
        let Some(Managed { replicas, server }) = self.database() else {
            return Err(self.refusal("Baton can rebuild only PostgreSQL, MariaDB and Redis".to_owned()));
        };
        self.follower.request_rebuild(&replicas, &server, discards_data).await.map_err(|cause| self.refusal(cause))?;
        self.replica_error = Some("the replica is being rebuilt".to_owned());
        Ok(())
    }

    fn refusal(&self, cause: String) -> ResourceError {
        self.failed(RESTART, cause, "this server was left as it is")
    }
}

impl Restartable for Ocf {
    fn check_restart(&mut self) -> Work<'_, ()> {
        let Some(database) = self.database() else { return Work::ok(()) };
        Work::pending(async move {
            database.server.check_restart(true).await.map_err(|cause| self.refusal(cause))?;
            // The checkpoint only shortens the shutdown.
            database.server.checkpoint().await.ok();
            Ok(())
        })
    }

    fn restart_at_next_start(&mut self) {
        self.is_restart_due = true;
    }

    fn operate_replica(&mut self, operation: ReplicaOperation) -> Option<Work<'_, ()>> {
        Some(match operation {
            ReplicaOperation::Restart => Work::pending(self.restart_replica()),
            ReplicaOperation::Rebuild => Work::pending(self.rebuild_replica(false)),
            ReplicaOperation::DiscardAndRebuild => Work::pending(self.rebuild_replica(true)),
        })
    }
}

impl Reloadable for Ocf {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()> {
        Work::pending(async move {
            if !self.load_metadata().await.is_ok_and(|meta| meta.action("reload", false).is_some()) {
                return Err(ResourceError::no_reload(&self.label, "its resource agent has no `reload` action"));
            }
            match step {
                ReloadStep::Validate => Ok(()),
                ReloadStep::Apply => {
                    self.require_success(Operation::Reload, "reload", action_deadline(self.common.timeouts.start)).await
                }
            }
        })
    }
}
