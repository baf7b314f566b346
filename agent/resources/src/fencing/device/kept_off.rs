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

    /// Writes the marker.
    ///
    /// # Errors
    /// The marker cannot be written.
    pub fn add(&self, node: VoterId) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        File::create(self.path(node))?;
        File::open(&self.dir)?.sync_all()?;
        self.mask.fetch_or(node.bit(), Relaxed);
        Ok(())
    }

    /// Shows that a command is powering the node off, while the returned file is open. The agent then does not
    /// power the node on, and does not conclude from its heartbeats that somebody else has.
    ///
    /// # Errors
    /// The lock file cannot be created.
    pub fn begin_power_off(&self, node: VoterId) -> io::Result<File> {
        fs::create_dir_all(&self.dir)?;
        let file = File::create(self.lock_file(node))?;
        file.lock_shared()?;
        Ok(file)
    }

    /// Returns whether a command is powering the node off.
    pub fn is_in_progress(&self, node: VoterId) -> bool {
        File::open(self.lock_file(node)).is_ok_and(|file| file.try_lock().is_err())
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

    fn lock_file(&self, node: VoterId) -> PathBuf {
        self.dir.join(format!("power-off-{node}.lock"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_off_is_in_progress_for_its_node_until_the_command_ends() {
        let dir = tempfile::tempdir().unwrap();
        let kept_off = KeptOff { dir: dir.path().to_owned(), mask: Arc::default() };
        let command = kept_off.begin_power_off(VoterId(1)).unwrap();
        assert_eq!([1, 2].map(|id| kept_off.is_in_progress(VoterId(id))), [true, false]);
        // A child process of another test may hold a copy of the descriptor.
        command.unlock().unwrap();
        assert!(!kept_off.is_in_progress(VoterId(1)));
    }
}
