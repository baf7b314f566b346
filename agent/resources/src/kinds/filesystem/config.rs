//! `kind = "filesystem"`: a filesystem that is mounted on the owner and nowhere else.

use std::path::{Component, Path, PathBuf};

use serde::Serialize;

use crate::{BuildContext, Kind, Resource, ResourceInfo, requirements::Requirement};
use baton_config::{
    did_you_mean,
    kind::{Diagnostics, Exclusive, KindConfig, Located, Properties, Storage, Table, values::choice},
};

/// Network filesystems. They support several clients at once, so they need no fence.
const NETWORK_TYPES: [&str; 9] =
    ["nfs", "nfs4", "cifs", "smb3", "glusterfs", "ceph", "9p", "fuse.sshfs", "fuse.glusterfs"];
/// The tags that can identify a device instead of a path.
const TAGS: [&str; 4] = ["LABEL", "UUID", "PARTUUID", "PARTLABEL"];
/// Options that make a mount do something other than mount a device.
const UNSUPPORTED_OPTIONS: [&str; 12] = [
    "bind",
    "rbind",
    "move",
    "remount",
    "loop",
    "shared",
    "rshared",
    "private",
    "rprivate",
    "slave",
    "rslave",
    "unbindable",
];
/// Filesystems whose fsck can repair them non-interactively.
const FSCK_TYPES: [&str; 8] = ["ext2", "ext3", "ext4", "vfat", "msdos", "exfat", "jfs", "f2fs"];

/// The configuration keys of a filesystem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Filesystem {
    /// A path, a tag such as "LABEL=…", or the source of a network filesystem.
    pub device: String,
    /// The mount point, as an absolute path without `.` or `..`.
    pub mount: PathBuf,
    /// The filesystem type, as in fstab(5).
    #[serde(rename = "type")]
    pub fs_type: String,
    /// The mount options.
    pub options: Vec<String>,
    pub fsck: Fsck,
    pub busy: Busy,
    /// Whether to create the mount point if it is missing.
    pub create: bool,
    /// Whether each monitor operation writes and reads a test file.
    pub monitor_write: bool,
}

/// How a filesystem is checked before it is mounted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fsck {
    /// No check. xfs and btrfs, for example, recover on every mount.
    #[default]
    Never,
    /// Automatic repair (`-p`), which is quick after a clean unmount.
    Preen,
    /// A full check before every mount.
    Force,
}

/// What a stop does to processes that keep the filesystem busy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Busy {
    /// Sends SIGTERM, and SIGKILL after half of the stop timeout.
    #[default]
    Kill,
    /// Fails the stop and lists the processes.
    Fail,
}

impl Filesystem {
    /// Returns whether this is a network filesystem rather than one on a block device.
    pub fn is_network(&self) -> bool {
        Self::is_network_type(&self.fs_type)
    }

    pub fn is_network_type(fs_type: &str) -> bool {
        NETWORK_TYPES.contains(&fs_type)
    }

    pub fn is_read_only(&self) -> bool {
        // The last of these options wins.
        self.options.iter().rev().find(|o| *o == "ro" || *o == "rw").is_some_and(|o| o == "ro")
    }
}

impl KindConfig for Filesystem {
    fn parse(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let device =
            t.required(m, "device", "set the device to mount, such as `device = \"/dev/vg0/data\"` or \"UUID=…\"");
        let mount = t.required(m, "mount", "set the mount point, such as `mount = \"/srv/data\"`");
        let kind = t.required(m, "type", "set the filesystem type, such as `type = \"ext4\"`");
        let options = t.string(m, "options");
        let fsck = t.string(m, "fsck");
        let busy = t.string(m, "busy");
        let create = t.boolean(m, "create").is_some_and(|b| b.value);
        let monitor_write = t.boolean(m, "monitor_write");
        let options = options.map(|o| check_options(&o, m)).unwrap_or_default();
        let busy = choice(&busy, "busy", &[("kill", Busy::Kill), ("fail", Busy::Fail)], m);
        let fs_type = kind.as_ref().and_then(|kind| check_type(kind, m));
        let mount = mount.and_then(|mount| check_mount(&mount, m));
        let fsck = check_fsck(fsck, fs_type.as_deref(), m);
        let device = device.and_then(|device| check_device(device, fs_type.as_deref(), m));
        let read = Filesystem {
            device: device?,
            mount: mount?,
            fs_type: fs_type?,
            options,
            fsck,
            busy,
            create,
            monitor_write: monitor_write.as_ref().is_some_and(|b| b.value),
        };
        if let Some(setting) = monitor_write.filter(|w| w.value && read.is_read_only()) {
            m.error(&setting.span, "`monitor_write` cannot be used with the mount option \"ro\"", "remove one of them");
        }
        Some(read)
    }

    fn properties(&self) -> Properties {
        let storage = match (self.is_network(), self.is_read_only()) {
            (false, _) => Storage::Exclusive(format!("mounts {}", self.device)),
            (true, false) => Storage::Shared(self.device.clone()),
            (true, true) => Storage::None,
        };
        let exclusive = if self.is_network() || self.is_read_only() {
            Exclusive::No
        } else {
            Exclusive::UnlessLocal(format!("the filesystem on {}", self.device))
        };
        Properties {
            block_device: (!self.is_network()).then(|| self.device.clone()),
            mount_point: Some(self.mount.clone()),
            ..Properties::new(storage, exclusive, Some(format!("{} on {}", self.device, self.mount.display())))
        }
    }

    fn guess_storage(t: &Table<'_, '_>) -> Option<String> {
        let device = t.inner().get("device")?.get_ref().as_str()?;
        (device.starts_with("/dev/") || device.contains('=')).then(|| format!("mounts {device}"))
    }
}

impl Kind for Filesystem {
    fn build(&self, info: &ResourceInfo, _context: &BuildContext<'_>) -> Box<dyn Resource> {
        Box::new(super::Filesystem::new(info, self))
    }

    fn requirements(&self) -> Vec<Requirement> {
        (!self.create).then(|| Requirement::MountPoint(self.mount.clone())).into_iter().collect()
    }
}

fn check_type(kind: &Located<String>, m: &mut Diagnostics<'_>) -> Option<String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let name = &kind.value;
    let help =
        "use the type that `blkid` reports, such as \"ext4\" or \"xfs\", or a network type such as \"nfs\" or \"cifs\"";
    if name.is_empty() || name.starts_with('.') || !name.chars().all(plain) || name == "auto" || name == "none" {
        m.error(&kind.span, format!("invalid filesystem type \"{}\"", name.escape_debug()), help);
        return None;
    }
    if matches!(name.as_str(), "tmpfs" | "ramfs" | "overlay" | "proc" | "sysfs") {
        m.error(&kind.span, format!("a {name} filesystem has no device, so it cannot fail over"), help);
        return None;
    }
    Some(name.clone())
}

fn check_mount(mount: &Located<String>, m: &mut Diagnostics<'_>) -> Option<PathBuf> {
    let path = Path::new(&mount.value);
    let plain = path.components().all(|c| matches!(c, Component::RootDir | Component::Normal(_)));
    if !path.is_absolute() || !plain || path.parent().is_none() || mount.value.contains('\0') {
        let message = format!("invalid mount point \"{}\"", mount.value.escape_debug());
        m.error(&mount.span, message, "use an absolute path, such as \"/srv/data\"");
        return None;
    }
    // Remove repeated and trailing slashes, to match the kernel's mount table.
    Some(path.components().collect())
}

fn check_device(device: Located<String>, fs_type: Option<&str>, m: &mut Diagnostics<'_>) -> Option<String> {
    let fs_type = fs_type?;
    let name = &device.value;
    if name.is_empty() || name.contains(['\0', '\n']) || name.starts_with('-') {
        m.error(
            &device.span,
            format!("invalid device \"{}\"", name.escape_debug()),
            "use a path, such as \"/dev/vg0/data\"",
        );
        return None;
    }
    if NETWORK_TYPES.contains(&fs_type) {
        let fits = match fs_type {
            "cifs" | "smb3" => name.starts_with("//") && name.len() > 4,
            "9p" => true,
            _ => name.split_once(':').is_some_and(|(host, export)| !host.is_empty() && !export.is_empty()),
        };
        if !fits {
            let example = if matches!(fs_type, "cifs" | "smb3") { "//host/share" } else { "host:/export" };
            let message = format!("invalid device \"{name}\" for filesystem type {fs_type}");
            m.error(&device.span, message, format!("use the form \"{example}\""));
            return None;
        }
        return Some(device.value);
    }
    match name.split_once('=') {
        Some((tag, value)) if TAGS.contains(&tag) && !value.is_empty() => Some(device.value),
        Some((tag, _)) if !name.starts_with('/') => {
            let hint = did_you_mean(tag, TAGS);
            let help = format!("use a path, or one of {}=…", TAGS.join("=…, "));
            m.error(&device.span, format!("unknown device tag \"{tag}\"{hint}"), help);
            None
        }
        _ if Path::new(name).is_absolute() => Some(device.value),
        _ => {
            let message = format!("device \"{name}\" is neither an absolute path nor a tag");
            let help = "use \"/dev/vg0/data\" or \"UUID=…\", or set `type` to a network filesystem";
            m.error(&device.span, message, help);
            None
        }
    }
}

fn check_options(options: &Located<String>, m: &mut Diagnostics<'_>) -> Vec<String> {
    let list: Vec<String> =
        options.value.split(',').map(str::trim).filter(|o| !o.is_empty()).map(str::to_owned).collect();
    for option in &list {
        if UNSUPPORTED_OPTIONS.contains(&option.as_str()) {
            let message = format!("mount option \"{option}\" is not supported");
            let help = if option == "loop" {
                "attach the loop device beforehand, and set it as `device`"
            } else {
                "remove it; use a script resource for bind mounts and for changes to an existing mount"
            };
            m.error(&options.span, message, help);
        } else if option.contains(['\0', '\n']) {
            m.error(&options.span, "a mount option contains a control character", "remove it");
        }
    }
    list
}

fn check_fsck(given: Option<Located<String>>, fs_type: Option<&str>, m: &mut Diagnostics<'_>) -> Fsck {
    let default = if fs_type.is_some_and(|t| t.starts_with("ext")) { Fsck::Preen } else { Fsck::Never };
    if given.is_none() {
        return default;
    }
    let chosen = choice(&given, "fsck", &[("never", Fsck::Never), ("preen", Fsck::Preen), ("force", Fsck::Force)], m);
    if let (Some(setting), Some(fs_type)) = (&given, fs_type)
        && chosen != Fsck::Never
        && !FSCK_TYPES.contains(&fs_type)
    {
        let help = match fs_type {
            "xfs" => {
                "remove `fsck`; xfs recovers when it is mounted, and other damage requires running `xfs_repair` \
                 manually"
            }
            "btrfs" => "remove `fsck`; btrfs recovers when it is mounted",
            _ => "remove `fsck`",
        };
        m.error(&setting.span, format!("`fsck` is not supported for {fs_type}"), help);
        return default;
    }
    chosen
}
