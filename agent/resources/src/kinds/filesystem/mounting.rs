//! The blocking steps of a mount, and explanations of their errors.

use std::{fs, io, os::unix::fs::DirBuilderExt as _, path::Path};

use rustix::{
    io::Errno,
    mount::{MountFlags, mount},
};

use super::config::Filesystem;
use super::{
    holders::{SearchScope, describe_holders, holders},
    mountinfo,
    options::Options,
    snapshot::{MountSnapshot, describe},
    target::{Target, TargetError},
};

/// A failed step, with the fields of a `ResourceError::Failed`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The device or path that the failure concerns.
    pub object: String,
    pub cause: String,
    pub errno: Option<i32>,
    pub remedy: String,
}

impl Failure {
    /// Creates a failure without an errno.
    pub fn new(object: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { object: object.into(), cause: cause.into(), errno: None, remedy: remedy.into() }
    }

    /// Creates a failure from the error of a system call.
    pub fn kernel(object: impl Into<String>, call: &str, error: &io::Error, remedy: impl Into<String>) -> Self {
        Self { errno: error.raw_os_error(), ..Self::new(object, format!("{call}: {error}"), remedy) }
    }
}

/// The result of the checks before a mount.
#[derive(Clone, Debug)]
pub enum Preflight {
    /// The filesystem is already mounted.
    Mounted(Target),
    /// The source can be mounted.
    Free(Target),
    /// The device at this path does not exist yet.
    DeviceMissing(String),
}

/// Checks that the mount point is unused, and that the device is neither mounted nor claimed.
/// `named` is the source name in the mount table, if it differs from the configured one.
///
/// # Errors
/// The device or the mount point is in use, or cannot be inspected.
pub fn preflight(spec: &Filesystem, named: Option<&Target>) -> Result<Preflight, Failure> {
    let point = spec.mount.display().to_string();
    let table_error = |e: io::Error| Failure::kernel("/proc", "cannot read the mount table", &e, "mount proc on /proc");
    let snapshot = MountSnapshot::read(spec, named).map_err(table_error)?;
    let target = match &snapshot.target {
        Ok(target) => target.clone(),
        Err(TargetError::Missing(path)) => return Ok(Preflight::DeviceMissing(path.display().to_string())),
        Err(TargetError::NotBlockDevice(path)) => {
            let help = "specify a block device; attach an image file to a loop device first (losetup)";
            return Err(Failure::new(path.display().to_string(), "not a block device", help));
        }
        Err(TargetError::Unreadable(path, cause, errno)) => {
            let failure = Failure::new(path.display().to_string(), cause, "correct the permissions or `device`");
            return Err(Failure { errno: *errno, ..failure });
        }
    };
    if let Some(top) = &snapshot.top {
        if let Some(found) = snapshot.mounted_target() {
            return Ok(Preflight::Mounted(found.clone()));
        }
        let remedy = format!("run `umount {point}`, or choose another mount point");
        return Err(Failure::new(&point, format!("{} is already mounted there", describe(top)), remedy));
    }
    let device = match &target {
        Target::Block { path, .. } => path.display().to_string(),
        Target::Network(_) => return Ok(Preflight::Free(target)),
    };
    let namespaces = mountinfo::other_namespaces().map_err(table_error)?;
    if let Some(mount) = snapshot.copies(spec).next() {
        let at = mount.point.display();
        let cause = format!("already mounted on {at}");
        return Err(Failure::new(device, cause, format!("run `umount {at}`")));
    }
    if let Some((namespace, mount)) = snapshot.in_other_namespaces(spec, &namespaces).next() {
        let at = mount.point.display();
        let pid = namespace.pid;
        let cause = format!("already mounted on {at} in the mount namespace of {} (process {pid})", namespace.name);
        return Err(Failure::new(device, cause, format!("run `nsenter -m -t {pid} umount {at}`")));
    }
    match target.is_claimed() {
        Ok(false) => Ok(Preflight::Free(target)),
        Ok(true) => Err(busy_device_failure(&target, &device)),
        Err(e) => Err(Failure::kernel(device, "open(2)", &e, open_remedy(&e))),
    }
}

fn busy_device_failure(target: &Target, device: &str) -> Failure {
    let claimants = target.claimants();
    if !claimants.is_empty() {
        let cause = format!("the device is part of {}", claimants.join(", "));
        return Failure::new(device, cause, "mount that device instead, or remove it");
    }
    let hidden = match target {
        Target::Block { dev, .. } => holders(&SearchScope::hidden(*dev)).unwrap_or_default(),
        Target::Network(_) => Vec::new(),
    };
    let cause = "the device is busy but no mount is visible, which suggests a lazy unmount, an exclusive open, or a \
        mount namespace without a process";
    let remedy = match hidden.as_slice() {
        [] => "find what has it open (`lsof`), or reboot the machine".to_owned(),
        found => format!("stop {}", describe_holders(found, &[])),
    };
    Failure::new(device, cause, remedy)
}

fn open_remedy(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(libc::EMEDIUMTYPE) => "promote the DRBD resource to primary first".to_owned(),
        Some(libc::ENOMEDIUM | libc::ENXIO | libc::ENODEV) => "the device has no medium or was removed".to_owned(),
        _ => "check dmesg for device errors".to_owned(),
    }
}

/// Checks that the mount point is a directory, and creates it if the configuration allows.
///
/// # Errors
/// The mount point is missing, is inaccessible, or is not a directory.
pub fn ensure_mount_point(spec: &Filesystem) -> Result<(), Failure> {
    let point = spec.mount.display().to_string();
    match fs::symlink_metadata(&spec.mount) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Ok(metadata) if metadata.is_symlink() => {
            let help = "set `mount` to the target of the link";
            Err(Failure::new(point, "the mount point is a symbolic link", help))
        }
        Ok(_) => Err(Failure::new(point, "the mount point is not a directory", "choose another mount point")),
        Err(e) if e.kind() == io::ErrorKind::NotFound && spec.create => {
            let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&spec.mount);
            created.map_err(|e| Failure::kernel(&point, "cannot create the mount point", &e, "create it manually"))
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let remedy = format!("run `mkdir -p {point}` on every node, or set `create = true`");
            Err(Failure::kernel(&point, "the mount point does not exist", &e, remedy))
        }
        Err(e) => Err(Failure::kernel(&point, "cannot access the mount point", &e, "check its permissions")),
    }
}

/// Mounts a block device with mount(2).
///
/// # Errors
/// An option is invalid, or the kernel rejects the mount.
pub fn mount_block(spec: &Filesystem, device: &Path) -> Result<(), Failure> {
    let object = format!("{} on {}", device.display(), spec.mount.display());
    let options = Options::read(&spec.options)
        .map_err(|e| Failure::new(&object, format!("invalid mount option ({e})"), "correct `options`"))?;
    mount(device, &spec.mount, spec.fs_type.as_str(), options.flags, options.data.as_deref()).map_err(|errno| {
        let remedy = remedy(errno, spec, device, options.flags);
        Failure { errno: Some(errno.raw_os_error()), ..Failure::new(object, format!("mount(2): {errno}"), remedy) }
    })
}

fn remedy(errno: Errno, spec: &Filesystem, device: &Path, flags: MountFlags) -> String {
    let kind = &spec.fs_type;
    let device = device.display();
    match errno {
        Errno::INVAL => {
            format!("the device has no {kind} filesystem, or an option is unknown; check `blkid -p {device}` and dmesg")
        }
        Errno::NODEV => format!("the kernel does not support {kind}; run `modprobe {kind}`, or correct `type`"),
        Errno::BUSY => "the device or the mount point is in use".to_owned(),
        Errno::ROFS | Errno::ACCESS if !flags.contains(MountFlags::RDONLY) => {
            "the device is write-protected; add the option \"ro\", or make it writable".to_owned()
        }
        Errno::UCLEAN | Errno::BADMSG | Errno::IO => match kind.as_str() {
            "xfs" => format!(
                "the filesystem is damaged or the device is failing; check dmesg, then run `xfs_repair {device}`"
            ),
            _ => format!(
                "the filesystem is damaged or the device is failing; check dmesg, then run `fsck.{kind} {device}`"
            ),
        },
        Errno::PERM => "the agent needs CAP_SYS_ADMIN and a systemd unit that does not restrict mounts".to_owned(),
        Errno::NOTBLK => "specify a block device".to_owned(),
        _ => "check dmesg".to_owned(),
    }
}
