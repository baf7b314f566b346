//! The roles of an instance whose database Baton knows. The resource agent only starts the server. Its
//! other actions need new connections, and misjudge a server that refuses them.

use std::time::Duration;

use baton_replication::Instance;
use baton_types::{
    health::catalog,
    ids::{Epoch, VoterId},
};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

use super::{Ocf, actions::Extras, roles};
use crate::{
    Departure, Health, Operation, ResourceError, Switchover, Work,
    databases::{Outcome, Server, Start, audit::Finding, session::QueryError},
    replica_set::{Replicas, within},
};

/// How long a primary may take to step down before it is killed. Clients are waiting, and a crash
/// loses nothing that a failover would keep.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const MONITOR_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The server of an instance, and its connection to the others.
pub(super) struct Managed {
    pub replicas: Replicas,
    pub server: Server,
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
    pub async fn start_on_owner(&self, ocf: &mut Ocf, epoch: Epoch, until: Instant) -> Result<(), ResourceError> {
        let Self { replicas, server } = self;
        let prepare = async {
            // Clients are waiting, and the next primary on this node archives the rest of the log.
            if server.has_shut_down().await {
                server.kill().await?;
            }
            if server.process().await.is_none() && !server.check_data().await? {
                replicas.yield_first_start(epoch).await?;
                return Err(format!("{} has no usable database", server.layout().await.path.display()));
            }
            Ok(())
        };
        prepare.await.map_err(|cause| ocf.database_error(Operation::Start, cause))?;
        self.start(ocf, Operation::Start, until).await.map(drop)
    }

    /// Starts the server unless it is running, and waits until it responds.
    async fn start(&self, ocf: &mut Ocf, operation: Operation, until: Instant) -> Result<Instance, ResourceError> {
        let Self { replicas, server } = self;
        ocf.inspector.get_or_insert_with(|| replicas.inspect(server));
        let mut has_started = false;
        loop {
            if server.process().await.is_none() {
                if has_started {
                    return Err(self.start_error(ocf, operation, "the server has exited during its start".to_owned()));
                }
                has_started = true;
                self.launch(ocf, operation, until).await?;
            }
            let observe = async {
                server.finish_start().await?;
                server.observe().await
            };
            // A server that recovers or loads its data must not be interrupted. A standby asks again later.
            let is_patient = operation == Operation::Start || has_started;
            let mut found = within(ocf.common.timeouts.monitor, observe).await;
            if found.is_err()
                && operation == Operation::Start
                && let Some(own) = self.undisturbed_primary().await
            {
                found = Ok(own);
            }
            match found {
                Err(_) if is_patient && Instant::now() + RETRY_INTERVAL < until => sleep(RETRY_INTERVAL).await,
                found => return found.map_err(|cause| ocf.database_error(operation, cause)),
            }
        }
    }

    /// Returns the primary that the previous agent has left serving. Its sessions ended with that agent, and a
    /// full server admits no new one. The monitor finds out whether it has failed.
    async fn undisturbed_primary(&self) -> Option<Instance> {
        self.server.marked_as_serving().await.filter(|own| self.replicas.is_serving(own))
    }

    async fn launch(&self, ocf: &mut Ocf, operation: Operation, until: Instant) -> Result<(), ResourceError> {
        if self.server.overwrites_replicas() {
            self.replicas.detach_followers().await.map_err(|cause| ocf.database_error(operation, cause))?;
        }
        let start = self.server.begin_start().await.map_err(|cause| self.start_error(ocf, operation, cause))?;
        let Start::ByAgent(parameters) = start else { return Ok(()) };
        let extras = Extras { parameters: &parameters, ..Extras::default() };
        tokio::select! {
            result = ocf.require_success_with(operation, "start", until, extras) => result,
            // The `pgsql` agent would wait for a dead server until the timeout.
            () = self.exited_early() => Ok(()),
        }
    }

    async fn exited_early(&self) {
        loop {
            if let Some(process) = self.server.process().await
                && process.exited().await.is_ok()
            {
                return;
            }
            sleep(RETRY_INTERVAL / 5).await;
        }
    }

    fn start_error(&self, ocf: &Ocf, operation: Operation, cause: String) -> ResourceError {
        let remedy =
            format!("see the log of the database; if its data is damaged, run `{}`", self.replicas.rebuild_command());
        ocf.failed(operation, cause, remedy)
    }

    /// Returns the reason not to start or query the server on a standby now.
    async fn obstacle(&self, ocf: &mut Ocf) -> Outcome<Option<String>> {
        let Self { replicas, server } = self;
        if let Some(obstacle) = ocf.follower.poll(replicas, server).await? {
            return Ok(Some(obstacle));
        }
        if server.process().await.is_none() {
            return ocf.follower.check_stopped(replicas, server).await;
        }
        if server.has_shut_down().await {
            return Ok(Some(
                "the old primary is still archiving its log; if that lasts, check `archive_command`".to_owned(),
            ));
        }
        Ok(None)
    }

    /// Keeps the server running as a replica. Returns the reason why it is not replicating.
    pub async fn replicate(&self, ocf: &mut Ocf, until: Instant) -> Result<Option<String>, ResourceError> {
        let operation = Operation::StartStandby;
        let Self { replicas, server } = self;
        if let Some(obstacle) = self.obstacle(ocf).await.map_err(|cause| self.start_error(ocf, operation, cause))? {
            return Ok(Some(obstacle));
        }
        ocf.is_replica = true;
        let started = self.start(ocf, operation, until).await;
        if started.is_err() {
            ocf.follower
                .on_failed_start(replicas, server)
                .await
                .map_err(|cause| ocf.database_error(operation, cause))?;
        }
        let own = started?;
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
        let own = match server.observe().await {
            Ok(own) => own,
            Err(cause) => {
                let own = self.undisturbed_primary().await.ok_or_else(|| ocf.database_error(promote, cause))?;
                (ocf.durability, ocf.is_replica) = (own.durability, false);
                return Ok(());
            }
        };
        // A primary that the previous agent has left running keeps its replicas.
        let is_adopted = own.is_primary && ocf.handed_to.is_none() && replicas.is_serving(&own);
        ocf.durability = own.durability;
        ocf.handed_to = None;
        ocf.is_replica = false;
        if !is_adopted {
            roles::permit_promotion(ocf, until).await?;
        }
        let finish = async {
            if !is_adopted && own.waits_for_replica && server.manages_waiting(&own) {
                server.set_waiting(false).await?;
            }
            server.promote().await?;
            if !server.query().await?.is_primary {
                return Err(roles::PASSIVE.to_owned());
            }
            Ok(())
        };
        finish.await.map_err(|cause| ocf.database_error(promote, cause))?;
        if let Err(error) = server.mark_serving(own.durability).await {
            warn!(resource = ocf.label, error, "a restarted agent will have to log in to adopt this primary");
        }
        Ok(())
    }

    pub async fn demote(&self, ocf: &mut Ocf) -> Result<(), ResourceError> {
        let handed_to = ocf.handed_to.take();
        let Self { replicas, server } = self;
        ocf.login_warning = None;
        let unmarked = server.unmark_serving();
        if server.process().await.is_none() || server.has_shut_down().await {
            return Ok(());
        }
        let failed = |cause| ocf.database_error(Operation::Demote, cause);
        if let Some(to) = handed_to
            && let Err(error) = replicas.confirm_handover(server, ocf.epoch, to).await
        {
            warn!(resource = ocf.label, error, "cannot check the target of the move again");
        }
        let is_restart = ocf.is_restart_due && handed_to.is_none();
        let step_down = async {
            if !server.query().await?.is_primary {
                return Ok(());
            }
            if is_restart {
                // This only shortens the shutdown.
                server.disconnect_replicas().await.ok();
            }
            server.step_down(server).await
        };
        // A replica that is still recovering does not answer either, and keeps running.
        if let Err(error) = within(STEP_DOWN_TIMEOUT, step_down).await
            && !ocf.is_replica
            && !replicas.is_current_replica().await
        {
            warn!(resource = ocf.label, error, "the primary did not step down; killing it");
            server.kill().await.map_err(failed)?;
        }
        // The mark ends with the process. The next agent must not take a replica for the primary.
        if let Err(error) = unmarked
            && server.marked_as_serving().await.is_some()
        {
            warn!(resource = ocf.label, error, "the server is still marked as the primary; killing it");
            server.kill().await.map_err(failed)?;
        }
        Ok(())
    }

    /// Finds a primary that a previous agent has left. Any other server that does not respond is left to
    /// [`Self::replicate`].
    pub async fn probe(&self) -> Health {
        match within(STEP_DOWN_TIMEOUT, self.server.observe()).await {
            Ok(own) if own.is_primary => Health::Running,
            Err(_) if self.server.marked_as_serving().await.is_some() => Health::Running,
            _ => Health::Stopped,
        }
    }

    /// Checks the primary. It has failed only if it neither admits nor denies a login before the deadline.
    pub async fn monitor(&self, ocf: &mut Ocf, until: Instant) -> Health {
        let mut cause = format!("the server did not respond within {:?}", ocf.common.timeouts.monitor);
        let attempts = async {
            loop {
                match self.check_primary(ocf).await {
                    Ok(health) => return health,
                    Err(error) => cause = error,
                }
                sleep(MONITOR_RETRY_INTERVAL).await;
            }
        };
        timeout_at(until, attempts).await.unwrap_or(Health::Failed(cause))
    }

    async fn check_primary(&self, ocf: &mut Ocf) -> Outcome<Health> {
        let Self { replicas, server } = self;
        if server.process().await.is_none() {
            return Ok(Health::Stopped);
        }
        // The resource agent has started the server if a member was not upgraded yet.
        ocf.inspector.get_or_insert_with(|| replicas.inspect(server));
        match server.check_login().await {
            Ok(()) => ocf.login_warning = None,
            Err(QueryError::Denied(reason)) => {
                let cause = format!("the server refuses new connections: {reason}");
                let finding = Finding::new(&catalog::DATABASE_ACCESS, "login", cause, server.login_advice());
                ocf.login_warning.get_or_insert_with(|| replicas.publisher("login")).set(&[finding]);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(match server.observe().await {
            Ok(own) if !own.is_primary => Health::Failed(roles::PASSIVE.to_owned()),
            Ok(own) if !own.is_intact(true) => {
                Health::Failed("the server was restarted outside Baton, and may have lost writes".to_owned())
            }
            // The inspection reports a server that works, but that Baton cannot query.
            _ => Health::Running,
        })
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
            server.unmark_serving().map_err(|cause| self.database_error(Operation::Export, cause))?;
            let Err(cause) = replicas.hand_over(&server, self.epoch, to).await else { return Ok(()) };
            // A server that hangs in its shutdown could not serve again when the move is undone.
            if within(STEP_DOWN_TIMEOUT / 2, server.query()).await.is_err() {
                server.kill().await.ok();
            }
            Err(self.database_error(Operation::Export, cause))
        })
    }
}
