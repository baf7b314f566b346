//! Identifies the source of a mount: a block device by its device number, or a network filesystem
//! by its name.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags, major, minor, open};

use super::config::Filesystem;
use super::mountinfo::{Dev, Mount};

/// The source of a mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Block {
        /// The path of the device node.
        path: PathBuf,
        dev: Dev,
    },
    /// The source of a network filesystem, such as "host:/export".
    Network(String),
}

/// The reason why a device cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetError {
    /// The path does not exist, or does not exist yet.
    Missing(PathBuf),
    NotBlockDevice(PathBuf),
    /// The path cannot be inspected. Contains the error message and the errno.
    Unreadable(PathBuf, String, Option<i32>),
}

impl Target {
    /// Resolves the configured device.
    ///
    /// # Errors
    /// The path is missing, is unreadable, or is not a block device.
    pub fn find(spec: &Filesystem) -> Result<Self, TargetError> {
        if spec.is_network() {
            return Ok(Self::Network(spec.device.clone()));
        }
        let named = device_path(&spec.device);
        let missing = |e: &io::Error| e.kind() == io::ErrorKind::NotFound;
        let to_error = |e: io::Error| match missing(&e) {
            true => TargetError::Missing(named.clone()),
            false => TargetError::Unreadable(named.clone(), e.to_string(), e.raw_os_error()),
        };
        let path = fs::canonicalize(&named).map_err(to_error)?;
        let metadata = fs::metadata(&path).map_err(to_error)?;
        if !metadata.file_type().is_block_device() {
            return Err(TargetError::NotBlockDevice(path));
        }
        Ok(Self::Block { path, dev: split_dev(metadata.rdev()) })
    }

    /// Returns whether a mount has this source.
    pub fn matches_mount(&self, mount: &Mount) -> bool {
        match self {
            Self::Block { dev, .. } => mount.dev == *dev || by_source(mount) == Some(*dev),
            Self::Network(name) => mount.source.trim_end_matches('/') == name.trim_end_matches('/'),
        }
    }

    /// Returns whether the device is held exclusively, by a mounted filesystem or by another user.
    ///
    /// # Errors
    /// The device cannot be opened.
    pub fn is_claimed(&self) -> io::Result<bool> {
        let Self::Block { path, .. } = self else { return Ok(false) };
        // See `O_EXCL` for block devices in open(2).
        match open(path, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty()) {
            Ok(_) => Ok(false),
            Err(rustix::io::Errno::BUSY) => Ok(true),
            Err(e) => Err(e.into()),
        }
    }

    /// Returns the users of the device that the kernel exposes: stacked devices and swap.
    pub fn claimants(&self) -> Vec<String> {
        let Self::Block { path, dev: (major, minor) } = self else { return Vec::new() };
        let holders = fs::read_dir(format!("/sys/dev/block/{major}:{minor}/holders"));
        let named = |e: io::Result<fs::DirEntry>| {
            let name = e.ok()?.file_name().to_string_lossy().into_owned();
            // Add the device-mapper name, such as that of an LVM volume.
            let mapped = fs::read_to_string(format!("/sys/block/{name}/dm/name"));
            Some(mapped.map_or(name.clone(), |mapped| format!("{name} ({})", mapped.trim_end())))
        };
        let mut found: Vec<String> = holders.map(|h| h.filter_map(named).collect()).unwrap_or_default();
        let swaps = fs::read_to_string("/proc/swaps").unwrap_or_default();
        if swaps.lines().skip(1).any(|line| line.split(' ').next().is_some_and(|s| Path::new(s) == path)) {
            found.push("swap".to_owned());
        }
        found
    }
}

/// Returns the path of a device. For a tag, this is the link that udev creates.
fn device_path(device: &str) -> PathBuf {
    let dir = |tag: &str| match tag {
        "LABEL" => Some("by-label"),
        "UUID" => Some("by-uuid"),
        "PARTUUID" => Some("by-partuuid"),
        "PARTLABEL" => Some("by-partlabel"),
        _ => None,
    };
    let tagged = device.split_once('=').and_then(|(tag, value)| Some((dir(tag)?, tag, value)));
    match tagged {
        // udev writes UUIDs as blkid prints them: in lower case, except for vfat volume IDs.
        Some((dir, _, value)) => Path::new("/dev/disk").join(dir).join(udev_encode(value)),
        None => PathBuf::from(device),
    }
}

/// Encodes a tag as udev does in file names: a special character becomes "\x" and two hex digits.
fn udev_encode(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "#+-.:=@_".contains(c) || !c.is_ascii();
    value.chars().map(|c| if plain(c) { c.to_string() } else { format!("\\x{:02x}", u32::from(c)) }).collect()
}

/// Returns the source device of a mount that has an anonymous device number, as btrfs does.
fn by_source(mount: &Mount) -> Option<Dev> {
    let invented = mount.dev.0 == 0 && mount.source.starts_with("/dev/");
    let metadata = invented.then(|| fs::metadata(&mount.source).ok()).flatten()?;
    metadata.file_type().is_block_device().then(|| split_dev(metadata.rdev()))
}

/// Splits a device number into major and minor.
pub fn split_dev(dev: u64) -> Dev {
    (major(dev), minor(dev))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_resolve_to_udev_links() {
        for (device, expected) in [
            ("/dev/vg0/data", "/dev/vg0/data"),
            ("LABEL=my data/1", "/dev/disk/by-label/my\\x20data\\x2f1"),
            ("LABEL=Größe", "/dev/disk/by-label/Größe"),
            ("UUID=0a1b-2c", "/dev/disk/by-uuid/0a1b-2c"),
            ("PARTUUID=x", "/dev/disk/by-partuuid/x"),
            ("PARTLABEL=x", "/dev/disk/by-partlabel/x"),
            ("/dev/disk/by-id/a=b", "/dev/disk/by-id/a=b"),
        ] {
            assert_eq!(device_path(device), Path::new(expected));
        }
    }
}
