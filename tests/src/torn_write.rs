//! Simulates a write to the Raft log that a power failure interrupted, by appending a partial
//! record.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

/// The start of each record (`agent/quorum/src/log/record.rs`). A checksum and the payload length
/// follow.
const MAGIC: &[u8] = b"BTNL";
const HEAD_BYTES: usize = 32;
const ALIGNMENT: usize = 8;
/// The number of bytes of the partial record.
const WRITTEN: usize = HEAD_BYTES + 20;

/// Appends a partial record to the Raft log in a directory. The agent must not be running.
pub fn write(dir: &Path) -> Result<()> {
    for path in segments(dir)?.iter().rev() {
        let bytes = fs::read(path)?;
        let end = end(&bytes);
        // A preallocated segment has no records yet.
        if end > 0 {
            let record = bytes.get(..WRITTEN).context("the segment is too short")?;
            File::options().write(true).open(path)?.write_all_at(record, u64::try_from(end)?)?;
            return Ok(());
        }
    }
    anyhow::bail!("{} has no Raft log", dir.display())
}

/// Returns the segment files of the Raft log in a directory, oldest first.
pub fn segments(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    let mut found: Vec<PathBuf> = entries.iter().map(fs::DirEntry::path).filter(|path| is_segment(path)).collect();
    found.sort();
    Ok(found)
}

fn is_segment(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("log-") && !name.contains(".new")
}

/// Returns the offset at which the last record ends.
fn end(bytes: &[u8]) -> usize {
    let mut at = 0;
    while let Some(head) = bytes.get(at..at + HEAD_BYTES).filter(|head| head.starts_with(MAGIC)) {
        let length = u32::from_le_bytes([head[8], head[9], head[10], head[11]]) as usize;
        at += (HEAD_BYTES + length).next_multiple_of(ALIGNMENT);
    }
    at
}
