//! Records the fenced nodes that are to be powered on again. Each has a marker file, so that the
//! record survives an agent restart.

use std::{fs, io, path::PathBuf};

use baton_config::Config;
use baton_host::tasks::spawn_blocking;
use baton_types::ids::VoterId;

/// The prefix of a marker's file name. The node's ID follows it.
const PREFIX: &str = "switched-off-";

/// The nodes to power on once no group is waiting for their fence.
#[derive(Clone, Debug)]
pub struct PendingPowerOn {
    dir: PathBuf,
    added: std::sync::Arc<tokio::sync::Notify>,
}

impl PendingPowerOn {
    /// Creates the handle without reading the directory.
    pub fn new(config: &Config) -> Self {
        Self { dir: config.this.data_dir.clone(), added: Default::default() }
    }

    /// Records a node.
    ///
    /// # Errors
    /// The marker cannot be written.
    pub async fn add(&self, node: VoterId) -> io::Result<()> {
        let file = self.file(node);
        spawn_blocking(move || fs::write(file, "")).await.map_err(io::Error::other)??;
        self.added.notify_one();
        Ok(())
    }

    /// Waits until a node has been added.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    /// Returns the recorded nodes. Blocks.
    pub fn list(&self) -> Vec<VoterId> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let number = |file: fs::DirEntry| file.file_name().to_str()?.strip_prefix(PREFIX)?.parse().ok().map(VoterId);
        files.filter_map(number).collect()
    }

    /// Removes the record of a node that has been powered on. Blocks.
    ///
    /// # Errors
    /// The marker cannot be removed.
    pub fn remove(&self, node: VoterId) -> io::Result<()> {
        fs::remove_file(self.file(node))
    }

    fn file(&self, node: VoterId) -> PathBuf {
        self.dir.join(format!("{PREFIX}{node}"))
    }
}
