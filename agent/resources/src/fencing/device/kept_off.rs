//! Nodes that an operator has powered off or declared lost. Baton never powers these on.
//!
//! Each has a marker file in the data directory, so that the rule survives a reboot and
//! `baton fence off` can record it while no agent runs.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering::Relaxed},
    },
};

use baton_config::Config;
use baton_types::ids::VoterId;

/// The markers of this machine. All methods except [`Self::mask`] block.
#[derive(Clone, Debug)]
pub struct KeptOff {
    dir: PathBuf,
    mask: Arc<AtomicU16>,
}

impl KeptOff {
    /// Creates the handle without reading the directory.
    pub fn new(config: &Config) -> Self {
        Self { dir: config.this.data_dir.clone(), mask: Arc::default() }
    }

    /// Returns the nodes that had a marker at the last [`Self::refresh`], as a mask of
    /// [`VoterId::bit`].
    pub fn mask(&self) -> u16 {
        self.mask.load(Relaxed)
    }

    /// Reads the markers and returns their mask. A marker that cannot be examined counts as
    /// present.
    pub fn refresh(&self) -> u16 {
        let marked = (1..=VoterId::MAX).map(VoterId).filter(|node| self.path(*node).try_exists().unwrap_or(true));
        let mask = marked.fold(0, |mask, node| mask | node.bit());
        self.mask.store(mask, Relaxed);
        mask
    }

    /// Writes the marker. While the returned file is open, the node may still be running, and its
    /// heartbeats do not mean that it was powered on again.
    ///
    /// # Errors
    /// The marker cannot be written.
    pub fn add(&self, node: VoterId) -> io::Result<File> {
        fs::create_dir_all(&self.dir)?;
        let marker = File::create(self.path(node))?;
        marker.lock_shared()?;
        File::open(&self.dir)?.sync_all()?;
        self.mask.fetch_or(node.bit(), Relaxed);
        Ok(marker)
    }

    /// Returns whether the command that wrote the marker is still powering the node off.
    pub fn is_in_progress(&self, node: VoterId) -> bool {
        File::open(self.path(node)).is_ok_and(|marker| marker.try_lock().is_err())
    }

    /// Removes the marker, if there is one.
    ///
    /// # Errors
    /// The marker cannot be removed.
    pub fn remove(&self, node: VoterId) -> io::Result<()> {
        self.mask.fetch_and(!node.bit(), Relaxed);
        match fs::remove_file(self.path(node)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    fn path(&self, node: VoterId) -> PathBuf {
        self.dir.join(format!("kept-off-{node}"))
    }
}
