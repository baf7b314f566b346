//! Reads and writes managed files. A service's user may own their directories, so symbolic links
//! are followed only to directories, and only if they belong to root.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{Mode, OFlags};

use crate::{
    bundle::{FILE_BYTES_MAX, FileVersion, satisfies},
    permissions::Permissions,
    redact,
    store::Store,
};
use baton_host::{
    files::{AtomicFile, parent_dir, path_of_descriptor},
    trusted,
};

/// A file as it is on the disk.
pub struct Found {
    pub version: FileVersion,
    pub contents: Vec<u8>,
}

/// Returns `None` if the file does not exist.
pub fn read(path: &Path) -> Result<Option<Found>> {
    let read = || {
        let found = open_dir(parent_dir(path)).and_then(|_| fs::symlink_metadata(path));
        match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Ok(metadata) if metadata.is_symlink() => {
                bail!(
                    "it is a symbolic link to {}; name that file instead, or remove the link",
                    fs::read_link(path)?.display()
                )
            }
            metadata => ensure!(metadata?.is_file(), "it is not a regular file"),
        }
        let (file, mut contents) = (trusted::open(path, OFlags::RDONLY, Mode::empty())?, Vec::new());
        (&file).take(FILE_BYTES_MAX + 1).read_to_end(&mut contents)?;
        ensure!(contents.len() as u64 <= FILE_BYTES_MAX, "it is larger than 4 MiB; copy it with another tool");
        Ok(Some(Found { version: FileVersion::of(&contents, Permissions::read(&file)?), contents }))
    };
    read().with_context(|| format!("cannot use {}", path.display()))
}

pub fn is_in_closed_dir(path: &Path) -> bool {
    fs::metadata(parent_dir(path)).is_ok_and(|dir| dir.mode() & 0o001 == 0)
}

pub fn is_installed(path: &Path, wanted: Option<&FileVersion>) -> bool {
    read(path).is_ok_and(|found| satisfies(found.as_ref().map(|found| &found.version), wanted))
}

/// Returns the permissions that a file has after its installation.
pub fn resulting_permissions(wanted: &FileVersion, old: Option<Permissions>) -> Permissions {
    match old {
        Some(old) if wanted.sets_permissions => wanted.permissions.clone().with_labels_of(old),
        Some(old) => old,
        None => wanted.permissions.clone(),
    }
}

/// Replaces or removes a file atomically. Repeating the call changes nothing.
pub fn install(
    store: &Store,
    path: &Path,
    wanted: Option<&FileVersion>,
    directories: &BTreeMap<PathBuf, Permissions>,
) -> Result<()> {
    let old = read(path)?.map(|found| found.version);
    if satisfies(old.as_ref(), wanted) {
        return Ok(());
    }
    let install = || -> Result<()> {
        let dir = create_dir(parent_dir(path), directories)?;
        let target = entry_in(&dir, path)?;
        let Some(wanted) = wanted else { return Ok(fs::remove_file(target).and_then(|()| dir.sync_all())?) };
        Ok(write(&target, &store.contents(wanted)?, &resulting_permissions(wanted, old.map(|old| old.permissions)))?)
    };
    install().with_context(|| format!("cannot write {}", path.display()))
}

/// Replaces Baton's own configuration, which may be a link, and keeps the old one as `*.old`.
/// Other users lose their access if the text contains a password.
pub fn install_configuration(file: &Path, text: &str) -> Result<()> {
    let install = || -> Result<()> {
        if !file.exists() {
            return Ok(AtomicFile::durable(file).mode(0o600).write(text)?);
        }
        let target = file.canonicalize()?;
        AtomicFile::durable(&file.with_added_extension("old")).mode(0o600).write(fs::read(&target)?)?;
        let mut permissions = Permissions::read(&File::open(&target)?)?;
        if redact::contains_password(text) {
            permissions.mode &= !0o007;
        }
        Ok(write(&target, text.as_bytes(), &permissions)?)
    };
    install().with_context(|| format!("cannot write {} or its backup", file.display()))
}

/// Returns those of a configuration file and its local file in which every user can read a password.
pub fn files_exposing_passwords(file: &Path) -> Vec<PathBuf> {
    let mut files = vec![file.to_owned(), baton_config::local_file_of(file)];
    files.retain(|file| {
        is_readable_by_all(file) && baton_config::read(file).is_ok_and(|text| redact::contains_password(&text))
    });
    files
}

fn is_readable_by_all(file: &Path) -> bool {
    let Ok(target) = file.canonicalize() else { return false };
    fs::metadata(&target).is_ok_and(|metadata| metadata.mode() & 0o004 != 0) && !is_in_closed_dir(&target)
}

/// Returns where a member keeps the edits that a revision has overwritten.
pub fn edits_dir(data_dir: &Path, revision: u64) -> PathBuf {
    data_dir.join("edits").join(revision.to_string())
}

/// Saves an edit outside its directory, which a service may scan. Returns the path of the copy.
pub fn save_edit(edits: &Path, path: &Path, contents: &[u8]) -> Result<PathBuf> {
    let mut copy = edits.join(path.strip_prefix("/")?);
    while fs::read(&copy).is_ok_and(|saved| saved != contents) {
        copy.add_extension("later");
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(parent_dir(&copy))?;
    AtomicFile::durable(&copy)
        .mode(0o600)
        .write(contents)
        .with_context(|| format!("cannot write {}", copy.display()))?;
    Ok(copy)
}

fn write(path: &Path, contents: &[u8], permissions: &Permissions) -> io::Result<()> {
    AtomicFile::durable(path)
        .private()
        .write_with(|file| file.write_all(contents).and_then(|()| permissions.apply(file)))
}

fn open_dir(dir: &Path) -> io::Result<File> {
    if dir.parent().is_none() { File::open(dir) } else { trusted::open(dir, OFlags::DIRECTORY, Mode::empty()) }
}

fn entry_in(dir: &File, path: &Path) -> io::Result<PathBuf> {
    Ok(path_of_descriptor(dir).join(path.file_name().ok_or(io::ErrorKind::InvalidFilename)?))
}

fn create_dir(path: &Path, directories: &BTreeMap<PathBuf, Permissions>) -> io::Result<File> {
    match open_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => return opened,
    }
    let parent = create_dir(parent_dir(path), directories)?;
    fs::DirBuilder::new().mode(0o700).create(entry_in(&parent, path)?)?;
    let dir = open_dir(path)?;
    directories.get(path).unwrap_or(&Permissions::of_root(0o755)).apply(&dir)?;
    parent.sync_all().map(|()| dir)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, chown, lchown, symlink};

    use rustix::fs::{XattrFlags, setxattr};

    use super::*;

    fn put(dir: &Path, name: &str, sets_permissions: bool) -> Result<Permissions> {
        let store = Store::in_data_dir(dir);
        let version = FileVersion { sets_permissions, ..FileVersion::of(&[0xff], Permissions::of_root(0o4755)) };
        store.put_contents(&version, &[0xff])?;
        install(&store, &dir.join(name), Some(&version), &[(dir.join("closed"), Permissions::of_root(0o700))].into())?;
        assert_eq!(fs::read(dir.join(name))?, [0xff]);
        Ok(Permissions::read(&File::open(dir.join(name))?)?)
    }

    #[test]
    fn a_file_keeps_its_owner_acl_and_label_unless_the_revision_sets_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        fs::write(&path, "old").unwrap();
        chown(&path, Some(4_321), Some(65_534)).unwrap();
        // The version, and then tags with their rights and IDs: user::rw, user:7:r, group::, mask::r, other::.
        let acl = [2_u32, 0x6_0001, !0, 0x4_0002, 7, 0x4, !0, 0x4_0010, !0, 0x20, !0].map(u32::to_le_bytes).concat();
        setxattr(&path, "system.posix_acl_access", &acl, XattrFlags::empty()).unwrap();
        setxattr(&path, "security.label", b"secret_t", XattrFlags::empty()).unwrap();
        let before = read(&path).unwrap().unwrap().version.permissions;
        assert!(before.to_string().contains("ACL"));
        assert_eq!(put(dir.path(), "key", false).unwrap(), before);
        assert_eq!(put(dir.path(), "key", true).unwrap(), Permissions::of_root(0o755).with_labels_of(before));
        put(dir.path(), "closed/key", true).unwrap();
        assert!(is_in_closed_dir(&dir.path().join("closed/key")));
    }

    #[test]
    fn links_and_huge_or_special_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        File::create(path("huge")).unwrap().set_len(1 << 40).unwrap();
        fs::create_dir(path("dir")).unwrap();
        symlink("dir/target", path("link")).unwrap();
        symlink("dir", path("planted")).unwrap();
        lchown(path("planted"), Some(65_534), None).unwrap();
        for (name, cause) in
            [("huge", "4 MiB"), ("dir", "regular"), ("link", "symbolic link"), ("planted/a", "trusted")]
        {
            let error = format!("{:#}", put(dir.path(), name, true).unwrap_err());
            assert!(error.contains(cause) && error.contains(name), "{error}");
        }
        assert_eq!(fs::read_dir(path("dir")).unwrap().count(), 0);
    }

    #[test]
    fn the_configuration_keeps_its_link_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().join(name);
        fs::write(path("real.toml"), "old").unwrap();
        fs::set_permissions(path("real.toml"), fs::Permissions::from_mode(0o640)).unwrap();
        symlink("real.toml", path("baton.toml")).unwrap();
        install_configuration(&path("baton.toml"), "new").unwrap();
        let state = |name| (fs::read_to_string(path(name)).unwrap(), fs::metadata(path(name)).unwrap().mode() & 0o7777);
        assert_eq!(
            [state("real.toml"), state("baton.toml.old")],
            [("new".to_owned(), 0o640), ("old".to_owned(), 0o600)]
        );
    }

    #[test]
    fn a_public_password_is_found_and_an_installation_hides_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("baton.toml");
        let text = "parameters.passwd = 'lion'";
        fs::write(&file, text).unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(files_exposing_passwords(&file).len(), 1);
        for (text, mode) in [("name = 'a'", 0o644), (text, 0o640)] {
            install_configuration(&file, text).unwrap();
            assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, mode);
            assert!(files_exposing_passwords(&file).is_empty());
        }
    }
}
