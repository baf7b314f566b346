//! Writes a bundle to its places on a member.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

use anyhow::{Context as _, Result};

use crate::{bundle::Bundle, document};
use baton_host::files::{AtomicFile, parent_dir};

/// Installs the carried files, and then the configuration with this member's `[this]` section. The
/// replaced configuration is kept as `*.old`. Repeating the call changes nothing.
pub fn install(bundle: &Bundle, file: &Path) -> Result<()> {
    let current = baton_config::read(file).map_err(|error| anyhow::anyhow!("{error:#}"))?;
    let (shared, local) = document::split(&current)?;
    for (path, carried) in &bundle.files {
        replace(path, &carried.text, carried.mode)?;
    }
    if shared != bundle.configuration {
        replace(&file.with_added_extension("old"), &current, 0o600)?;
        replace(file, &document::join(&bundle.configuration, &local), 0o600)?;
    }
    Ok(())
}

/// Replaces a file atomically, or the target of a symbolic link. It keeps its owner and mode.
fn replace(path: &Path, text: &str, mode: u32) -> Result<()> {
    if fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes()) {
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        fs::create_dir_all(parent_dir(&target))?;
        let file = AtomicFile::durable(&target);
        match fs::metadata(&target) {
            Ok(old) => file.owner(old.uid(), old.gid()).mode(old.mode() & 0o777).write(text),
            Err(_) => file.mode(mode & 0o777).write(text),
        }
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

    use super::*;
    use crate::bundle::CarriedFile;

    #[test]
    fn the_local_section_links_and_modes_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let old = "[this]\nname = \"a\"\n[cluster]\nname = \"old\"\n";
        fs::write(path("real.toml"), old).unwrap();
        fs::set_permissions(path("real.toml"), Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink("real.toml", path("baton.toml")).unwrap();
        let files = [(path("bin/check"), CarriedFile { text: "#!/bin/sh\n".to_owned(), mode: 0o4755 })].into();
        let bundle = Bundle { configuration: "[cluster]\nname = \"new\"\n".to_owned(), files };
        for _ in 0..2 {
            install(&bundle, &path("baton.toml")).unwrap();
        }
        let state = |name| (fs::read_to_string(path(name)).unwrap(), fs::metadata(path(name)).unwrap().mode() & 0o7777);
        assert_eq!(state("real.toml"), ("[cluster]\nname = \"new\"\n\n[this]\nname = \"a\"\n".to_owned(), 0o640));
        assert_eq!(state("baton.toml.old"), (old.to_owned(), 0o600));
        assert_eq!(state("bin/check"), ("#!/bin/sh\n".to_owned(), 0o755));
    }
}
