//! One unmount attempt: removes the copies of the mount in all namespaces, then the mount itself,
//! and verifies the result.
//!
//! Lazy unmounts are never used, because the device would stay in use until the last file is
//! closed.

use std::{fs::File, io, path::PathBuf};

use rustix::{
    io::Errno,
    mount::{UnmountFlags, unmount},
    thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe},
};
use std::os::fd::AsFd as _;

use super::config::{Busy, Filesystem};
use super::{
    holders::{Holder, SearchScope, holders, kernel_holders},
    mountinfo::{self, Mount},
    snapshot::{self, MountSnapshot, describe},
    target::{Target, TargetError},
};

/// The result of an unmount attempt.
#[derive(Clone, Debug)]
pub enum UnmountOutcome {
    /// The filesystem is not mounted anywhere on this machine.
    Unmounted,
    InUse(BusyReport),
    /// A mount that does not belong to this resource is in the way.
    Foreign(String),
    /// Another filesystem was already at the mount point when this agent started. It may be the
    /// group's own, from an earlier value of `device`.
    OtherDevice(String),
    /// The kernel rejected the unmount.
    Refused {
        /// A description of the failed call.
        what: String,
        errno: i32,
    },
}

/// The users that keep a filesystem busy.
#[derive(Clone, Debug, Default)]
pub struct BusyReport {
    /// The scope of the search, for checking each process again before it is signaled.
    pub scope: SearchScope,
    pub holders: Vec<Holder>,
    /// Descriptions of the users that are not processes, such as swap files or other mounts.
    pub others: Vec<String>,
}

/// The errors from opening a device that imply that it cannot be mounted.
const ABSENT_ERRNOS: [i32; 5] = [libc::ENOENT, libc::ENXIO, libc::ENODEV, libc::ENOMEDIUM, libc::EMEDIUMTYPE];

/// Makes one unmount attempt. If `was_mounted` is set, the copies of the mount belong to the
/// resource and are removed too. `force` aborts requests to an unresponsive server (`MNT_FORCE`).
///
/// # Errors
/// The mount tables cannot be read, or the device cannot be inspected.
pub fn try_unmount(
    spec: &Filesystem,
    known: Option<&Target>,
    was_mounted: bool,
    force: bool,
) -> io::Result<UnmountOutcome> {
    let snapshot = MountSnapshot::read(spec, known)?;
    let namespaces = mountinfo::other_namespaces()?;
    let mounted = snapshot.is_mounted(spec);
    if snapshot.is_root(spec) {
        return Ok(UnmountOutcome::Foreign("this is the machine's root filesystem".to_owned()));
    }
    if let (Err(TargetError::NotBlockDevice(path)), Some(_)) = (&snapshot.target, &snapshot.top) {
        return Ok(UnmountOutcome::Foreign(format!(
            "cannot identify the mount because {} is not a block device",
            path.display()
        )));
    }
    if let Some(top) = &snapshot.top
        && !mounted
        && snapshot.target.is_ok()
        && snapshot.mounts.iter().any(|m| m.point == snapshot.point && snapshot.is_ours(m, spec))
    {
        return Ok(UnmountOutcome::Foreign(format!("{} is mounted over it", describe(top))));
    }
    if !mounted && !was_mounted && snapshot.target.is_ok() {
        let places = snapshot.copies(spec).map(|m| (None, m));
        if let Some((namespace, mount)) =
            places.chain(snapshot.in_other_namespaces(spec, &namespaces).map(|(n, m)| (Some(n), m))).next()
        {
            let at = mount.point.display();
            return Ok(UnmountOutcome::Foreign(match namespace {
                Some(n) => format!("mounted on {at} in the mount namespace of {} (process {})", n.name, n.pid),
                None => format!("mounted on {at}"),
            }));
        }
    }
    if !mounted
        && !was_mounted
        && let Some(other) = &snapshot.top
        && (other.is_on_device() || Filesystem::is_network_type(&other.fs_type))
    {
        return Ok(UnmountOutcome::OtherDevice(format!(
            "{} is mounted on {}",
            describe(other),
            snapshot.point.display()
        )));
    }
    // Without the device, mounts elsewhere cannot be identified, so there is nothing to unmount.
    if snapshot.target.is_err() && !mounted {
        return Ok(UnmountOutcome::Unmounted);
    }
    let mut report = BusyReport::default();
    let unmount_extra = spec.busy == Busy::Kill;
    for (namespace, mount) in snapshot.in_other_namespaces(spec, &namespaces) {
        let mut points = Vec::new();
        if unmount_extra {
            let beneath = snapshot::submounts(&namespace.mounts, &mount.point);
            points.extend(beneath.into_iter().map(|m| m.point.clone()));
        }
        points.push(mount.point.clone());
        if let Err(error) = unmount_in_namespace(namespace.pid, points) {
            let at = mount.point.display();
            report.others.push(format!(
                "{} (process {}), which has it mounted on {at} in its mount namespace ({error})",
                namespace.name, namespace.pid
            ));
        }
    }
    let mut extra: Vec<&Mount> = Vec::new();
    if mounted {
        extra.extend(snapshot::submounts(&snapshot.mounts, &snapshot.point));
    }
    extra.extend(snapshot.copies(spec));
    for mount in extra {
        let at = mount.point.display();
        if !unmount_extra {
            report.others.push(format!("the mount of {} on {at} (run `umount {at}`)", describe(mount)));
            continue;
        }
        match unmount(&mount.point, UnmountFlags::NOFOLLOW) {
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(error) => report.others.push(format!("the mount of {} on {at} ({error})", describe(mount))),
        }
    }
    if report.others.is_empty()
        && let Some(refused) = unmount_stack(&snapshot, spec, force)
    {
        return Ok(refused);
    }
    let remaining = remaining_mounts(spec, known, &snapshot)?;
    if remaining.is_none() && report.others.is_empty() {
        return Ok(UnmountOutcome::Unmounted);
    }
    report.scope = remaining.unwrap_or_default();
    report.holders = holders(&report.scope)?;
    report.others.extend(kernel_holders(&report.scope));
    Ok(UnmountOutcome::InUse(report))
}

/// Returns whether the filesystem is no longer mounted anywhere, regardless of who unmounted it.
///
/// # Errors
/// The mount tables cannot be read, or the device cannot be inspected.
pub fn is_released(spec: &Filesystem, known: Option<&Target>) -> io::Result<bool> {
    let snapshot = MountSnapshot::read(spec, known)?;
    Ok(remaining_mounts(spec, known, &snapshot)?.is_none())
}

/// Unmounts each of the resource's mounts that are stacked at the mount point. Returns an outcome
/// only for an error other than EBUSY.
fn unmount_stack(snapshot: &MountSnapshot, spec: &Filesystem, force: bool) -> Option<UnmountOutcome> {
    let flags = if force { UnmountFlags::NOFOLLOW | UnmountFlags::FORCE } else { UnmountFlags::NOFOLLOW };
    let at = snapshot.mounts.iter().filter(|m| m.point == snapshot.point);
    // Go from the top down, and stop at a mount that is not the resource's.
    let mut stack: Vec<&Mount> = at.collect();
    stack.sort_by_key(|m| std::cmp::Reverse(m.id));
    for mount in stack {
        if !snapshot.is_ours(mount, spec) {
            return None;
        }
        match unmount(&snapshot.point, flags) {
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(Errno::BUSY) => return None,
            Err(errno) => {
                let what = format!("umount(2) of {}: {errno}", snapshot.point.display());
                return Some(UnmountOutcome::Refused { what, errno: errno.raw_os_error() });
            }
        }
    }
    None
}

/// Returns the scope of the remaining mounts, or `None` if there are none and no hidden mount holds
/// the device.
fn remaining_mounts(
    spec: &Filesystem,
    known: Option<&Target>,
    before: &MountSnapshot,
) -> io::Result<Option<SearchScope>> {
    let snapshot = MountSnapshot::read(spec, known)?;
    let namespaces = mountinfo::other_namespaces()?;
    let ours = |m: &&Mount| (m.point == snapshot.point || !spec.is_network()) && snapshot.is_ours(m, spec);
    let mut remaining: Vec<&Mount> = snapshot.mounts.iter().filter(ours).collect();
    remaining.extend(snapshot.in_other_namespaces(spec, &namespaces).map(|(_, m)| m));
    if !remaining.is_empty() {
        // Open files may refer to mounts that existed before this attempt.
        let all =
            before.mounts.iter().filter(|m| before.is_ours(m, spec) && (m.point == before.point || !spec.is_network()));
        return Ok(Some(SearchScope::of_mounts(all.chain(remaining), spec.is_network())));
    }
    match &snapshot.target {
        Ok(target @ Target::Block { dev, .. }) => match target.is_claimed() {
            // A device that is claimed by a stacked device or by swap is not mounted.
            Ok(true) if target.claimants().is_empty() => Ok(Some(SearchScope::hidden(*dev))),
            Ok(_) => Ok(None),
            // The device is gone or is a DRBD secondary, so it cannot be mounted.
            Err(e) if e.raw_os_error().is_some_and(|errno| ABSENT_ERRNOS.contains(&errno)) => Ok(None),
            Err(e) => Err(e),
        },
        Ok(Target::Network(_)) | Err(_) => Ok(None),
    }
}

/// Unmounts these mount points, in order, in the mount namespace of a process.
fn unmount_in_namespace(pid: u32, points: Vec<PathBuf>) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // Use a temporary thread, so that the calling thread stays in its namespace.
    let thread = std::thread::Builder::new().name("unmount".into()).spawn(move || -> io::Result<()> {
        // SAFETY: CLONE_FS only gives this thread its own working directory and root. The file
        // descriptor table stays shared.
        unsafe { unshare_unsafe(UnshareFlags::FS)? };
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        for point in points {
            match unmount(&point, UnmountFlags::NOFOLLOW) {
                Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    })?;
    thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
}
