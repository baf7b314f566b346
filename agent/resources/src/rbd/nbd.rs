//! Images behind the kernel's driver of network block devices, where it has none for images: Ceph's `rbd-nbd` (rbd-nbd(8)) is the
//! server behind each device, and a client of Ceph of its own.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::Duration,
};

use super::{
    driver::{MapError, Mapping},
    tool::{self, TOOL, access, holders, is_of},
};
use crate::output::said;
use baton_config::kinds::Rbd;
use baton_host::process::run;

/// The server.
pub const SERVER: &str = "/usr/bin/rbd-nbd";
const DEVICES: &str = "/sys/block";
/// How long the end of a mapping may take: the server writes what it has.
const UNMAP: Duration = Duration::from_secs(30);
/// How long the question may take who holds the lock.
const ASK: Duration = Duration::from_secs(15);
/// How long a program of Ceph takes to start, on a slow machine.
const START: Duration = Duration::from_secs(2);

/// Whether the driver is there.
pub fn is_loaded() -> bool {
    Path::new(DEVICES).join("nbd0").exists()
}

/// Finds an image by the words of the server behind each device.
pub fn find(spec: &Rbd) -> io::Result<Option<Mapping>> {
    for entry in fs::read_dir(DEVICES)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(id) = name.to_str().and_then(|n| n.strip_prefix("nbd")).and_then(|n| n.parse().ok()) else { continue };
        // There is a number while a server is connected (drivers/block/nbd.c).
        let text = |file: &str| fs::read_to_string(entry.path().join(file)).unwrap_or_default().trim_end().to_owned();
        let Ok(words) = fs::read(format!("/proc/{}/cmdline", text("pid"))) else { continue };
        let Some(exclusive) = serves(&words, spec) else { continue };
        let dev = text("dev");
        let Some((major, minor)) = dev.split_once(':') else { continue };
        if let (Ok(major), Ok(minor)) = (major.parse(), minor.parse()) {
            return Ok(Some(Mapping { device: "nbd", id, address: None, dev: (major, minor), exclusive }));
        }
    }
    Ok(None)
}

/// Whether a process with these words (each ends with NUL) serves the image, and if so, whether to nobody else.
fn serves(words: &[u8], spec: &Rbd) -> Option<bool> {
    let words: Vec<&str> = words.split(|b| *b == 0).filter_map(|word| std::str::from_utf8(word).ok()).collect();
    let has = |wanted: &str| words.contains(&wanted);
    let monitors = words.iter().skip_while(|word| **word != "-m").nth(1)?;
    (has("map") && has(&spec.full_name()) && is_of(monitors, spec)).then(|| has("--exclusive"))
}

/// Maps an image.
pub fn map(spec: &Rbd, monitors: Duration, lock: Duration) -> Result<(), MapError> {
    match run(Path::new(SERVER), &words(spec, monitors), START + monitors + lock) {
        Ok(done) if done.success => Ok(()),
        Ok(done) => Err(match number(&done.output) {
            Some(number) => MapError::Kernel(io::Error::from_raw_os_error(number)),
            None => MapError::Said(format!("rbd-nbd {}: {}", done.status, said(&done.output))),
        }),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            Err(MapError::Kernel(io::Error::from_raw_os_error(libc::ETIMEDOUT)))
        }
        Err(error) => Err(MapError::Said(format!("cannot run {SERVER} ({error})"))),
    }
}

fn words(spec: &Rbd, monitors: Duration) -> Vec<String> {
    let mut words = access(spec, monitors.as_secs().max(1));
    words.push(if spec.is_read_only() { "--read-only" } else { "--exclusive" }.to_owned());
    let further = spec.options.iter().filter(|option| !["ro", "read_only"].contains(&option.as_str()));
    words.extend(further.map(|option| format!("--{option}")));
    words.extend(["map".to_owned(), spec.full_name()]);
    words
}

/// The error's number in what a program of Ceph says: "… (2) No such file or directory".
fn number(output: &str) -> Option<i32> {
    let after = output.rsplit('(').find_map(|rest| rest.split_once(") ")?.0.parse().ok());
    after.filter(|number| *number > 0)
}

/// The address of the server's client: it holds the lock, so nobody else does.
pub fn address(spec: &Rbd) -> Result<String, String> {
    let mut words = access(spec, tool::MONITORS_SECONDS);
    words.extend(["lock", "list", &spec.full_name(), "--format", "json"].map(str::to_owned));
    let done =
        run(Path::new(TOOL), &words, ASK).map_err(|e| format!("cannot query the lock holder with {TOOL} ({e})"))?;
    match holders(&done.output).as_deref() {
        Some([holder]) => Ok(holder.address.clone()),
        Some([]) => Err("the exclusive lock was lost immediately after mapping".to_owned()),
        _ => Err(format!("`rbd lock list` {}: {}", done.status, done.output.trim_end())),
    }
}

/// Unmaps an image. The driver does that to a device in use as well, so what has claimed it is looked for first.
pub fn unmap(id: u32, force: bool) -> io::Result<()> {
    let device = format!("/dev/nbd{id}");
    if !force {
        // open(2): O_EXCL of a block device without O_CREAT fails while something has it mounted or in use.
        OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(&device)?;
    }
    let done = run(Path::new(SERVER), &["unmap", &device], UNMAP)?;
    if done.success {
        return Ok(());
    }
    match number(&done.output) {
        // Somebody else was as quick.
        Some(libc::EINVAL | libc::ENODEV) => Ok(()),
        Some(number) => Err(io::Error::from_raw_os_error(number)),
        None => Err(io::Error::other(format!("rbd-nbd {}: {}", done.status, done.output.trim_end()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rbd::sysfs::tests::spec as usual;
    use baton_config::kinds::Driver;

    fn spec() -> Rbd {
        let (monitors, options) = (vec!["192.0.2.1:6789".parse().unwrap()], vec!["io-timeout=60".to_owned()]);
        Rbd { driver: Driver::Nbd, monitors, options, ..usual() }
    }

    #[test]
    fn a_server_is_found_by_the_words_that_it_was_started_with() {
        let said = words(&spec(), Duration::from_secs(5));
        assert!(said.join(" ").ends_with("--client_mount_timeout=5 --exclusive --io-timeout=60 map rbd/prod/db"));
        let line = ["rbd-nbd", &said.join("\0"), ""].join("\0");
        assert_eq!(serves(line.as_bytes(), &spec()), Some(true));
        let by_another_port = Rbd { monitors: vec!["192.0.2.1:3300".parse().unwrap()], ..spec() };
        assert_eq!(serves(line.as_bytes(), &by_another_port), Some(true));
        let other = Rbd { image: "web".to_owned(), ..spec() };
        assert_eq!(serves(line.as_bytes(), &other), None);
        let snapshot = Rbd { snapshot: Some("monday".to_owned()), ..spec() };
        assert_eq!(serves(line.as_bytes(), &snapshot), None);
        assert!(words(&snapshot, Duration::ZERO).contains(&"--read-only".to_owned()));
    }

    #[test]
    fn errors_of_ceph_are_read_by_their_numbers() {
        assert_eq!(number("rbd-nbd: failed to open (x) image: (2) No such file or directory\n"), Some(libc::ENOENT));
        assert_eq!((number("nothing"), number("a (b) c")), (None, None));
    }
}
