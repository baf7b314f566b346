//! The file that receives a command's output. It is append-only, private to its owner and limited
//! in size. Its directory may belong to the user that runs the command.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use rustix::fs::{Mode, OFlags};

use baton_host::{sanitize, secrets, trusted};

/// The size beyond which the file is rotated.
pub const BYTES_MAX: u64 = 4 << 20;
/// The number of bytes that a rotation keeps.
const KEPT_BYTES: u64 = 1 << 20;
/// The number of bytes that are read for an error message.
const TAIL_BYTES: u64 = 4 << 10;
/// The number of lines that an error message shows.
const TAIL_LINES: usize = 5;

#[derive(Clone, Debug)]
pub struct OutputFile {
    path: PathBuf,
}

impl OutputFile {
    /// Creates the handle without opening the file.
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens the file for appending, and returns it with its current length. A missing directory is
    /// created.
    pub fn open(&self) -> io::Result<(File, u64)> {
        self.rotate_if_full();
        let file = open(&self.path, OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)?;
        let length = file.metadata()?.len();
        Ok((file, length))
    }

    /// Truncates the file if it exceeds [`BYTES_MAX`], and keeps its end in `FILE.1`. Writers
    /// append, so they continue at the start. A failure is only logged.
    pub fn rotate_if_full(&self) {
        if fs::metadata(&self.path).is_ok_and(|m| m.is_file() && m.len() > BYTES_MAX)
            && let Err(error) = self.rotate()
        {
            tracing::warn!(log = %self.path.display(), %error, "cannot rotate output file");
        }
    }

    fn rotate(&self) -> io::Result<()> {
        let mut file = open(&self.path, OFlags::RDWR)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(KEPT_BYTES)))?;
        let mut kept = self.path.clone().into_os_string();
        kept.push(".1");
        let mut kept = open(Path::new(&kept), OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        io::copy(&mut (&mut file).take(KEPT_BYTES), &mut kept)?;
        file.set_len(0)
    }

    /// Returns the last lines written after offset `from`, joined into one line, or `None` if there
    /// are none.
    pub fn tail(&self, from: u64) -> Option<String> {
        let mut file = open(&self.path, OFlags::RDONLY).ok()?;
        let length = file.metadata().ok()?.len();
        // The file may have been rotated in the meantime.
        let from = if from > length { 0 } else { from };
        file.seek(SeekFrom::Start(from.max(length.saturating_sub(TAIL_BYTES)))).ok()?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
        last_lines(&bytes)
    }
}

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    trusted::open(path, flags, Mode::RUSR | Mode::WUSR)
}

/// Joins the last lines of a text into one line, without secrets and control characters.
pub fn last_lines(bytes: &[u8]) -> Option<String> {
    let text = sanitize::strip_controls(&String::from_utf8_lossy(bytes)).replace('\t', " ");
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let last = lines.get(lines.len().saturating_sub(TAIL_LINES)..).unwrap_or_default();
    (!last.is_empty()).then(|| last.iter().map(|line| secrets::redact_text(line)).collect::<Vec<_>>().join(" | "))
}

/// Returns the end of a command's output for an error message.
pub fn summarize(output: &str) -> String {
    last_lines(output.as_bytes()).unwrap_or_else(|| "no output".to_owned())
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn the_last_lines_since_a_point_are_shown() {
        let dir = tempfile::tempdir().unwrap();
        let output = OutputFile::new(dir.path().join("below/out.log"));
        let (mut file, start) = output.open().unwrap();
        assert_eq!((start, output.tail(0)), (0, None));
        assert_eq!(fs::metadata(output.path()).unwrap().permissions().mode() & 0o777, 0o600);
        file.write_all(b"old\n").unwrap();
        let (mut file, start) = output.open().unwrap();
        assert_eq!(output.tail(start), None);
        for n in 0..9 {
            writeln!(file, "  line {n}\u{1b}[0m\n").unwrap();
        }
        assert_eq!(output.tail(start).unwrap(), "line 4 | line 5 | line 6 | line 7 | line 8");
    }

    #[test]
    fn symlink_owned_by_another_user_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (secret, log) = (dir.path().join("secret"), dir.path().join("log"));
        fs::write(&secret, vec![b's'; 5 << 20]).unwrap();
        std::os::unix::fs::symlink(&secret, &log).unwrap();
        std::os::unix::fs::lchown(&log, Some(1), Some(1)).unwrap();
        let output = OutputFile::new(log);
        let error = output.open().unwrap_err().to_string();
        assert!(error.contains("log is a symbolic link owned by user 1"), "{error}");
        assert_eq!((output.tail(0), fs::metadata(&secret).unwrap().len()), (None, 5 << 20));
    }

    #[test]
    fn full_file_is_rotated_and_its_tail_kept() {
        let dir = tempfile::tempdir().unwrap();
        let output = OutputFile::new(dir.path().join("out.log"));
        let (mut file, _) = output.open().unwrap();
        let line = [b'x'; 1023].into_iter().chain(*b"\n").collect::<Vec<u8>>();
        for _ in 0..=BYTES_MAX / 1024 {
            file.write_all(&line).unwrap();
        }
        file.write_all(b"the end\n").unwrap();
        output.rotate_if_full();
        assert_eq!(fs::metadata(output.path()).unwrap().len(), 0);
        let kept = fs::read(dir.path().join("out.log.1")).unwrap();
        assert!(kept.len() as u64 == KEPT_BYTES && kept.ends_with(b"\nthe end\n"));
        file.write_all(b"on\n").unwrap();
        assert_eq!(fs::read(output.path()).unwrap(), b"on\n");
        assert_eq!(output.tail(99).unwrap(), "on", "the file is shorter after the rotation");
    }
}
