//! Replaces the contents of a data directory by renaming them. The directory itself stays, because it
//! is often a mount point.
//!
//! The name of the new data shows the progress: `incoming` is incomplete, `ready` waits for the old
//! data to leave, and `installing` is being moved in. [`Layout::resume`] continues after a crash.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

use baton_host::{
    files::{parent_dir, sync_dir},
    process::{self, Account},
    tasks::spawn_blocking,
};
use rustix::{
    fs::{AtFlags, CWD, Mode, OFlags, StatxAttributes, StatxFlags},
    io::Errno,
};
use tokio::time::sleep;

use super::{
    Outcome, Server,
    copies::{self, Space},
    tools::Tool,
    transfer::Source,
};
use crate::output::summarize;

/// Deletes the data, but not the node's settings and keys. The essential entry goes first, so that the rest
/// never passes for a database.
const DISCARD: &str = r#"cd "$1"; rm -rf -- "$2"; sync .; for entry in *; do case $entry in
    "$3" | lost+found | *.conf | *.crt | *.key | *.pem | *.flag | *_upgrade_info) ;; *) rm -rf -- "$entry" ;; esac; done"#;
const COPY_TIMEOUT: Duration = Duration::from_secs(3_600);
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Where a server keeps its data.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The data directory, or the snapshot of Redis.
    pub path: PathBuf,
    pub user: String,
    /// The entry without which the directory holds no database. `None` if the server needs none.
    pub essential: Option<&'static str>,
    /// The subdirectory for Baton's copies in a mount point. The database's backup tool skips it.
    pub workspace: &'static str,
    /// A pattern for the logs, which a copy leaves out.
    pub logs: &'static str,
}

impl Layout {
    pub async fn is_empty(&self) -> bool {
        let Some(essential) = self.essential else { return false };
        // A disk that returns errors is not empty.
        tokio::fs::try_exists(self.path.join(essential)).await.is_ok_and(|exists| !exists)
    }

    /// Returns the size that a copy would have.
    pub async fn size(&self) -> Outcome<u64> {
        copies::disk_usage(&self.path, &[self.workspace, self.logs]).await
    }

    /// Returns the path from which the names of copies are derived. Files cannot be renamed across mounts.
    pub(super) fn stem(&self) -> PathBuf {
        let dir = self.real_path();
        if is_mount_point(&dir) { dir.join(self.workspace).join(dir.file_name().unwrap_or_default()) } else { dir }
    }

    fn real_path(&self) -> PathBuf {
        self.path.canonicalize().unwrap_or_else(|_| self.path.clone())
    }

    /// Lets `fetch` fill a new directory, then stops the server and installs that. Returns where the
    /// previous data is.
    pub(super) async fn replace<F: Future<Output = Outcome>>(
        &self,
        server: &Server,
        source: &Source,
        fetch: impl FnOnce(PathBuf) -> F,
    ) -> Outcome<Option<PathBuf>> {
        let incoming = self.blocking(Self::create_incoming).await?;
        if source.discards_data {
            server.stop_within(source.stop_timeout).await?;
            let arguments = [&self.path.to_string_lossy(), self.essential.unwrap_or_default(), self.workspace];
            Tool::script(&self.user, DISCARD, &arguments).run().await?;
        }
        let fetched = async {
            source.make_room(self, source.bytes).await?;
            tokio::select! {
                result = fetch(incoming.clone()) => result,
                result = self.watch_space() => result,
            }
        };
        if let Err(error) = fetched.await {
            // The next attempt deletes what this leaves.
            copies::delete(&incoming).await.ok();
            return Err(error);
        }
        server.stop_within(source.stop_timeout).await?;
        match self.blocking(Self::install).await? {
            Some(rest) if source.discards_data => copies::delete(&rest).await.map(|()| None),
            previous => Ok(previous),
        }
    }

    /// Completes an installation that was interrupted, and deletes an incomplete copy.
    pub async fn resume(&self) -> Outcome {
        self.blocking(Self::finish_installation).await?;
        self.blocking(Self::remove_incoming).await
    }

    /// Fails before a copy fills the disk, which other services may share.
    async fn watch_space(&self) -> Outcome {
        while !Space::at(&self.path).await?.is_low(false) {
            sleep(SPACE_CHECK_INTERVAL).await;
        }
        Err(format!("the filesystem of {} is almost full", self.path.display()))
    }

    async fn blocking<T: Send + 'static>(&self, work: fn(&Self) -> io::Result<T>) -> Outcome<T> {
        let this = self.clone();
        let done = spawn_blocking(move || work(&this)).await.unwrap_or_else(|error| Err(error.into()));
        done.map_err(|error| format!("cannot replace the data in {}: {error}", self.path.display()))
    }

    fn stage(&self, name: &str) -> PathBuf {
        self.stem().with_added_extension(name)
    }

    fn remove_incoming(&self) -> io::Result<()> {
        let incoming = self.stage("incoming");
        if incoming.exists() { fs::remove_dir_all(incoming) } else { Ok(()) }
    }

    fn create_incoming(&self) -> io::Result<PathBuf> {
        self.finish_installation()?;
        self.remove_incoming()?;
        fs::create_dir_all(parent_dir(&self.path))?;
        self.own_dir(&self.real_path())?;
        if is_mount_point(&self.real_path()) {
            self.own_dir(parent_dir(&self.stem()))?;
        }
        self.own_dir(&self.stage("incoming"))?;
        Ok(self.stage("incoming"))
    }

    fn install(&self) -> io::Result<Option<PathBuf>> {
        rustix::fs::syncfs(self.own_dir(&self.stage("incoming"))?)?;
        rename(&self.stage("incoming"), &self.stage("ready"))?;
        self.finish_installation()
    }

    fn finish_installation(&self) -> io::Result<Option<PathBuf>> {
        let [ready, installing, outgoing] = ["ready", "installing", "outgoing"].map(|name| self.stage(name));
        if !ready.exists() && !installing.exists() {
            return Ok(None);
        }
        let dir = self.real_path();
        // The thread of a canceled call may still be here.
        let lock = self.own_dir(&dir)?;
        lock.lock()?;
        if ready.exists() {
            self.move_entries(&dir, &outgoing)?;
            rename(&ready, &installing)?;
        }
        self.move_entries(&installing, &dir)?;
        let mut previous = None;
        // Only an empty directory can be removed.
        if outgoing.exists() && fs::remove_dir(&outgoing).is_err() {
            let aside = copies::aside(&self.stem());
            rename(&outgoing, &aside)?;
            previous = Some(aside);
        }
        fs::remove_dir_all(&installing)?;
        Ok(previous)
    }

    #[expect(clippy::disallowed_methods, reason = "this moves complete files")]
    fn move_entries(&self, from: &Path, to: &Path) -> io::Result<()> {
        let source = self.own_dir(from)?;
        let target = self.own_dir(to)?;
        for name in self.entries(from)? {
            match rustix::fs::renameat(&source, &name, &target, &name) {
                Err(Errno::XDEV) => move_by_copying(&source, &target, Path::new(&name))?,
                result => result?,
            }
        }
        target.sync_all()?;
        source.sync_all()
    }

    /// Lists the entries that belong to the database.
    fn entries(&self, dir: &Path) -> io::Result<Vec<std::ffi::OsString>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let is_write_test = name.to_string_lossy().starts_with(".baton-");
            if name != self.workspace && name != "lost+found" && !is_write_test {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Opens a directory of the database's user, and creates it if needed. That user can place symbolic
    /// links here, so the files of other users are never moved.
    fn own_dir(&self, path: &Path) -> io::Result<File> {
        let account = Account::find(&self.user, None)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let dir = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        if dir.metadata()?.uid() != account.uid {
            let is_link_target = path == self.real_path() && self.path.is_symlink();
            if is_link_target || !self.entries(path)?.is_empty() {
                return Err(io::Error::other(format!("{} does not belong to {}", path.display(), self.user)));
            }
            fchown(&dir, Some(account.uid), Some(account.gid))?;
            dir.set_permissions(fs::Permissions::from_mode(0o700))?;
        }
        Ok(dir)
    }
}

#[expect(clippy::disallowed_methods, reason = "this renames a directory")]
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent_dir(to))
}

/// An overlay filesystem cannot rename a directory of a container's image. Repeating this is harmless.
fn move_by_copying(source: &File, target: &File, name: &Path) -> io::Result<()> {
    let [from, to] = [source, target]
        .map(|dir| Path::new(&format!("/proc/{}/fd/{}", std::process::id(), dir.as_raw_fd())).join(name));
    let arguments = [Path::new("-aT"), Path::new("--remove-destination"), &from, &to];
    let copied = process::run(Path::new("/bin/cp"), &arguments, COPY_TIMEOUT)?;
    if !copied.success {
        return Err(io::Error::other(summarize(&copied.output)));
    }
    rustix::fs::syncfs(target)?;
    fs::remove_dir_all(from)
}

fn is_mount_point(dir: &Path) -> bool {
    let found = rustix::fs::statx(CWD, dir, AtFlags::empty(), StatxFlags::empty());
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    // A Btrfs subvolume is not a mount, but has its own device number.
    let is_mount = found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    dir.is_dir() && (is_mount || device(dir) != device(parent_dir(dir)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_is_completed_from_every_point_of_interruption() {
        // The directories that hold the old files a and b, and the new files a and b.
        for places in [
            ["db", "db", "db.ready", "db.ready"],
            ["db.outgoing", "db", "db.ready", "db.ready"],
            ["db.outgoing", "db.outgoing", "db.installing", "db.installing"],
            ["db.outgoing", "db.outgoing", "db", "db.installing"],
        ] {
            let root = tempfile::tempdir().unwrap();
            for (dir, (name, text)) in places.iter().zip([("a", "old"), ("b", "old"), ("a", "new"), ("b", "new")]) {
                fs::create_dir_all(root.path().join(dir)).unwrap();
                fs::write(root.path().join(dir).join(name), text).unwrap();
            }
            let user = baton_host::process::account::user_name(rustix::process::getuid().as_raw());
            let layout = Layout { path: root.path().join("db"), user, essential: None, workspace: "w", logs: "" };
            let aside = layout.finish_installation().unwrap().unwrap();
            for name in ["a", "b"] {
                assert_eq!(fs::read_to_string(aside.join(name)).unwrap(), "old");
                assert_eq!(fs::read_to_string(layout.path.join(name)).unwrap(), "new");
            }
            assert_eq!(layout.finish_installation().unwrap(), None);
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2);
        }
    }
}
