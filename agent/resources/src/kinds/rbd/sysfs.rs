//! Maps images with the kernel's RBD driver, through its sysfs files.
//!
//! See Documentation/ABI/testing/sysfs-bus-rbd, and "Kernel rbd (krbd) options" in rbd(8).

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use super::config::Rbd;
use super::{
    driver::{MapError, Mapping},
    key::KeyringKey,
    tool::is_same_cluster,
};

const BUS: &str = "/sys/bus/rbd";
/// The snapshot name that sysfs uses for the image itself.
const NO_SNAPSHOT: &str = "-";
/// The monitor port for msgr2, which the kernel uses only with the option `ms_mode`.
const MSGR2_PORT: u16 = 3300;

/// Returns whether the `rbd` module is loaded.
pub fn is_loaded() -> bool {
    Path::new(BUS).exists()
}

/// Finds the mapping of an image on this machine.
///
/// # Errors
/// sysfs cannot be read.
pub fn find(spec: &Rbd) -> io::Result<Option<Mapping>> {
    let devices = match fs::read_dir(format!("{BUS}/devices")) {
        Ok(devices) => devices,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    for entry in devices {
        if let Some(mapping) = read_mapping(&entry?.path(), spec) {
            return Ok(Some(mapping));
        }
    }
    Ok(None)
}

/// Reads the sysfs directory of a device, and returns its mapping if it belongs to this image.
fn read_mapping(dir: &Path, spec: &Rbd) -> Option<Mapping> {
    // Files may be missing during an unmap, and older drivers have no `pool_ns`.
    let text = |file: &str| fs::read_to_string(dir.join(file)).map(|t| t.trim_end().to_owned()).ok();
    let is = |file: &str, value: &str| text(file).unwrap_or_default() == value;
    let line = text("config_info")?;
    let named = is("pool", &spec.pool)
        && is("pool_ns", spec.namespace.as_deref().unwrap_or_default())
        && is("name", &spec.image)
        && is("current_snap", spec.snapshot.as_deref().unwrap_or(NO_SNAPSHOT));
    if !named || !is_same_cluster(line.split(' ').next()?, spec) {
        return None;
    }
    let options: Vec<&str> = line.split(' ').nth(1)?.split(',').collect();
    Some(Mapping {
        device: "rbd",
        id: dir.file_name()?.to_str()?.parse().ok()?,
        address: Some(text("client_addr")?),
        dev: (text("major")?.parse().ok()?, text("minor")?.parse().ok()?),
        exclusive: ["exclusive", "noshare"].iter().all(|o| options.contains(o)),
    })
}

/// Maps an image. Waits up to `monitors` for the monitors, and up to `lock` for the exclusive lock.
///
/// # Errors
/// The key is unusable, or the kernel rejects the request.
pub fn map(spec: &Rbd, monitors: Duration, lock: Duration) -> Result<(), MapError> {
    let user = format!("client.{}", spec.user);
    // The kernel looks up the key during the write.
    let _key = KeyringKey::new(&spec.keyring, &user).map_err(MapError::Key)?;
    write("add", &map_request(spec, &user, monitors, lock)).map_err(MapError::Kernel)
}

/// Unmaps an image. `force` also unmaps one that is in use, whose I/O then fails. An image that is
/// already unmapped is not an error.
///
/// # Errors
/// Returns EBUSY while the image is in use, or another error from the kernel.
pub fn unmap(id: u32, force: bool) -> io::Result<()> {
    match write("remove", &format!("{id}{}", if force { " force" } else { "" })) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

fn map_request(spec: &Rbd, user: &str, monitors: Duration, lock: Duration) -> String {
    let addresses: Vec<String> = spec.monitors.iter().map(ToString::to_string).collect();
    let mut options = vec![format!("name={}", spec.user), format!("key={user}")];
    let given = |name: &str| spec.options.iter().any(|o| o.split('=').next() == Some(name));
    if !given("mount_timeout") {
        options.push(format!("mount_timeout={}", monitors.as_secs().max(1)));
    }
    if spec.monitors.iter().any(|m| m.port() == MSGR2_PORT) && !given("ms_mode") {
        options.push("ms_mode=prefer-crc".to_owned());
    }
    if let Some(namespace) = &spec.namespace {
        options.push(format!("_pool_ns={namespace}"));
    }
    // A dedicated client can be blocklisted without affecting other images.
    options.push("noshare".to_owned());
    if !spec.is_read_only() {
        options.push("exclusive".to_owned());
        options.push(format!("lock_timeout={}", lock.as_secs().max(1)));
    }
    options.extend(spec.options.iter().cloned());
    let snapshot = spec.snapshot.as_deref().unwrap_or(NO_SNAPSHOT);
    format!("{} {} {} {} {snapshot}", addresses.join(","), options.join(","), spec.pool, spec.image)
}

/// Writes to a control file of the driver. Uses the `_single_major` variant if it exists.
fn write(file: &str, line: &str) -> io::Result<()> {
    let single = format!("{BUS}/{file}_single_major");
    let path = if Path::new(&single).exists() { single } else { format!("{BUS}/{file}") };
    OpenOptions::new().write(true).open(path)?.write_all(line.as_bytes())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::rbd::config::Driver;

    /// Returns the image that the RBD tests use.
    pub fn spec() -> Rbd {
        Rbd {
            driver: Driver::Kernel,
            monitors: vec!["192.0.2.1:3300".parse().unwrap(), "[2001:db8::1]:3300".parse().unwrap()],
            user: "baton".to_owned(),
            keyring: "/k".into(),
            pool: "rbd".to_owned(),
            namespace: Some("prod".to_owned()),
            image: "db".to_owned(),
            snapshot: None,
            options: vec!["queue_depth=64".to_owned()],
            force: true,
        }
    }

    #[test]
    fn image_is_mapped_exclusively_with_a_dedicated_client() {
        let request = map_request(&spec(), "client.baton", Duration::from_secs(5), Duration::from_millis(100));
        let expected = "192.0.2.1:3300,[2001:db8::1]:3300 name=baton,key=client.baton,mount_timeout=5,ms_mode=prefer-crc,\
                        _pool_ns=prod,noshare,exclusive,lock_timeout=1,queue_depth=64 rbd db -";
        assert_eq!(request, expected);
    }

    #[test]
    fn a_snapshot_is_mapped_without_a_lock() {
        let spec = Rbd {
            monitors: vec!["192.0.2.1:6789".parse().unwrap()],
            namespace: None,
            snapshot: Some("monday".to_owned()),
            options: vec!["mount_timeout=9".to_owned()],
            ..spec()
        };
        let request = map_request(&spec, "client.baton", Duration::from_secs(5), Duration::from_secs(5));
        assert_eq!(request, "192.0.2.1:6789 name=baton,key=client.baton,noshare,mount_timeout=9 rbd db monday");
        assert_eq!(spec.link(), Path::new("/dev/rbd/rbd/db@monday"));
    }
}
