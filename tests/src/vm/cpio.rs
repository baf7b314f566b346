//! Writes cpio archives in the "newc" format, which the kernel unpacks as its initramfs
//! (Documentation/driver-api/early-userspace/buffer-format.rst).

use std::{
    collections::BTreeSet,
    io::{self, Write},
    path::Path,
};

use cpio::newc;

const DIR: u32 = 0o040_755;
const SYMLINK: u32 = 0o120_777;
const FILE: u32 = 0o100_000;

/// Writes an archive entry by entry, and adds parent directories as needed.
#[derive(Debug)]
pub struct Archive<W> {
    out: W,
    number: u32,
    dirs: BTreeSet<String>,
}

impl<W: Write> Archive<W> {
    pub fn new(out: W) -> Self {
        Self { out, number: 0, dirs: BTreeSet::new() }
    }

    /// Adds an empty directory.
    pub fn dir(&mut self, path: &str) -> io::Result<()> {
        let path = path.trim_matches('/');
        self.parents(path)?;
        if self.dirs.insert(path.to_owned()) {
            self.entry(path, DIR, &[])?;
        }
        Ok(())
    }

    /// Adds a regular file.
    pub fn file(&mut self, path: &str, permissions: u32, content: &[u8]) -> io::Result<()> {
        let path = path.trim_matches('/');
        self.parents(path)?;
        self.entry(path, FILE | permissions, content)
    }

    /// Adds a symbolic link.
    pub fn symlink(&mut self, path: &str, target: &str) -> io::Result<()> {
        let path = path.trim_matches('/');
        self.parents(path)?;
        self.entry(path, SYMLINK, target.as_bytes())
    }

    /// Writes the trailer and flushes the archive.
    pub fn finish(self) -> io::Result<()> {
        newc::trailer(self.out)?.flush()
    }

    fn parents(&mut self, path: &str) -> io::Result<()> {
        match Path::new(path).parent().and_then(Path::to_str) {
            Some(parent) if !parent.is_empty() => self.dir(parent),
            _ => Ok(()),
        }
    }

    fn entry(&mut self, path: &str, mode: u32, content: &[u8]) -> io::Result<()> {
        self.number += 1;
        let too_long = |_error| io::Error::other(format!("{path} is too long for an archive"));
        let size = u32::try_from(content.len()).map_err(too_long)?;
        let mut entry = newc::Builder::new(path).ino(self.number).mode(mode).write(&mut self.out, size);
        entry.write_all(content)?;
        entry.finish().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, File},
        os::unix::fs::MetadataExt as _,
        process::Command,
    };

    use super::*;

    #[test]
    fn busybox_lists_each_dir_once_and_unpacks_the_archive() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let mut archive = Archive::new(File::create(path("archive")).unwrap());
        archive.file("/a/b/one", 0o750, b"12345").unwrap();
        archive.symlink("a/b/two", "one").unwrap();
        archive.file("empty", 0o644, b"").unwrap();
        archive.dir("/a").unwrap();
        archive.finish().unwrap();
        let cpio = |operation| {
            let args = ["cpio", operation, "-F", "archive"];
            let output = Command::new("busybox").args(args).current_dir(&dir).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        assert_eq!(cpio("-t"), "a\na/b\na/b/one\na/b/two\nempty\n");
        cpio("-i");
        assert_eq!(fs::read(path("a/b/two")).unwrap(), b"12345");
        assert_eq!(fs::metadata(path("a/b/one")).unwrap().mode(), FILE | 0o750);
    }
}
