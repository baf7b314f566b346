//! Segment files. They are filled with zeros in advance, so that writing a record changes no
//! metadata and fdatasync is fast.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use baton_host::files::{AtomicFile, sync_dir};

pub(super) fn path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("log-{segment:012}"))
}

/// Returns the path and number of each segment file. The number is `None` for the temporary file of
/// an unfinished [`create`].
fn named(dir: &Path) -> io::Result<Vec<(PathBuf, Option<u64>)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(|name| name.strip_prefix("log-")) {
            found.push((entry.path(), number.parse().ok()));
        }
    }
    Ok(found)
}

/// Returns the segment numbers in ascending order. Removes nothing, because another thread may be
/// creating a segment.
pub(super) fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let mut segments: Vec<u64> = named(dir)?.into_iter().filter_map(|(_, number)| number).collect();
    segments.sort_unstable();
    Ok(segments)
}

/// Removes the temporary files of interrupted [`create`] calls. Must be called before the log's
/// threads start.
pub(super) fn remove_unfinished(dir: &Path) -> io::Result<()> {
    named(dir)?.into_iter().filter(|(_, number)| number.is_none()).try_for_each(|(path, _)| fs::remove_file(path))
}

/// Durably creates a zero-filled segment, unless it exists.
///
/// The writer and its helper may create the same segment concurrently. Each fills a temporary file,
/// and the first to rename it wins. A file that has its final name is never overwritten with zeros.
pub(super) fn create(dir: &Path, segment: u64, bytes: u64) -> io::Result<()> {
    let path = path(dir, segment);
    if path.try_exists()? {
        return Ok(());
    }
    match AtomicFile::concurrent(&path).create_new().write_with(|file| write_zeros(file, bytes)) {
        // The other thread may not have synced the directory yet.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => sync_dir(dir),
        result => result,
    }
}

fn write_zeros(file: &mut File, bytes: u64) -> io::Result<()> {
    // Write real zeros instead of using fallocate(2). The first write to an unwritten extent
    // requires a journal commit.
    let zeros = vec![0; 1 << 16];
    let mut left = bytes;
    while left > 0 {
        let size = left.min(zeros.len() as u64);
        file.write_all(&zeros[..size as usize])?;
        left -= size;
    }
    Ok(())
}

/// Opens a segment for writing.
pub(super) fn open(dir: &Path, segment: u64) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).open(path(dir, segment))
}

/// Durably zeroes a segment from `offset` to its end, so that the remains of a torn write are never
/// read as records.
pub(super) fn clear(file: &File, offset: u64) -> io::Result<()> {
    let length = file.metadata()?.len();
    let mut tail = vec![0; usize::try_from(length.saturating_sub(offset)).unwrap_or(0)];
    file.read_exact_at(&mut tail, offset)?;
    if tail.iter().any(|byte| *byte != 0) {
        tail.fill(0);
        file.write_all_at(&tail, offset)?;
        file.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the writer needs a segment that its helper is still creating, the helper must not zero
    /// the written records.
    #[test]
    fn concurrent_creation_does_not_overwrite_records() {
        let dir = tempfile::tempdir().unwrap();
        for segment in 1..=40 {
            let helper = std::thread::spawn({
                let dir = dir.path().to_owned();
                move || create(&dir, segment, 1 << 18)
            });
            create(dir.path(), segment, 1 << 18).unwrap();
            let file = open(dir.path(), segment).unwrap();
            file.write_all_at(b"record", 0).unwrap();
            helper.join().unwrap().unwrap();
            let mut found = [0; 6];
            open(dir.path(), segment).unwrap().read_exact_at(&mut found, 0).unwrap();
            assert_eq!(&found, b"record", "segment {segment}");
            fs::remove_file(path(dir.path(), segment)).unwrap();
        }
        assert_eq!(named(dir.path()).unwrap(), [], "nothing unfinished is left");
    }

    #[test]
    fn unfinished_segments_are_removed_only_on_open() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), 3, 1 << 10).unwrap();
        // A segment that is being written is not listed, and counts as unfinished.
        let count_unfinished = |_: &mut File| {
            assert_eq!((list(dir.path())?, named(dir.path())?.len()), (vec![3], 2));
            Err(io::ErrorKind::Interrupted.into())
        };
        AtomicFile::concurrent(&path(dir.path(), 4)).write_with(count_unfinished).unwrap_err();
        let unfinished = path(dir.path(), 4).with_extension("new7");
        fs::write(&unfinished, "").unwrap();
        assert_eq!(list(dir.path()).unwrap(), [3]);
        assert!(unfinished.exists());
        remove_unfinished(dir.path()).unwrap();
        assert_eq!((list(dir.path()).unwrap(), unfinished.exists()), (vec![3], false));
    }
}
