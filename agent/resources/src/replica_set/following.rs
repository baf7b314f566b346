//! Makes the server on a standby a replica of the primary, and rebuilds it if it has diverged.

use std::{path::PathBuf, time::Duration};

use baton_cluster::{ids::VoterId, replication::Instance};
use futures::future::join_all;
use tokio::{time::Instant, time::sleep};
use tracing::{info, warn};

use super::{Replicas, Task};
use crate::{
    HealthEvent,
    databases::{Outcome, Server},
};

/// The pause after a rebuild that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// How long one check waits for a server to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Follower {
    rebuild: Rebuild,
    /// The primary's position when a restarted server was first seen to follow it.
    goal: Option<u64>,
}

#[derive(Debug, Default)]
enum Rebuild {
    #[default]
    Idle,
    /// The data is being copied from this node, which can outlast any timeout.
    Running(VoterId, Task<Outcome<PathBuf>>),
    /// The server has not replicated since its rebuild. Further copies would only fill the disk.
    Done(VoterId),
    Failed(Instant, String),
}

impl Follower {
    /// Collects the result of a rebuild. Returns the reason to leave the server alone, if there is one.
    pub async fn poll(&mut self, replicas: &Replicas) -> Option<String> {
        let Rebuild::Running(source, task) = &mut self.rebuild else { return None };
        let (source, name) = (*source, replicas.name_of(*source));
        if !task.0.is_finished() {
            return Some(format!("the replica is being rebuilt from {name}"));
        }
        self.rebuild = match (&mut task.0).await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(aside) => {
                let text = format!("the replica was rebuilt from {name}; its previous data is in {}", aside.display());
                replicas.report(HealthEvent::Degraded(text));
                Rebuild::Done(source)
            }
            Err(error) => {
                warn!(resource = replicas.info.name(), error, "cannot rebuild the replica");
                Rebuild::Failed(
                    Instant::now() + RETRY_DELAY,
                    format!("the replica cannot be rebuilt from {name}: {error}"),
                )
            }
        };
        None
    }

    /// Returns the reason not to start a stopped server.
    pub async fn check_stopped(&mut self, replicas: &Replicas, server: &Server) -> Outcome<Option<String>> {
        self.goal = None;
        let Some(own) = server.inspect_stopped().await? else { return Ok(None) };
        let Some((node, primary)) = replicas.primary().await? else { return Ok(None) };
        if primary.contains(&own) {
            return Ok(None);
        }
        // The local data has writes that the primary does not have.
        self.rebuild(replicas, server, node).await.map(Some)
    }

    /// Connects a running server to the primary. Returns the reason why it is not replicating.
    pub async fn follow(&mut self, replicas: &Replicas, server: &Server, own: &Instance) -> Outcome<Option<String>> {
        // Without a primary, the promotion decides which data is good.
        let Some((node, primary)) = replicas.primary().await? else { return Ok(None) };
        if !server.can_follow(own, &primary).await? {
            // A replica that still works is worth more than the copy that would replace it.
            if own.is_following {
                return Ok(Some(format!(
                    "the server has writes that {} lacks; stop its replication to have it rebuilt",
                    replicas.name_of(node)
                )));
            }
            return self.rebuild(replicas, server, node).await.map(Some);
        }
        server.follow(&replicas.host_of(node)).await?;
        // The server may have just connected, and has caught up if it reaches the primary's position.
        let process = server.process().await.ok_or("the server is not running")?;
        let until = Instant::now() + CONNECT_TIMEOUT;
        let mut own = own.clone();
        let is_behind = |own: &Instance| own.has_restarted && own.received < primary.received;
        while (!own.is_following || is_behind(&own)) && Instant::now() < until {
            sleep(CONNECT_TIMEOUT / 4).await;
            own = server.observe().await?;
        }
        if !own.is_following {
            return Ok(Some(format!("the server is not replicating from {}; see its log", replicas.name_of(node))));
        }
        if own.has_restarted {
            // A replica that always lags would never reach the newest position.
            let goal = *self.goal.get_or_insert(primary.received);
            if own.received < goal {
                return Ok(Some("the server is catching up after its start".to_owned()));
            }
            server.mark_synchronized(&process)?;
        }
        self.goal = None;
        if matches!(std::mem::take(&mut self.rebuild), Rebuild::Done(_)) {
            replicas.report(HealthEvent::Recovered);
        }
        Ok(None)
    }

    async fn rebuild(&mut self, replicas: &Replicas, server: &Server, source: VoterId) -> Outcome<String> {
        let name = replicas.name_of(source);
        let view = replicas.view().await?;
        Ok(match &self.rebuild {
            Rebuild::Failed(retry_at, error) if Instant::now() < *retry_at => error.clone(),
            Rebuild::Done(node) if *node == source => format!("the rebuilt server is not replicating from {name} yet"),
            // A node that could still be promoted keeps its data.
            _ if view.set.current.contains(&view.me) => format!("the server cannot follow {name}"),
            _ => {
                info!(
                    resource = replicas.info.name(),
                    primary = name,
                    "the replica cannot follow the primary; rebuilding it"
                );
                let server = server.clone();
                let primary = replicas.host_of(source);
                self.rebuild =
                    Rebuild::Running(source, Task(tokio::spawn(async move { server.rebuild(&primary).await })));
                format!("the replica is being rebuilt from {name}")
            }
        })
    }
}

impl Replicas {
    /// Returns the host at which replicas reach a primary. The `mysql` agent publishes its own choice.
    fn host_of(&self, primary: VoterId) -> String {
        let published =
            self.notifier.memory().and_then(|store| store.latest(&format!("{}_REPL_INFO", self.info.file_stem())));
        published
            .as_deref()
            .and_then(|text| text.split_once('|'))
            .map_or(self.name_of(primary), |(host, _)| host)
            .to_owned()
    }

    /// Returns the primary on another node, once its promotion is complete.
    async fn primary(&self) -> Outcome<Option<(VoterId, Instance)>> {
        let view = self.view().await?;
        let Some(node) = view.set.primary.filter(|node| view.peers.get(node).is_some_and(|peer| peer.is_online)) else {
            return Ok(None);
        };
        let attributes =
            self.notifier.memory().ok_or("the cluster state is not available")?.view().await.unwrap_or_default();
        if attributes.running(&self.info.file_stem()).get(self.name_of(node)) != Some(&true) {
            return Ok(None);
        }
        match self.observe(node, false).await {
            Some(found) if found.is_primary && found.is_intact(true) => Ok(Some((node, found))),
            _ => Ok(None),
        }
    }

    /// Keeps the other nodes from copying the local server, which is about to start with old data.
    pub async fn detach_followers(&self) -> Outcome {
        let view = self.view().await?;
        let online =
            view.peers.into_iter().filter(|(_, peer)| peer.is_online).map(|(node, _)| node).collect::<Vec<_>>();
        join_all(online.into_iter().map(|node| self.observe(node, true))).await;
        Ok(())
    }
}
