//! Who was switched off by a fence, and is to have power again: a file each, so that an agent which starts later knows it, too.

use std::{fs, io, path::PathBuf};

use baton_cluster::ids::VoterId;
use baton_config::Config;

/// The names of the files begin so; the node's number follows.
const PREFIX: &str = "switched-off-";

/// The nodes that are to be switched on once nobody waits for their fence any more.
#[derive(Clone, Debug)]
pub struct Due {
    folder: PathBuf,
    added: std::sync::Arc<tokio::sync::Notify>,
}

impl Due {
    /// Those that this machine has noted.
    pub fn new(config: &Config) -> Self {
        Self { folder: config.this.data_dir.clone(), added: Default::default() }
    }

    /// Notes a node.
    ///
    /// # Errors
    /// The kernel's.
    pub async fn add(&self, node: VoterId) -> io::Result<()> {
        let file = self.file(node);
        tokio::task::spawn_blocking(move || fs::write(file, "")).await.map_err(io::Error::other)??;
        self.added.notify_one();
        Ok(())
    }

    /// Waits until a node has been added.
    pub async fn added(&self) {
        self.added.notified().await;
    }

    /// All that are noted. Blocks.
    pub fn list(&self) -> Vec<VoterId> {
        let files = fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let number = |file: fs::DirEntry| file.file_name().to_str()?.strip_prefix(PREFIX)?.parse().ok().map(VoterId);
        files.filter_map(number).collect()
    }

    /// It has power again. Blocks.
    ///
    /// # Errors
    /// The kernel's.
    pub fn remove(&self, node: VoterId) -> io::Result<()> {
        fs::remove_file(self.file(node))
    }

    fn file(&self, node: VoterId) -> PathBuf {
        self.folder.join(format!("{PREFIX}{node}"))
    }
}
