//! Allows only one agent per data directory. A second agent would take over the first one's BPF
//! programs.

use std::{fs::File, path::Path};

use anyhow::{Context as _, anyhow};
use baton_host::files;
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};

/// Creates the directory if needed, and locks it until the returned file is dropped.
pub fn acquire(dir: &Path) -> anyhow::Result<File> {
    let path = dir.join("agent.lock");
    let file = files::create_private_dir(dir).and_then(|()| File::create(&path));
    let file = file.with_context(|| format!("cannot create {}", path.display()))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(anyhow!(
            "another agent is already running with {}; stop it first, or give this agent a separate \
                     data_dir",
            dir.display()
        )),
        Err(errno) => Err(errno).with_context(|| format!("cannot lock {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::acquire;

    #[test]
    fn a_second_agent_is_refused_until_the_first_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let first = acquire(&data).unwrap();
        let refused = acquire(&data).unwrap_err();
        assert!(refused.to_string().contains("already running"), "{refused}");
        drop(first);
        // A child process of another test holds copies of this process's descriptors until it calls
        // execve(2).
        let until = Instant::now() + Duration::from_secs(30);
        while let Err(error) = acquire(&data) {
            assert!(Instant::now() < until, "{error}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
