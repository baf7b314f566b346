//! Lists the active logical volumes from sysfs, which works even if the LVM tools cannot read the
//! disks.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::filesystem::mountinfo::Dev;

/// A device-mapper device of an active volume. A pool consists of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveVolume {
    /// The name of the volume, without the volume group.
    pub volume: String,
    /// The path of the device node.
    pub path: PathBuf,
    pub dev: Dev,
}

impl ActiveVolume {
    /// Returns the devices in the sysfs directory `holders` or `slaves`.
    fn related(&self, dir: &str) -> Vec<PathBuf> {
        let name = self.path.file_name().unwrap_or_default();
        let found = fs::read_dir(Path::new("/sys/block").join(name).join(dir)).into_iter().flatten();
        found.flatten().map(|entry| Path::new("/dev").join(entry.file_name())).collect()
    }

    /// Returns whether another device is stacked on this one.
    pub fn is_held(&self) -> bool {
        !self.related("holders").is_empty()
    }

    /// Returns the candidates that are stacked directly on this device.
    pub fn above<'a>(&self, candidates: &'a [Self]) -> Vec<&'a Self> {
        let above = self.related("holders");
        candidates.iter().filter(|other| above.contains(&other.path)).collect()
    }

    /// Returns the candidates on which this device is directly stacked.
    pub fn below(&self, candidates: Vec<Self>) -> Vec<Self> {
        let below = self.related("slaves");
        candidates.into_iter().filter(|other| below.contains(&other.path)).collect()
    }
}

/// The suffix of the pool device on which thin volumes are stacked.
pub const POOL_SUFFIX: &str = "-tpool";

/// Returns the active volumes of a volume group.
///
/// # Errors
/// /sys/block cannot be read.
pub fn active(vg: &str) -> io::Result<Vec<ActiveVolume>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/sys/block")? {
        let dir = entry?.path();
        let text = |file: &str| fs::read_to_string(dir.join(file)).map(|t| t.trim_end().to_owned());
        // These files are missing for other block devices, and for one that has just been removed.
        let (Ok(name), Ok(uuid), Ok(dev)) = (text("dm/name"), text("dm/uuid"), text("dev")) else { continue };
        let numbers = dev.split_once(':').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
        if let (true, Some((group, volume)), Some(dev)) = (uuid.starts_with("LVM-"), split_dm_name(&name), numbers)
            && group == vg
        {
            let path = PathBuf::from("/dev").join(dir.file_name().unwrap_or_default());
            found.push(ActiveVolume { volume, path, dev });
        }
    }
    Ok(found)
}

/// Splits a device-mapper name into volume group and volume. A single dash separates them, and
/// dashes within them are doubled.
fn split_dm_name(name: &str) -> Option<(String, String)> {
    let bytes = name.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        match (bytes[at], bytes.get(at + 1)) {
            (b'-', Some(b'-')) => at += 2,
            (b'-', _) => return Some((name[..at].replace("--", "-"), name[at + 1..].replace("--", "-"))),
            _ => at += 1,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_mapper_names_split_into_group_and_volume() {
        let split_dm_name = |name| split_dm_name(name).map(|(vg, volume)| format!("{vg}/{volume}"));
        assert_eq!(split_dm_name("data-db").as_deref(), Some("data/db"));
        assert_eq!(split_dm_name("my--data-the--db").as_deref(), Some("my-data/the-db"));
        assert_eq!(split_dm_name("data-pool_tmeta").as_deref(), Some("data/pool_tmeta"));
        assert_eq!(split_dm_name("a---b").as_deref(), Some("a-/b"));
        assert_eq!(split_dm_name("crypt"), None);
        assert!(active("no-such-group").unwrap().is_empty());
    }
}
