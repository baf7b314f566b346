//! `DATA_DIR/migration.json`: which daemon serves on this machine, and how to restore the old one.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use super::probes::Probe;
use baton_cluster::ids::Nanos;
use baton_config::{Config, OldDaemon};
use baton_host::{clock, files::AtomicFile};
use baton_import::keepalived::installed::Installation;
use baton_migration::progress::{Progress, Side, Step};
use baton_serving::configuration::vip_history::VipHistory;

const FILE: &str = "migration.json";
/// A cutover restarts the agent once. It is undone if the agent has started this often.
const STARTS_MAX: u32 = 3;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub old_daemon: OldDaemon,
    /// The mode in which the next agent starts.
    pub serving: Side,
    pub progress: Progress,
    /// Whether a cutover has ever been finished here. The package's `postrm` reads this field.
    pub has_served: bool,
    /// Whether `progress` is unfinished, for the package's `prerm`.
    is_in_progress: bool,
    /// Whether the old daemon was not running before the cutover, so that an undo must not start it.
    pub stays_stopped: bool,
    /// Whether the old daemon has been replaced, and has not been started again.
    pub is_old_daemon_stopped: bool,
    /// Whether a cutover has put Pacemaker into maintenance mode.
    pub is_old_daemon_paused: bool,
    pub keepalived: Installation,
    pub disabled_units: BTreeSet<String>,
    /// Whether a drop-in keeps the old daemon from starting.
    #[serde(default)]
    pub has_barrier: bool,
    /// The values that the sysctls had before the cutover, by their path.
    pub sysctls: BTreeMap<String, i64>,
    /// The probes that were answered before the current attempt.
    pub probes: Vec<Probe>,
    /// The number of starts of the agent during the current attempt.
    pub starts: u32,
    /// When this member learned of the current attempt, on the boot clock.
    #[serde(default)]
    pub began_ns: Nanos,
}

impl Record {
    /// Returns `None` for a member that replaces no other daemon. Once the file exists, it alone decides,
    /// so no edit of the configuration begins or ends a trial.
    pub fn read(config: &Config) -> Result<Option<Self>> {
        let file = config.this.data_dir.join(FILE);
        let mut record: Self = match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(config.shared.migrate_from.map(|old_daemon| Self::new(config, old_daemon)));
            }
            read => read.with_context(|| {
                format!("cannot tell from {} whether this is a trial; copy it from another node", file.display())
            })?,
        };
        let progress = &record.progress;
        let is_in_cutover = progress.may_undo && matches!(progress.step(), Some(Step::StartBaton | Step::Adopt));
        if is_in_cutover && record.starts >= STARTS_MAX {
            record.set_progress(progress.undo(format!("the agent of {} keeps restarting", config.this.name)));
            record.serving = Side::OldDaemon;
        }
        Ok(Some(record))
    }

    fn new(config: &Config, old_daemon: OldDaemon) -> Self {
        let has_served = VipHistory::exists(&config.this.data_dir);
        let serving = if has_served { Side::Baton } else { Side::OldDaemon };
        Self {
            old_daemon,
            serving,
            progress: Progress::initial(serving),
            has_served,
            is_in_progress: false,
            stays_stopped: false,
            is_old_daemon_stopped: has_served,
            is_old_daemon_paused: false,
            keepalived: Installation::default(),
            disabled_units: BTreeSet::new(),
            has_barrier: false,
            sysctls: BTreeMap::new(),
            probes: Vec::new(),
            starts: 0,
            began_ns: 0,
        }
    }

    pub fn is_trial(&self) -> bool {
        self.serving == Side::OldDaemon
    }

    pub fn set_progress(&mut self, progress: Progress) {
        if progress.attempt.rank() != self.progress.attempt.rank() {
            self.starts = 0;
            self.began_ns = clock::now();
        }
        self.has_served |= progress.is_finished() && progress.attempt.target == Side::Baton;
        self.is_in_progress = !progress.is_finished();
        self.stays_stopped &= self.is_in_progress;
        self.progress = progress;
    }

    /// Must precede the first write of the VIP history, whose existence would otherwise end the trial.
    pub fn count_start(&mut self, config: &Config) -> Result<()> {
        if self.progress.is_finished() && config.this.data_dir.join(FILE).exists() {
            return Ok(());
        }
        self.starts = self.starts.saturating_add(1);
        self.write(config)
    }

    pub fn write(&self, config: &Config) -> Result<()> {
        let file = config.this.data_dir.join(FILE);
        AtomicFile::durable(&file)
            .write(serde_json::to_vec(self)?)
            .with_context(|| format!("cannot write {}", file.display()))
    }
}
