//! Reports that this node of a pair has set its Raft log aside, and what was lost with it.
//!
//! The agent that moves the log exits before it knows the other node's. It leaves a marker, and the
//! next agent records the event once it has rejoined.

use std::{fs, io, path::Path, sync::Arc};

use tracing::warn;

use super::Rollouts;
use crate::{admin::AdminService, node::Snapshot};
use baton_api::Backend as _;
use baton_cluster::{
    health::{Condition, Subject, catalog},
    rollout::Discarded,
};
use baton_host::files::AtomicFile;
use baton_telemetry::notice::{Notice, NoticeKind};

/// This file in `data_dir` contains the path of the old log.
const MARKER: &str = "set-aside";

pub fn leave_marker(data_dir: &Path, old_log: &Path) {
    if let Err(error) = AtomicFile::durable(&data_dir.join(MARKER)).write(old_log.display().to_string()) {
        warn!(%error, "cannot note that the Raft log was set aside; `baton events` will not show it");
    }
}

fn take_marker(data_dir: &Path) -> io::Result<Option<String>> {
    let marker = data_dir.join(MARKER);
    if !marker.try_exists()? {
        return Ok(None);
    }
    let old_log = fs::read_to_string(&marker)?;
    fs::remove_file(marker)?;
    Ok(Some(old_log))
}

impl Rollouts {
    /// Returns a warning while this node has the files of a revision that was lost with its log.
    pub(super) fn discarded_revision(&self, snapshot: &Snapshot) -> Option<Condition> {
        if !snapshot.core.is_started() || snapshot.core.pair_status().is_none() {
            return None;
        }
        let discarded = self.journal.get().discarded(&snapshot.core.state().revisions)?;
        let me = snapshot.name(snapshot.me());
        let cause = format!("{me} has the files of revision {}, which the cluster has discarded", discarded.last);
        let next = format!(
            "Delete `installation.json` in the data directory of {me}, run `baton reload` there, and apply the right \
             files again"
        );
        Some(catalog::REVISION_DISCARDED.about(Subject::Cluster, cause).on(me).next(next))
    }

    /// This must run before the next installation, which overwrites the journal.
    pub(super) async fn report_log_set_aside(self: &Arc<Self>, service: &AdminService, snapshot: &Snapshot) {
        match self.blocking(|this| Ok(take_marker(&this.running().this.data_dir)?)).await {
            Ok(None) => {}
            Ok(Some(old_log)) => {
                let discarded = self.journal.get().discarded(&snapshot.core.state().revisions);
                let text = describe(&snapshot.name(snapshot.me()), &old_log, discarded);
                service.record(Notice::new(NoticeKind::LogSetAside, text));
            }
            Err(error) => warn!(%error, "cannot check whether the Raft log was set aside"),
        }
    }
}

fn describe(me: &str, old_log: &str, discarded: Option<Discarded>) -> String {
    let lost = match discarded {
        Some(discarded) => format!("{discarded} of the configuration and any other changes"),
        None => "any changes".to_owned(),
    };
    format!("the cluster has discarded {lost} that {me} accepted while it ran alone; the old log is in {old_log}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_agent_reports_the_discarded_revisions_once() {
        let dir = tempfile::tempdir().unwrap();
        leave_marker(dir.path(), Path::new("/data/overruled-3"));
        let old_log = take_marker(dir.path()).unwrap().unwrap();
        let text = describe("lb1", &old_log, Some(Discarded { first: 2, last: 3 }));
        assert!(text.contains("discarded revisions 2 to 3") && text.ends_with("/data/overruled-3"), "{text}");
        assert_eq!(take_marker(dir.path()).unwrap(), None);
    }
}
