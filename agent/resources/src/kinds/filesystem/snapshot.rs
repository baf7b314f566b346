//! Determines what is mounted at the mount point, whether it belongs to the resource, and where
//! else the device is mounted.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::config::Filesystem;
use super::{
    mountinfo::{self, Mount, Namespace, top_at},
    target::{Target, TargetError},
};

/// The mount table and the resource's device at one point in time.
#[derive(Clone, Debug)]
pub struct MountSnapshot {
    /// The mount point as the kernel names it, with all symbolic links resolved except in the last
    /// component.
    pub point: PathBuf,
    /// The source to mount, or the reason why it cannot be resolved.
    pub target: Result<Target, TargetError>,
    /// The source as it was resolved earlier. Its name may refer to another device by now.
    pub known: Option<Target>,
    /// The topmost mount at the mount point.
    pub top: Option<Mount>,
    /// All mounts of this namespace.
    pub mounts: Vec<Mount>,
}

impl MountSnapshot {
    /// Takes a snapshot of this mount namespace. `known` is the source as it was resolved earlier,
    /// because its device node may be gone.
    ///
    /// # Errors
    /// The mount table cannot be read.
    pub fn read(spec: &Filesystem, known: Option<&Target>) -> io::Result<Self> {
        let point = match (spec.mount.parent(), spec.mount.file_name()) {
            // Do not access the mount point itself, because the mounted filesystem may hang.
            (Some(parent), Some(name)) => {
                fs::canonicalize(parent).map_or_else(|_| spec.mount.clone(), |p| p.join(name))
            }
            _ => spec.mount.clone(),
        };
        let mounts = mountinfo::current()?;
        let top = top_at(&mounts, &point).cloned();
        let mut target = Target::find(spec);
        if let (Err(TargetError::Missing(_) | TargetError::Unreadable(..)), Some(known)) = (&target, known) {
            target = Ok(known.clone());
        }
        Ok(Self { point, target, known: known.cloned(), top, mounts })
    }

    /// Returns whether a mount belongs to this resource.
    pub fn is_ours(&self, mount: &Mount, spec: &Filesystem) -> bool {
        match &self.target {
            Ok(target) => {
                target.matches_mount(mount) || self.known.as_ref().is_some_and(|known| known.matches_mount(mount))
            }
            // Without the device, a mount can be identified only by its location and type, so
            // mounts elsewhere never match.
            Err(_) => {
                let source = mount.source == spec.device || mount.source.starts_with("/dev/");
                mount.point == self.point && mount.fs_type == spec.fs_type && source
            }
        }
    }

    /// Returns the current or the earlier source, whichever matches the topmost mount.
    pub fn mounted_target(&self) -> Option<&Target> {
        let top = self.top.as_ref()?;
        self.target.as_ref().ok().into_iter().chain(&self.known).find(|target| target.matches_mount(top))
    }

    /// Returns whether the topmost mount at the mount point belongs to this resource.
    pub fn is_mounted(&self, spec: &Filesystem) -> bool {
        self.top.as_ref().is_some_and(|top| self.is_ours(top, spec))
    }

    /// Returns the resource's mounts at other locations in this namespace. Network filesystems are
    /// excluded, because others may mount the same export.
    pub fn copies<'s>(&'s self, spec: &'s Filesystem) -> impl Iterator<Item = &'s Mount> {
        self.mounts.iter().filter(move |m| !spec.is_network() && m.point != self.point && self.is_ours(m, spec))
    }

    /// Returns the resource's mounts in other namespaces.
    pub fn in_other_namespaces<'s>(
        &'s self,
        spec: &'s Filesystem,
        namespaces: &'s [Namespace],
    ) -> impl Iterator<Item = (&'s Namespace, &'s Mount)> {
        let ours = move |m: &&Mount| (!spec.is_network() || m.point == self.point) && self.is_ours(m, spec);
        namespaces.iter().flat_map(move |n| n.mounts.iter().filter(ours).map(move |m| (n, m)))
    }

    /// Returns whether this is the machine's root filesystem, which must never be unmounted.
    pub fn is_root(&self, spec: &Filesystem) -> bool {
        self.mounts.iter().any(|m| m.point == Path::new("/") && self.is_ours(m, spec))
    }
}

/// Returns the mounts below a directory, deepest first.
pub fn submounts<'m>(mounts: &'m [Mount], point: &Path) -> Vec<&'m Mount> {
    let mut found: Vec<&Mount> = mounts.iter().filter(|m| m.point != point && m.point.starts_with(point)).collect();
    found.sort_by_key(|m| std::cmp::Reverse((m.point.components().count(), m.id)));
    found
}

/// Formats a mount as "source (type)".
pub fn describe(mount: &Mount) -> String {
    format!("{} ({})", mount.source, mount.fs_type)
}
