//! The steps of a mount that call the kernel, and what its refusals mean.

use std::{fs, io, os::unix::fs::DirBuilderExt as _, path::Path};

use rustix::{
    io::Errno,
    mount::{MountFlags, mount},
};

use super::{
    holders::{Wanted, holders, named},
    look::{Seen, describe},
    mountinfo,
    options::Options,
    target::{Target, Unusable},
};
use baton_config::kinds::Filesystem;

/// A failure: what it is about, what happened, the kernel's number, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The object.
    pub object: String,
    /// What happened to it.
    pub cause: String,
    /// The kernel's error, if there is one.
    pub errno: Option<i32>,
    /// What to do.
    pub remedy: String,
}

impl Failure {
    /// A failure that is no error of the kernel.
    pub fn new(object: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { object: object.into(), cause: cause.into(), errno: None, remedy: remedy.into() }
    }

    /// An error of the kernel.
    pub fn kernel(object: impl Into<String>, call: &str, error: &io::Error, remedy: impl Into<String>) -> Self {
        Self { errno: error.raw_os_error(), ..Self::new(object, format!("{call}: {error}"), remedy) }
    }
}

/// What is the case before a mount.
#[derive(Clone, Debug)]
pub enum Before {
    /// It is mounted already.
    Runs(Target),
    /// It can be mounted, the device being this.
    Free(Target),
    /// The device is not there yet.
    Wait(String),
}

/// Looks whether it can be mounted: nothing else stands there, and the device is mounted and claimed nowhere. `named`: what the kernel
/// calls it, where that is not its name in the configuration.
///
/// # Errors
/// [`Failure`].
pub fn before(spec: &Filesystem, named: Option<&Target>) -> Result<Before, Failure> {
    let point = spec.mount.display().to_string();
    let tables = |e: io::Error| Failure::kernel("/proc", "cannot read the mount table", &e, "mount proc on /proc");
    let seen = Seen::look(spec, named).map_err(tables)?;
    let target = match &seen.target {
        Ok(target) => target.clone(),
        Err(Unusable::Missing(path)) => return Ok(Before::Wait(path.display().to_string())),
        Err(Unusable::NoDevice(path)) => {
            let help = "specify a block device; attach an image file to a loop device first (losetup)";
            return Err(Failure::new(path.display().to_string(), "not a block device", help));
        }
        Err(Unusable::Unreadable(path, cause, errno)) => {
            let failure = Failure::new(path.display().to_string(), cause, "correct the permissions or `device`");
            return Err(Failure { errno: *errno, ..failure });
        }
    };
    if let Some(top) = &seen.top {
        if let Some(found) = seen.found() {
            return Ok(Before::Runs(found.clone()));
        }
        let remedy = format!("run `umount {point}`, or choose another mount point");
        return Err(Failure::new(&point, format!("{} is already mounted there", describe(top)), remedy));
    }
    let device = match &target {
        Target::Block { path, .. } => path.display().to_string(),
        Target::Network(_) => return Ok(Before::Free(target)),
    };
    let namespaces = mountinfo::elsewhere().map_err(tables)?;
    if let Some(mount) = seen.copies(spec).next() {
        let at = mount.point.display();
        let cause = format!("already mounted on {at}");
        return Err(Failure::new(device, cause, format!("run `umount {at}`")));
    }
    if let Some((namespace, mount)) = seen.abroad(spec, &namespaces).next() {
        let (at, pid) = (mount.point.display(), namespace.pid);
        let cause = format!("already mounted on {at} in the mount namespace of {} (process {pid})", namespace.name);
        return Err(Failure::new(device, cause, format!("run `nsenter -m -t {pid} umount {at}`")));
    }
    match target.is_claimed() {
        Ok(false) => Ok(Before::Free(target)),
        Ok(true) => Err(claimed(&target, &device)),
        Err(e) => Err(Failure::kernel(device, "open(2)", &e, unopened(&e))),
    }
}

fn claimed(target: &Target, device: &str) -> Failure {
    let claimants = target.claimants();
    if !claimants.is_empty() {
        let cause = format!("the device is part of {}", claimants.join(", "));
        return Failure::new(device, cause, "mount that device instead, or remove it");
    }
    let hidden = match target {
        Target::Block { dev, .. } => holders(&Wanted::hidden(*dev)).unwrap_or_default(),
        Target::Network(_) => Vec::new(),
    };
    let cause = "the device is busy but no mount is visible, which suggests a lazy unmount, an exclusive open, or a \
        mount namespace without a process";
    let remedy = match hidden.as_slice() {
        [] => "find what has it open (`lsof`), or reboot the machine".to_owned(),
        found => format!("stop {}", named(found, &[])),
    };
    Failure::new(device, cause, remedy)
}

fn unopened(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(libc::EMEDIUMTYPE) => "promote the DRBD resource to primary first".to_owned(),
        Some(libc::ENOMEDIUM | libc::ENXIO | libc::ENODEV) => "the device has no medium or was removed".to_owned(),
        _ => "check dmesg for device errors".to_owned(),
    }
}

/// Sees to it that there is a folder to mount on.
///
/// # Errors
/// [`Failure`].
pub fn folder(spec: &Filesystem) -> Result<(), Failure> {
    let point = spec.mount.display().to_string();
    match fs::symlink_metadata(&spec.mount) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Ok(metadata) if metadata.is_symlink() => {
            let help = "set `mount` to the target of the link";
            Err(Failure::new(point, "the mount point is a symbolic link", help))
        }
        Ok(_) => Err(Failure::new(point, "the mount point is not a directory", "choose another mount point")),
        Err(e) if e.kind() == io::ErrorKind::NotFound && spec.create => {
            let made = fs::DirBuilder::new().recursive(true).mode(0o755).create(&spec.mount);
            made.map_err(|e| Failure::kernel(&point, "cannot create the mount point", &e, "create it manually"))
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let remedy = format!("run `mkdir -p {point}` on every node, or set `create = true`");
            Err(Failure::kernel(&point, "the mount point does not exist", &e, remedy))
        }
        Err(e) => Err(Failure::kernel(&point, "cannot access the mount point", &e, "check its permissions")),
    }
}

/// mount(2).
///
/// # Errors
/// [`Failure`], in words.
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
    let (kind, device) = (&spec.fs_type, device.display());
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
