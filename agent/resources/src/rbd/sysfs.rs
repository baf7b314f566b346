//! The kernel's driver: images are mapped and unmapped by what is written to its files
//! (Documentation/ABI/testing/sysfs-bus-rbd; the options are those of rbd(8), "Kernel rbd (krbd) options").

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use super::{
    driver::{MapError, Mapping},
    key::KeyringKey,
    tool::is_of,
};
use baton_config::kinds::Rbd;

const BUS: &str = "/sys/bus/rbd";
/// What sysfs calls the image itself, where a snapshot could stand.
const NO_SNAPSHOT: &str = "-";
/// The port of the second version of Ceph's protocol, which must be asked for.
const SECOND_VERSION: u16 = 3300;

/// Whether the driver is there.
pub fn is_loaded() -> bool {
    Path::new(BUS).exists()
}

/// Finds an image among those that are mapped on this machine.
///
/// # Errors
/// The kernel's.
pub fn find(spec: &Rbd) -> io::Result<Option<Mapping>> {
    let devices = match fs::read_dir(format!("{BUS}/devices")) {
        Ok(devices) => devices,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    for entry in devices {
        if let Some(mapping) = look(&entry?.path(), spec) {
            return Ok(Some(mapping));
        }
    }
    Ok(None)
}

/// A mapping, if it is of this image.
fn look(folder: &Path, spec: &Rbd) -> Option<Mapping> {
    // One that is being unmapped loses its files; older drivers know no namespaces.
    let text = |file: &str| fs::read_to_string(folder.join(file)).map(|t| t.trim_end().to_owned()).ok();
    let is = |file: &str, value: &str| text(file).unwrap_or_default() == value;
    let words = text("config_info")?;
    let named = is("pool", &spec.pool)
        && is("pool_ns", spec.namespace.as_deref().unwrap_or_default())
        && is("name", &spec.image)
        && is("current_snap", spec.snapshot.as_deref().unwrap_or(NO_SNAPSHOT));
    if !named || !is_of(words.split(' ').next()?, spec) {
        return None;
    }
    let options: Vec<&str> = words.split(' ').nth(1)?.split(',').collect();
    Some(Mapping {
        device: "rbd",
        id: folder.file_name()?.to_str()?.parse().ok()?,
        address: Some(text("client_addr")?),
        dev: (text("major")?.parse().ok()?, text("minor")?.parse().ok()?),
        exclusive: ["exclusive", "noshare"].iter().all(|o| options.contains(o)),
    })
}

/// Maps an image, and waits until it is there: for the monitors and for the lock as long as said.
///
/// # Errors
/// [`MapError`].
pub fn map(spec: &Rbd, monitors: Duration, lock: Duration) -> Result<(), MapError> {
    let user = format!("client.{}", spec.user);
    // The kernel looks for the key while it maps.
    let _key = KeyringKey::new(&spec.keyring, &user).map_err(MapError::Key)?;
    write("add", &words(spec, &user, monitors, lock)).map_err(MapError::Kernel)
}

/// Unmaps an image. With `force` also one that is in use, whose reads and writes fail from then on.
///
/// # Errors
/// The kernel's: EBUSY while it is in use. What is unmapped already is no error.
pub fn unmap(id: u32, force: bool) -> io::Result<()> {
    match write("remove", &format!("{id}{}", if force { " force" } else { "" })) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

fn words(spec: &Rbd, user: &str, monitors: Duration, lock: Duration) -> String {
    let addresses: Vec<String> = spec.monitors.iter().map(ToString::to_string).collect();
    let mut options = vec![format!("name={}", spec.user), format!("key={user}")];
    let given = |name: &str| spec.options.iter().any(|o| o.split('=').next() == Some(name));
    if !given("mount_timeout") {
        options.push(format!("mount_timeout={}", monitors.as_secs().max(1)));
    }
    if spec.monitors.iter().any(|m| m.port() == SECOND_VERSION) && !given("ms_mode") {
        options.push("ms_mode=prefer-crc".to_owned());
    }
    if let Some(namespace) = &spec.namespace {
        options.push(format!("_pool_ns={namespace}"));
    }
    // A client of its own can be shut out without harm to other images.
    options.push("noshare".to_owned());
    if !spec.is_read_only() {
        options.push("exclusive".to_owned());
        options.push(format!("lock_timeout={}", lock.as_secs().max(1)));
    }
    options.extend(spec.options.iter().cloned());
    let snapshot = spec.snapshot.as_deref().unwrap_or(NO_SNAPSHOT);
    format!("{} {} {} {} {snapshot}", addresses.join(","), options.join(","), spec.pool, spec.image)
}

/// Writes to the driver's file of this name; there are two of them where all devices share one major number.
fn write(file: &str, words: &str) -> io::Result<()> {
    let single = format!("{BUS}/{file}_single_major");
    let path = if Path::new(&single).exists() { single } else { format!("{BUS}/{file}") };
    OpenOptions::new().write(true).open(path)?.write_all(words.as_bytes())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use baton_config::kinds::Driver;

    /// An image for all tests of this kind.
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
    fn an_image_is_mapped_with_its_lock_and_a_client_of_its_own() {
        let said = words(&spec(), "client.baton", Duration::from_secs(5), Duration::from_millis(100));
        let expected = "192.0.2.1:3300,[2001:db8::1]:3300 name=baton,key=client.baton,mount_timeout=5,ms_mode=prefer-crc,\
                        _pool_ns=prod,noshare,exclusive,lock_timeout=1,queue_depth=64 rbd db -";
        assert_eq!(said, expected);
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
        let said = words(&spec, "client.baton", Duration::from_secs(5), Duration::from_secs(5));
        assert_eq!(said, "192.0.2.1:6789 name=baton,key=client.baton,noshare,mount_timeout=9 rbd db monday");
        assert_eq!(spec.link(), Path::new("/dev/rbd/rbd/db@monday"));
    }
}
