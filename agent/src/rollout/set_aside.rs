//! Keeps and reports what a node of a pair loses when it sets its Raft log aside.
//!
//! The log is moved before the other node's is known. A marker remains until the node has rejoined.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{
    Rollouts,
    journal::{self, Progress},
};
use crate::admin::AdminService;
use baton_api::Backend as _;
use baton_cluster::{
    health::{Condition, Subject, catalog},
    rollout::Discarded,
    state::{Changes, Revisions},
};
use baton_host::files::AtomicFile;
use baton_rollout::install;
use baton_serving::node::{SET_ASIDE_MARKER, Snapshot};
use baton_telemetry::notice::{Notice, NoticeKind};

/// This file in `data_dir` contains a [`Loss`], until an operator has decided about it.
const UNDECIDED: &str = "discarded.json";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Loss {
    description: String,
    /// The directory with the node's former files, if it had other ones.
    copies: Option<PathBuf>,
    /// The number of the revision that will count as the decision.
    decided_by: u64,
}

impl Loss {
    pub fn condition(&self, snapshot: &Snapshot) -> Condition {
        let me = snapshot.name(snapshot.me());
        let dismiss = snapshot.config().this.data_dir.join(UNDECIDED);
        let restore = match &self.copies {
            Some(copies) => format!("Restore what you need from {} with `baton config apply`, or", copies.display()),
            None => "Repeat those that you need (see `baton events`), and then".to_owned(),
        };
        let next = format!("{restore} delete {} on {me} to accept the loss", dismiss.display());
        catalog::REVISION_DISCARDED.about(Subject::Cluster, self.description.clone()).on(me).next(next)
    }
}

impl Rollouts {
    /// Makes a node that has the files of a discarded revision install the cluster's newest one, whatever
    /// their numbers are. This must succeed before the next installation, which overwrites the journal.
    pub(super) async fn settle_log_set_aside(
        self: &Arc<Self>,
        service: &AdminService,
        snapshot: &Snapshot,
    ) -> Result<()> {
        let (revisions, is_pair) = (snapshot.core.state().revisions.clone(), snapshot.core.pair_status().is_some());
        if let Some(text) = self.blocking(move |this| this.keep_discarded(&revisions, is_pair)).await? {
            service.record(Notice::new(NoticeKind::LogSetAside, text));
        }
        Ok(())
    }

    /// Returns the text of the event, if the log was set aside.
    fn keep_discarded(&self, revisions: &Revisions, is_pair: bool) -> Result<Option<String>> {
        let (running, progress) = (self.running(), self.journal.get());
        let data_dir = &running.this.data_dir;
        let marker = fs::read_to_string(data_dir.join(SET_ASIDE_MARKER)).unwrap_or_default();
        let (old_log, changes) = marker.split_once('\n').unwrap_or((&marker, ""));
        let changes: Option<Changes> = serde_json::from_str(changes).unwrap_or(None);
        let last = progress.installation.number;
        let own_revision = (changes == Some(Changes::Revisions) && last > 0).then_some(Discarded { first: last, last });
        let discarded = progress.discarded(revisions).filter(|_| is_pair).or(own_revision);
        let description = describe(&running.this.name, discarded, changes);

        if discarded.is_some() || changes > Some(Changes::None) {
            let copies = discarded.map(|_| self.copy_files(&progress)).transpose()?;
            let loss = Loss { description: description.clone(), copies, decided_by: revisions.next_number() };
            AtomicFile::durable(&data_dir.join(UNDECIDED)).write(serde_json::to_vec(&loss)?)?;
        }
        let is_worthless = discarded.is_none() && changes == Some(Changes::None);
        if !old_log.is_empty() {
            if is_worthless && let Some(name) = Path::new(old_log).file_name() {
                fs::remove_dir_all(data_dir.join(name)).ok();
            }
            fs::remove_file(data_dir.join(SET_ASIDE_MARKER))?;
        }
        if discarded.is_some() {
            self.journal.set(Progress::default())?;
        }
        let text = if is_worthless { description } else { format!("{description}; the old log is in {old_log}") };
        Ok((!old_log.is_empty()).then_some(text))
    }

    fn copy_files(&self, progress: &Progress) -> Result<PathBuf> {
        let copies = self.running().this.data_dir.join(format!("discarded-{}", progress.installation.number));
        let files = journal::base(progress, &self.bundles()).files.into_keys();
        for path in files.chain([std::path::absolute(&self.file)?]) {
            if let Some(found) = install::read(&path)? {
                install::save_edit(&copies, &path, &found.contents)?;
            }
        }
        Ok(copies)
    }

    /// Returns the loss about which no operator has decided yet.
    pub(super) async fn undecided_loss(self: &Arc<Self>, revisions: &Revisions) -> Option<Loss> {
        let next_number = revisions.next_number();
        let read = move |this: &Self| {
            let path = this.running().this.data_dir.join(UNDECIDED);
            let loss: Loss = serde_json::from_slice(&fs::read(&path)?)?;
            if loss.copies.is_none() || next_number <= loss.decided_by {
                return Ok(Some(loss));
            }
            fs::remove_file(path)?;
            Ok(None)
        };
        self.blocking(read).await.ok().flatten()
    }
}

fn describe(me: &str, discarded: Option<Discarded>, changes: Option<Changes>) -> String {
    let lost = match (discarded, changes) {
        (Some(discarded), _) => format!("{discarded} of the configuration and any other changes"),
        (None, Some(Changes::None)) => return format!("{me} had accepted no changes while it ran alone"),
        (None, Some(_)) => "the commands".to_owned(),
        (None, None) => "any changes".to_owned(),
    };
    format!("the cluster has discarded {lost} that {me} accepted while it ran alone")
}
