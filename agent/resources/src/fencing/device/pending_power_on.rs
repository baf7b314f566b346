//! Records the fenced nodes that are to be powered on again. Each has a marker file, so that the
//! record survives an agent restart.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
};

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

    /// Postpones the power-on of a node while the returned file is open. Blocks.
    ///
    /// # Errors
    /// The lock file cannot be created.
    pub fn postpone(&self, node: VoterId) -> io::Result<File> {
        fs::create_dir_all(&self.dir)?;
        let file = File::create(self.lock_file(node))?;
        file.lock_shared()?;
        Ok(file)
    }

    /// Returns the recorded nodes whose power-on is not postponed. Blocks.
    pub fn list(&self) -> Vec<VoterId> {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let number = |file: fs::DirEntry| file.file_name().to_str()?.strip_prefix(PREFIX)?.parse().ok().map(VoterId);
        let is_postponed = |node| File::open(self.lock_file(node)).is_ok_and(|file| file.try_lock().is_err());
        files.filter_map(number).filter(|node| !is_postponed(*node)).collect()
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

    fn lock_file(&self, node: VoterId) -> PathBuf {
        self.dir.join(format!("reboot-{node}.lock"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_postponed_node_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let pending = PendingPowerOn { dir: dir.path().to_owned(), added: Default::default() };
        pending.add(VoterId(1)).await.unwrap();
        pending.add(VoterId(2)).await.unwrap();
        let postponed = pending.postpone(VoterId(1)).unwrap();
        assert_eq!(pending.list(), [VoterId(2)]);
        // A child process of another test may hold a copy of the descriptor.
        postponed.unlock().unwrap();
        assert_eq!(pending.list().len(), 2);
    }
}
