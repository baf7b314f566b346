//! The task on every node that audits the running server, and looks after the data that was set aside.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use baton_replication::Instance;
use baton_types::health::{Severity, catalog};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{QUERY_TIMEOUT, Replicas, Task, within};
use crate::databases::{
    Outcome, Server,
    audit::{Audit, Finding},
    copies::{self, Space, show_size},
    session::QueryError,
};
use baton_host::tasks::{self, spawn_blocking};

const INTERVAL: Duration = Duration::from_secs(2);
/// The contents are audited at this interval, unless that would take more than a fiftieth of the time.
const CONTENTS_INTERVAL: Duration = Duration::from_secs(10);
const CONTENTS_TIME_SHARE: u32 = 50;
const CONTENTS_TIMEOUT: Duration = Duration::from_secs(60);

impl Replicas {
    pub fn inspect(&self, server: &Server) -> Task<()> {
        let this = self.clone();
        let server = server.clone();
        Task(tasks::spawn(async move {
            tokio::join!(this.watch_settings(&server), this.watch_contents(&server), this.watch_copies(&server));
        }))
    }

    fn is_primary(&self) -> bool {
        self.log.view(&self.info).is_some_and(|view| view.set.primary == Some(view.me))
    }

    async fn watch_settings(&self, server: &Server) {
        let mut published = self.publisher("settings");
        loop {
            let audit = self.audit_server(server).await;
            published.set(&audit.findings);
            // The replicas should soon know whether a server that is starting meets the assumptions.
            let is_starting = server.shared.audit.borrow().settings.is_empty() && audit.findings.is_empty();
            sleep(if is_starting { INTERVAL / 4 } else { INTERVAL }).await;
        }
    }

    async fn audit_server(&self, server: &Server) -> Audit {
        let Some(process) = server.process().await else { return Audit::default() };
        let mut audit = match within(QUERY_TIMEOUT, server.query()).await {
            Ok(own) => {
                let mut audit = self.audit_settings(server, &own).await;
                if let Ok(Some((_, primary))) = self.primary().await {
                    server.note_differences(&mut audit, &primary.settings);
                }
                audit
            }
            Err(error) => self.explain_silence(server, &error).await,
        };
        if spawn_blocking(move || process.uses_deleted_code()).await.unwrap_or(false) {
            let next = format!("Run `baton resource restart {}`", self.info.name());
            audit.add(
                &catalog::RESTART_PENDING,
                "program",
                "the server runs a program or library that has been replaced",
                next,
            );
        }
        audit
    }

    pub(super) async fn audit_settings(&self, server: &Server, own: &Instance) -> Audit {
        let mut audit = Audit::default();
        match timeout(QUERY_TIMEOUT, server.audit_settings(own)).await {
            Ok(Ok(found)) => audit = found,
            Ok(Err(error)) if timeout(QUERY_TIMEOUT, server.check_login()).await == Ok(Ok(())) => {
                audit.risk("audit", &format!("Baton cannot check the settings ({error})"), "Allow that query");
            }
            // The server is busy, full or stopping, which says nothing about its settings.
            _ => return server.shared.audit.borrow().clone(),
        }
        server.shared.audit.send_replace(audit.clone());
        audit
    }

    /// A replica that is starting does not respond either, and already counts as not ready.
    async fn explain_silence(&self, server: &Server, error: &str) -> Audit {
        let mut audit = server.shared.audit.borrow().clone();
        let cause = format!("Baton cannot query the server: {error}");
        if matches!(timeout(QUERY_TIMEOUT, server.check_login()).await, Ok(Err(QueryError::Denied(_)))) {
            audit.add(&catalog::DATABASE_ACCESS, "session", cause, server.login_advice());
        } else if self.is_primary() && server.process().await.is_some() && !server.has_shut_down().await {
            audit.add(&catalog::DATABASE_ACCESS, "session", cause, "See the log of the database");
        }
        audit
    }

    async fn watch_contents(&self, server: &Server) {
        let mut published = self.publisher("contents");
        loop {
            let began = Instant::now();
            let was_primary = self.is_primary();
            let audit = within(CONTENTS_TIMEOUT, async { server.audit_contents(&server.observe().await?).await }).await;
            let mut pause = INTERVAL;
            match audit {
                Ok(audit) => {
                    published.set(&audit.findings);
                    // The status should soon show that a warning has been dealt with.
                    if audit.findings.iter().all(|finding| finding.kind.severity == Severity::Info) {
                        pause = CONTENTS_INTERVAL.max(began.elapsed() * CONTENTS_TIME_SHARE);
                    }
                }
                // The audit of the settings reports a server that does not respond.
                Err(error) => debug!(resource = self.info.name(), error, "cannot audit the contents"),
            }
            let until = Instant::now() + pause.max(began.elapsed());
            while Instant::now() < until && self.is_primary() == was_primary {
                sleep(INTERVAL).await;
            }
        }
    }

    async fn watch_copies(&self, server: &Server) {
        let mut published = self.publisher("copies");
        let mut sizes = BTreeMap::new();
        loop {
            match self.check_copies(server, &mut sizes).await {
                Ok(finding) => published.set(finding.as_slice()),
                // An operator may be deleting one.
                Err(error) => debug!(resource = self.info.name(), error, "cannot check the data that was set aside"),
            }
            sleep(INTERVAL).await;
        }
    }

    async fn check_copies(&self, server: &Server, sizes: &mut BTreeMap<PathBuf, u64>) -> Outcome<Option<Finding>> {
        let layout = server.layout().await;
        let copies = copies::list(&layout).await;
        sizes.retain(|copy, _| copies.contains(copy));
        let mut kept = Vec::new();
        for copy in copies {
            if !self.log.is_left_to_operator(&self.info) && Space::at(&layout.path).await?.is_low(self.is_primary()) {
                self.delete_copy(&copy, "the disk is almost full").await?;
                continue;
            }
            let size = match sizes.get(&copy) {
                Some(size) => *size,
                None => copies::disk_usage(&copy, &[]).await?,
            };
            kept.push(format!("{} ({})", copy.display(), show_size(size)));
            sizes.insert(copy, size);
        }
        if kept.is_empty() {
            return Ok(None);
        }
        let cause = format!("previous data is kept in {}", kept.join(" and "));
        Ok(Some(Finding::new(&catalog::DATA_SET_ASIDE, "copies", cause, "Delete it, or rename it to keep it for good")))
    }
}
