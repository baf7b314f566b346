//! Reports managed files that differ from their revision. Baton does not restore them, because an
//! edit may be an emergency repair.

use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _, path::PathBuf, sync::Arc, time::Duration};

use super::{Rollouts, journal};
use baton_api::health::join_names;
use baton_cluster::health::{Subject, catalog};
use baton_host::{sanitize, workers};
use baton_node::Input;
use baton_rollout::{bundle::Bundle, install};

const INTERVAL: Duration = Duration::from_secs(4);
const NAMED_MAX: usize = 3;
/// The advice names more files, because some may be valid only together.
const OPTIONS_MAX: usize = 10;

/// The inode and the time of the last change of a file that exists.
type Stamp = Option<(u64, i64, i64)>;

#[derive(Default)]
struct Scanner {
    name: Option<String>,
    bundle: Bundle,
    /// Whether each file matched when it had this stamp, so that it is read only after a change.
    known: BTreeMap<PathBuf, (Stamp, bool)>,
}

impl Scanner {
    fn differing(&mut self, rollouts: &Rollouts) -> Vec<String> {
        let progress = rollouts.journal.get();
        if !progress.installation.is_loaded {
            return Vec::new();
        }
        if self.name != progress.bundle {
            *self = Self {
                bundle: journal::base(&progress, &rollouts.bundles()),
                name: progress.bundle,
                known: BTreeMap::new(),
            };
        }
        for (path, wanted) in self.bundle.files.keys().filter_map(|path| Some((path, self.bundle.managed(path)?))) {
            let stamp = fs::symlink_metadata(path).ok().map(|file| (file.ino(), file.ctime(), file.ctime_nsec()));
            if self.known.get(path).is_none_or(|(known, _)| *known != stamp) {
                self.known.insert(path.clone(), (stamp, install::is_installed(path, Some(wanted))));
            }
        }
        let differing = self.known.iter().filter(|(_, (_, matches))| !matches);
        differing.map(|(path, _)| sanitize::mask_controls(&path.to_string_lossy())).collect()
    }
}

impl Rollouts {
    /// Runs until the agent exits.
    pub async fn watch_drift(self: Arc<Self>) {
        let (config, mut scanner, mut reported) = (self.store.config(), Scanner::default(), None);
        while self.is_node() && config.this.refusal_of_changes().is_none() {
            let mut paths = Vec::new();
            if scanner.name != self.journal.get().bundle || !scanner.bundle.files.is_empty() {
                let this = Arc::clone(&self);
                (paths, scanner) = workers::blocking(move || (scanner.differing(&this), scanner)).await;
            }
            if reported.as_ref() != Some(&paths) {
                let warning = (!paths.is_empty()).then(|| {
                    let options: String =
                        paths.iter().take(OPTIONS_MAX).map(|path| format!(" --file {path}")).collect();
                    format!(
                        "{} has another version of {} than the last revision; run `baton config apply{options}` on \
                         the node with the right one, or `baton config apply --forget PATH`",
                        config.this.name,
                        join_names(&paths, NAMED_MAX)
                    )
                });
                let condition = warning
                    .map(|text| catalog::MANAGED_FILE_CHANGED.about(Subject::Cluster, text).on(&*config.this.name));
                self.node.send(Input::Conditions("managed files".to_owned(), Vec::from_iter(condition)));
                reported = Some(paths);
            }
            workers::ticks(INTERVAL).await;
        }
        std::future::pending().await
    }
}
