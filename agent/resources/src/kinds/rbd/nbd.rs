//! Maps images with rbd-nbd(8), for kernels without the RBD driver. Each network block device has
//! its own `rbd-nbd` server process, which is a separate Ceph client.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::Duration,
};

use super::config::Rbd;
use super::{
    driver::{MapError, Mapping},
    tool::{self, TOOL, connection_args, holders, is_same_cluster},
};
use crate::output::summarize;
use baton_host::process::run;

pub const SERVER: &str = "/usr/bin/rbd-nbd";
const DEVICES: &str = "/sys/block";
/// The timeout of an unmap, during which the server flushes its data.
const UNMAP_TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that a Ceph command needs to start on a slow machine.
const STARTUP_MARGIN: Duration = Duration::from_secs(2);

/// Returns whether the `nbd` module is loaded.
pub fn is_loaded() -> bool {
    Path::new(DEVICES).join("nbd0").exists()
}

/// Finds the mapping of an image by the command line of each device's server.
pub fn find(spec: &Rbd) -> io::Result<Option<Mapping>> {
    for entry in fs::read_dir(DEVICES)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(id) = name.to_str().and_then(|n| n.strip_prefix("nbd")).and_then(|n| n.parse().ok()) else { continue };
        // The file `pid` exists while a server is connected (drivers/block/nbd.c).
        let text = |file: &str| fs::read_to_string(entry.path().join(file)).unwrap_or_default().trim_end().to_owned();
        let Ok(args) = fs::read(format!("/proc/{}/cmdline", text("pid"))) else { continue };
        let Some(exclusive) = serves(&args, spec) else { continue };
        let dev = text("dev");
        let Some((major, minor)) = dev.split_once(':') else { continue };
        if let (Ok(major), Ok(minor)) = (major.parse(), minor.parse()) {
            return Ok(Some(Mapping { device: "nbd", id, address: None, dev: (major, minor), exclusive }));
        }
    }
    Ok(None)
}

/// Returns `None` unless this NUL-separated command line serves the image, and otherwise whether it
/// does so exclusively.
fn serves(args: &[u8], spec: &Rbd) -> Option<bool> {
    let args: Vec<&str> = args.split(|b| *b == 0).filter_map(|arg| std::str::from_utf8(arg).ok()).collect();
    let has = |wanted: &str| args.contains(&wanted);
    let monitors = args.iter().skip_while(|arg| **arg != "-m").nth(1)?;
    (has("map") && has(&spec.full_name()) && is_same_cluster(monitors, spec)).then(|| has("--exclusive"))
}

pub fn map(spec: &Rbd, monitors: Duration, lock: Duration) -> Result<(), MapError> {
    match run(Path::new(SERVER), &map_args(spec, monitors), STARTUP_MARGIN + monitors + lock) {
        Ok(done) if done.success => Ok(()),
        Ok(done) => Err(match parse_errno(&done.output) {
            Some(errno) => MapError::Kernel(io::Error::from_raw_os_error(errno)),
            None => MapError::Command(format!("rbd-nbd {}: {}", done.status, summarize(&done.output))),
        }),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            Err(MapError::Kernel(io::Error::from_raw_os_error(libc::ETIMEDOUT)))
        }
        Err(error) => Err(MapError::Command(format!("cannot run {SERVER} ({error})"))),
    }
}

fn map_args(spec: &Rbd, monitors: Duration) -> Vec<String> {
    let mut args = connection_args(spec, monitors.as_secs().max(1));
    args.push(if spec.is_read_only() { "--read-only" } else { "--exclusive" }.to_owned());
    let further = spec.options.iter().filter(|option| !["ro", "read_only"].contains(&option.as_str()));
    args.extend(further.map(|option| format!("--{option}")));
    args.extend(["map".to_owned(), spec.full_name()]);
    args
}

/// Extracts the errno from a Ceph message such as "… (2) No such file or directory".
fn parse_errno(output: &str) -> Option<i32> {
    let after = output.rsplit('(').find_map(|rest| rest.split_once(") ")?.0.parse().ok());
    after.filter(|errno| *errno > 0)
}

/// Returns the address of the server's client, which is the only holder of the exclusive lock.
pub fn address(spec: &Rbd) -> Result<String, String> {
    let mut args = connection_args(spec, tool::MONITORS_SECONDS);
    args.extend(["lock", "list", &spec.full_name(), "--format", "json"].map(str::to_owned));
    let done = run(Path::new(TOOL), &args, LOCK_QUERY_TIMEOUT)
        .map_err(|e| format!("cannot query the lock holder with {TOOL} ({e})"))?;
    match holders(&done.output).as_deref() {
        Some([holder]) => Ok(holder.address.clone()),
        Some([]) => Err("the exclusive lock was lost immediately after mapping".to_owned()),
        _ => Err(format!("`rbd lock list` {}: {}", done.status, done.output.trim_end())),
    }
}

/// Unmaps an image. The driver would also unmap a device that is in use, so this checks first,
/// unless `force` is set.
pub fn unmap(id: u32, force: bool) -> io::Result<()> {
    let device = format!("/dev/nbd{id}");
    if !force {
        // Opening a block device with `O_EXCL` fails while it is mounted or otherwise claimed
        // (open(2)).
        OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(&device)?;
    }
    let done = run(Path::new(SERVER), &["unmap", &device], UNMAP_TIMEOUT)?;
    if done.success {
        return Ok(());
    }
    match parse_errno(&done.output) {
        // The device has already been unmapped.
        Some(libc::EINVAL | libc::ENODEV) => Ok(()),
        Some(errno) => Err(io::Error::from_raw_os_error(errno)),
        None => Err(io::Error::other(format!("rbd-nbd {}: {}", done.status, done.output.trim_end()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rbd::config::Driver;
    use crate::rbd::sysfs::tests::spec as usual;

    fn spec() -> Rbd {
        let (monitors, options) = (vec!["192.0.2.1:6789".parse().unwrap()], vec!["io-timeout=60".to_owned()]);
        Rbd { driver: Driver::Nbd, monitors, options, ..usual() }
    }

    #[test]
    fn server_is_identified_by_its_command_line() {
        let built = map_args(&spec(), Duration::from_secs(5));
        assert!(built.join(" ").ends_with("--client_mount_timeout=5 --exclusive --io-timeout=60 map rbd/prod/db"));
        let line = ["rbd-nbd", &built.join("\0"), ""].join("\0");
        assert_eq!(serves(line.as_bytes(), &spec()), Some(true));
        let by_another_port = Rbd { monitors: vec!["192.0.2.1:3300".parse().unwrap()], ..spec() };
        assert_eq!(serves(line.as_bytes(), &by_another_port), Some(true));
        let other = Rbd { image: "web".to_owned(), ..spec() };
        assert_eq!(serves(line.as_bytes(), &other), None);
        let snapshot = Rbd { snapshot: Some("monday".to_owned()), ..spec() };
        assert_eq!(serves(line.as_bytes(), &snapshot), None);
        assert!(map_args(&snapshot, Duration::ZERO).contains(&"--read-only".to_owned()));
    }

    #[test]
    fn errno_is_parsed_from_ceph_output() {
        assert_eq!(
            parse_errno("rbd-nbd: failed to open (x) image: (2) No such file or directory\n"),
            Some(libc::ENOENT)
        );
        assert_eq!((parse_errno("nothing"), parse_errno("a (b) c")), (None, None));
    }
}
