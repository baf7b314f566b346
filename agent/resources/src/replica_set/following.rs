//! Makes the server on a standby a replica of the primary, and decides when it must be rebuilt.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use baton_replication::{Instance, Mode};
use baton_types::{backoff::Backoff, health::catalog, ids::VoterId};
use futures::future::join_all;
use tokio::{
    net::lookup_host,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use super::{CATCH_UP_INTERVAL, Published, QUERY_TIMEOUT, Replicas, Task, rebuilding::Method};
use crate::{
    HealthEvent,
    databases::{Absence, Outcome, Pause, Server, audit::Finding},
};
use baton_host::tasks;

/// The pause after a rebuild that has failed. It grows, because each attempt loads the primary.
const RETRY_DELAY: Backoff<Duration> = Backoff { first: Duration::from_secs(10), longest: Duration::from_secs(120) };
/// How long one check waits for a server to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the primary may take to continue without this node.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a command waits for a rebuild that is running.
const SHORT_REBUILD: Duration = Duration::from_secs(5);
/// A primary that cannot compare the logs, such as one under an older agent, must still get a replica.
const COMPARISONS_MAX: u32 = 3;
const FAILED: &str = "the last rebuild has failed";

#[derive(Debug, Default)]
pub(crate) struct Follower {
    rebuild: Rebuild,
    retry_delay: Duration,
    /// The primary's position when a restarted server was first seen to follow it.
    goal: Option<u64>,
    /// How often the log of a restarted server could not be compared with the primary's.
    failed_comparisons: u32,
    /// Where the other nodes are reached. The choice is kept, so that a DNS failure changes nothing.
    hosts: BTreeMap<VoterId, String>,
}

#[derive(Debug, Default)]
enum Rebuild {
    #[default]
    Idle,
    /// The data is being copied, which can outlast any timeout.
    Running {
        source: VoterId,
        method: Method,
        began: Instant,
        task: Task<Outcome<Method>>,
    },
    /// The server has not replicated since its rebuild. Repeating that would only fill the disk.
    Done {
        source: VoterId,
        method: Method,
    },
    Failed {
        retry_at: Instant,
        _warning: Box<Published>,
    },
}

impl Follower {
    /// Collects the result of a rebuild, and begins one that was requested. Returns the reason to leave
    /// the server alone, if there is one.
    pub async fn poll(&mut self, replicas: &Replicas, server: &Server) -> Outcome<Option<String>> {
        let Rebuild::Running { source, method, began, task } = &mut self.rebuild else {
            if replicas.is_rebuild_requested().await
                && let Some((source, _)) = replicas.primary().await?
            {
                return self.begin(replicas, server, source, Method::Copy).await.map(Some);
            }
            return Ok(None);
        };
        let name = replicas.name_of(*source);
        if !task.0.is_finished() {
            return Ok(Some(method.describe(name)));
        }
        self.rebuild = match (&mut task.0).await.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(method) => Rebuild::Done { source: *source, method },
            Err(error) => {
                warn!(resource = replicas.info.name(), error, "cannot rebuild the replica");
                self.retry_delay = RETRY_DELAY.after(self.retry_delay);
                let mut warning = replicas.publisher("rebuild");
                let cause = format!("the replica cannot be rebuilt from {name}: {error}");
                let next = format!("Fix the cause, then run `{}`", replicas.rebuild_command());
                warning.set(&[Finding::new(&catalog::REBUILD_FAILED, "rebuild", cause, next)]);
                Rebuild::Failed {
                    retry_at: Instant::now() + self.retry_delay.max(began.elapsed()),
                    _warning: Box::new(warning),
                }
            }
        };
        Ok(None)
    }

    /// Lets a short rebuild finish, and fails if one is still running.
    pub async fn require_no_rebuild(&mut self, replicas: &Replicas, server: &Server) -> Outcome {
        let until = Instant::now() + SHORT_REBUILD;
        while let Some(obstacle) = self.poll(replicas, server).await? {
            if Instant::now() >= until {
                return Err(obstacle);
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
        Ok(())
    }

    /// Begins a rebuild for an operator.
    pub async fn request_rebuild(&mut self, replicas: &Replicas, server: &Server, discards_data: bool) -> Outcome {
        self.require_no_rebuild(replicas, server).await?;
        let (source, _) = replicas.primary().await?.ok_or("no other node has a primary to copy from")?;
        let method = if discards_data { Method::Discard } else { Method::Copy };
        let _absence = replicas.leave(server).await?;
        replicas.remember_rebuild().await?;
        self.begin(replicas, server, source, method).await.map(drop)
    }

    /// Falls back to a full copy if a server that was rewound does not start.
    pub async fn on_failed_start(&self, replicas: &Replicas, server: &Server) -> Outcome {
        if matches!(self.rebuild, Rebuild::Done { method: Method::Rewind, .. }) && server.process().await.is_none() {
            replicas.remember_rebuild().await?;
        }
        Ok(())
    }

    /// Returns the reason not to start a stopped server.
    pub async fn check_stopped(&mut self, replicas: &Replicas, server: &Server) -> Outcome<Option<String>> {
        self.goal = None;
        self.failed_comparisons = 0;
        let is_usable = server.check_data().await?;
        let Some((node, primary)) = replicas.primary().await? else {
            return Ok(if is_usable { None } else { Some("the node has no data, and waits for a primary".to_owned()) });
        };
        if !is_usable {
            return self.rebuild(replicas, server, node, Method::Copy).await.map(Some);
        }
        match server.inspect_stopped(&primary).await? {
            Some(own) if !primary.contains(&own) => self
                .rebuild(replicas, server, node, Method::choose(&own, &primary, server.can_rewind()))
                .await
                .map(Some),
            _ => Ok(None),
        }
    }

    /// Connects a running server to the primary. Returns the reason why it is not replicating.
    pub async fn follow(&mut self, replicas: &Replicas, server: &Server, own: &Instance) -> Outcome<Option<String>> {
        // Without a primary, the promotion decides which data is good.
        let Some((node, primary)) = replicas.primary().await? else { return Ok(None) };
        let name = replicas.name_of(node);
        let command = replicas.rebuild_command();
        if !server.can_follow(own, &primary).await? {
            // A replica that still works is worth more than the copy that would replace it.
            if own.is_following {
                return Ok(Some(format!("the server has writes that {name} lacks; run `{command}`")));
            }
            if !server.overwrites_replicas() || !replicas.has_followed(&primary).await {
                return self
                    .rebuild(replicas, server, node, Method::choose(own, &primary, server.can_rewind()))
                    .await
                    .map(Some);
            }
            // The server has only forgotten its position, so it has no data that is worth keeping.
            replicas.leave(server).await?;
        } else if own.has_restarted && self.failed_comparisons < COMPARISONS_MAX {
            match replicas.has_other_log(server, node).await {
                Ok(true) => return self.rebuild(replicas, server, node, Method::Copy).await.map(Some),
                Ok(false) => {}
                Err(error) => {
                    self.failed_comparisons += 1;
                    return Ok(Some(format!("cannot compare the server's log with that of {name}: {error}")));
                }
            }
        }
        server.follow(&self.host_of(replicas, node).await).await?;
        // The server may have just connected, and has caught up if it reaches the primary's position.
        let process = server.process().await.ok_or("the server is not running")?;
        let until = Instant::now() + CONNECT_TIMEOUT;
        let mut own = own.clone();
        let is_behind = |own: &Instance| own.has_restarted && own.received < primary.received;
        while (!own.is_following || is_behind(&own)) && Instant::now() < until {
            sleep(CONNECT_TIMEOUT / 10).await;
            own = server.observe().await?;
        }
        if !own.is_following {
            if let Ok(Some(Pause { cause, remedy })) = timeout(QUERY_TIMEOUT, server.pause()).await {
                return Ok(Some(format!("{cause}. {remedy}")));
            }
            // The name may resolve by now.
            self.hosts.retain(|_, host| host == name);
            let reason = server.replication_error().await.unwrap_or_else(|| "see its log".to_owned());
            return Ok(Some(format!(
                "the server is not replicating from {name} ({reason}); if its data is damaged or has diverged, \
                 run `{command}`"
            )));
        }
        if own.is_not_acknowledging && primary.mode == Mode::Synchronous {
            return Ok(Some(
                "the server does not acknowledge commits; correct its settings, and restart it".to_owned(),
            ));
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
        self.failed_comparisons = 0;
        if server.overwrites_replicas() {
            replicas.remember_followed(&primary).await;
        }
        match &self.rebuild {
            // An operator may still be waiting for the result.
            Rebuild::Failed { retry_at, .. } if Instant::now() < *retry_at => return Ok(Some(FAILED.to_owned())),
            Rebuild::Done { .. } => replicas.report(HealthEvent::Recovered),
            _ => {}
        }
        self.rebuild = Rebuild::Idle;
        self.retry_delay = Duration::ZERO;
        Ok(None)
    }

    async fn rebuild(
        &mut self,
        replicas: &Replicas,
        server: &Server,
        from: VoterId,
        method: Method,
    ) -> Outcome<String> {
        match self.rebuild {
            Rebuild::Failed { retry_at, .. } if Instant::now() < retry_at => Ok(FAILED.to_owned()),
            Rebuild::Done { method: Method::Rewind, .. } => self.begin(replicas, server, from, Method::Copy).await,
            Rebuild::Done { source, .. } if source == from => Ok(format!(
                "the rebuilt server is not replicating from {} yet; if that lasts, run `{}`",
                replicas.name_of(from),
                replicas.rebuild_command()
            )),
            _ => self.begin(replicas, server, from, method).await,
        }
    }

    async fn begin(
        &mut self,
        replicas: &Replicas,
        server: &Server,
        source: VoterId,
        method: Method,
    ) -> Outcome<String> {
        // A node that could still be promoted keeps its data.
        let absence = replicas.leave(server).await?;
        let name = replicas.name_of(source);
        info!(resource = replicas.info.name(), primary = name, "rebuilding the replica");
        let host = self.host_of(replicas, source).await;
        let work = replicas.clone().rebuild(server.clone(), source, host, method);
        let task = Task(tasks::spawn(async move {
            let _absence = absence;
            work.await
        }));
        self.rebuild = Rebuild::Running { source, method, began: Instant::now(), task };
        Ok(method.describe(name))
    }

    async fn host_of(&mut self, replicas: &Replicas, node: VoterId) -> String {
        if let Some(address) = replicas.chosen_address(node).await {
            return address;
        }
        if let Some(host) = self.hosts.get(&node) {
            return host.clone();
        }
        let name = replicas.name_of(node);
        let resolves = matches!(timeout(QUERY_TIMEOUT, lookup_host((name, 0))).await, Ok(Ok(_)));
        let host = match replicas.info.peers.0.get(&node).and_then(|peer| peer.addresses.first()) {
            Some(address) if !resolves => address.to_string(),
            _ => name.to_owned(),
        };
        self.hosts.insert(node, host.clone());
        host
    }
}

impl Replicas {
    /// Waits until the primary continues without this node, which it does until the result is dropped.
    pub async fn leave(&self, server: &Server) -> Outcome<Absence> {
        let absence = server.announce_absence();
        let until = Instant::now() + LEAVE_TIMEOUT;
        loop {
            let view = self.view().await?;
            if !view.set.current.contains(&view.me) {
                return Ok(absence);
            }
            if Instant::now() >= until {
                return Err("the primary still counts on this replica".to_owned());
            }
            sleep(CATCH_UP_INTERVAL).await;
        }
    }

    /// Returns the primary on another node, once its promotion is complete.
    pub async fn primary(&self) -> Outcome<Option<(VoterId, Instance)>> {
        let view = self.view().await?;
        let Some(node) = view.set.primary.filter(|node| view.peers.get(node).is_some_and(|peer| peer.is_online)) else {
            return Ok(None);
        };
        let attributes = self.attributes().await.unwrap_or_default();
        if attributes.running(&self.info.file_stem()).get(self.name_of(node)) != Some(&true) {
            return Ok(None);
        }
        match self.observe(node, false).await {
            Some(found) if found.is_primary && found.is_intact(true) => {
                self.was_primary_safe.store(found.meets_assumptions, Ordering::Relaxed);
                self.server.iter().for_each(|server| server.note_primary(&found));
                Ok(Some((node, found)))
            }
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
