//! Tests that a mounted filesystem responds, and optionally that it is writable.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

/// Runs stat(2) on the mount point. If `file` is given, also writes, syncs, reads and removes that
/// file.
///
/// # Errors
/// Returns a description of the step that failed.
pub fn check_access(dir: &Path, file: Option<&str>) -> Result<(), String> {
    // This fails on a filesystem that has shut down.
    fs::metadata(dir).map_err(|e| format!("cannot access {}: {e}; check dmesg", dir.display()))?;
    let Some(file) = file else { return Ok(()) };
    let path = dir.join(file);
    let failed =
        |what: &str, e: io::Error| Err(format!("test file {} cannot be {what}: {e}; check dmesg", path.display()));
    let text = format!("{}\n", baton_host::clock::now());
    if let Err(e) = write(&path, &text) {
        return failed("written", e);
    }
    let mut back = String::new();
    match File::open(&path).and_then(|mut f| f.read_to_string(&mut back)) {
        Ok(_) if back == text => {}
        Ok(_) => return Err(format!("test file {} does not contain the data that was written", path.display())),
        Err(e) => return failed("read", e),
    }
    fs::remove_file(&path).or_else(|e| failed("removed", e))
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    let options = libc::O_NOFOLLOW | libc::O_CLOEXEC;
    // The owner of the directory may have put a link to another file here.
    fs::remove_file(path).ok();
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).custom_flags(options).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
