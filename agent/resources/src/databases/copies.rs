//! Finds, measures and deletes the data that rebuilds have set aside.

use std::{
    fs,
    path::{Path, PathBuf},
};

use baton_host::{clock, files::parent_dir, tasks::spawn_blocking};

use super::{Outcome, data_dir::Layout, tools::Tool};

/// The space that must stay free on a replica.
pub const RESERVE_BYTES: u64 = 256 << 20;
/// A primary keeps a tenth of its disk free, up to this amount.
const PRIMARY_RESERVE_BYTES_MAX: u64 = 10 << 30;

/// Returns the path next to `original` at which its contents are set aside.
pub fn aside(original: &Path) -> PathBuf {
    let mut time = clock::unix_time().as_unix_seconds();
    // The names give the order, even if the clock was set back.
    if let Some(newest) = copies_of(original).into_iter().map(|(time, _)| time).max() {
        time = time.max(newest.saturating_add(1));
    }
    original.with_added_extension(format!("diverged-{time}"))
}

/// Returns the path of a server's next copy.
pub async fn next(layout: Layout) -> Outcome<PathBuf> {
    spawn_blocking(move || aside(&layout.stem())).await.map_err(|error| error.to_string())
}

/// Returns the time and path of each copy. One that an operator has renamed is not among them.
fn copies_of(original: &Path) -> Vec<(u64, PathBuf)> {
    let prefix = format!("{}.diverged-", original.display());
    let mut found = Vec::new();
    for entry in fs::read_dir(parent_dir(original)).into_iter().flatten().flatten() {
        if let Some(suffix) = entry.path().to_string_lossy().strip_prefix(&prefix)
            && let Ok(time) = suffix.trim_end_matches(".sql").parse()
        {
            found.push((time, entry.path()));
        }
    }
    found
}

/// Returns the copies on the database's filesystem, oldest first.
pub async fn list(layout: &Layout) -> Vec<PathBuf> {
    let layout = layout.clone();
    let mut found = spawn_blocking(move || copies_of(&layout.stem())).await.unwrap_or_default();
    found.sort();
    found.into_iter().map(|(_, path)| path).collect()
}

pub async fn delete(path: &Path) -> Outcome {
    Tool::new("root", &["/bin/rm", "-rf", "--one-file-system", "--", &path.to_string_lossy()]).run().await.map(drop)
}

/// Returns the size of a file or directory, without the files that match the `excluded` patterns.
pub async fn disk_usage(path: &Path, excluded: &[&str]) -> Outcome<u64> {
    let options: Vec<String> = excluded.iter().map(|pattern| format!("--exclude={pattern}")).collect();
    // du fails if the server deletes a file meanwhile, but still prints the sum.
    let tool = Tool::script("root", r#"du -sHB1 "$@" 2>/dev/null || true"#, &[]).args(&options);
    let output = tool.args(&["--", &path.to_string_lossy()]).run().await?;
    let size = output.split_whitespace().next().unwrap_or_default();
    size.parse().map_err(|_| format!("cannot measure {}", path.display()))
}

pub fn show_size(bytes: u64) -> String {
    if bytes < 10 << 30 { format!("{} MiB", bytes.div_ceil(1 << 20)) } else { format!("{} GiB", bytes >> 30) }
}

/// The size of a filesystem, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    pub free: u64,
    total: u64,
}

impl Space {
    /// Measures the filesystem on which a path is, or would be created.
    pub async fn at(path: &Path) -> Outcome<Self> {
        let owned = path.to_owned();
        let found = spawn_blocking(move || owned.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())).await;
        let Ok(Some(found)) = found else { return Err(format!("cannot read the free space of {}", path.display())) };
        Ok(Self {
            free: found.f_bavail.saturating_mul(found.f_frsize),
            total: found.f_blocks.saturating_mul(found.f_frsize),
        })
    }

    /// Whether the database needs the space of its copies.
    pub fn is_low(self, is_primary: bool) -> bool {
        if is_primary {
            self.free < (self.total / 10).clamp(RESERVE_BYTES, PRIMARY_RESERVE_BYTES_MAX)
        } else {
            self.free < RESERVE_BYTES
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_copies_and_those_of_other_databases_are_not_listed() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["main", "main.diverged-99999999999", "main.diverged-7.keep", "main2.diverged-8"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        assert_eq!(copies_of(&dir.path().join("main")).len(), 1);
        assert!(aside(&dir.path().join("main")).ends_with("main.diverged-100000000000"));
    }

    #[test]
    fn a_primary_reclaims_space_before_a_replica_does() {
        let space = Space { free: 1 << 30, total: 20 << 30 };
        assert!(space.is_low(true) && !space.is_low(false));
        assert!(!Space { free: 11 << 30, total: 1 << 40 }.is_low(true));
    }
}
