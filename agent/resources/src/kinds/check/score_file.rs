//! Reads the number in the `score_file` of a `[[group.track]]`.

use std::{fs::File, io::Read as _, os::unix::fs::OpenOptionsExt as _, path::Path, time::Duration};

use tokio::time::timeout;

use baton_config::{Probe, Track};
use baton_host::tasks::spawn_blocking;

/// Only the start of the file is read.
const BYTES_MAX: u64 = 128;

/// Returns what the check's file adds to the score, or `None` if it is another kind of check.
///
/// # Errors
/// The file could not be read within the check's timeout.
pub async fn adjustment(track: &Track) -> Option<Result<i64, String>> {
    let (Probe::File(path), Some(factor)) = (&track.check.probe, track.score_factor) else { return None };
    let limit = Duration::from_nanos(track.check.timeout_ns);
    let file = path.clone();
    Some(match timeout(limit, spawn_blocking(move || read_number(&file))).await {
        Ok(Ok(number)) => Ok(number.saturating_mul(factor).clamp(-track.weight, track.weight)),
        _ => Err(format!("cannot read {} within {limit:?}", path.display())),
    })
}

/// Returns the integer at the start of a file. A file without one, or no file, counts as 0.
fn read_number(path: &Path) -> i64 {
    let mut bytes = Vec::new();
    // A FIFO would otherwise block the thread.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
    file.and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes)).ok();
    let text = String::from_utf8_lossy(&bytes);
    let text = text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let (sign, digits) = text.strip_prefix('-').map_or((1, text.trim_start_matches('+')), |digits| (-1, digits));
    let digits = digits.chars().map_while(|c| c.to_digit(10));
    sign * digits.fold(0_i64, |number, digit| number.saturating_mul(10).saturating_add(digit.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leading_integer_counts_and_anything_else_is_zero() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("score");
        assert_eq!(read_number(&path), 0);
        assert_eq!(read_number(dir.path()), 0);
        let huge = "9".repeat(1000);
        for (text, number) in [("-100\n", -100), (" +7 up\r\n", 7), ("2.9", 2), ("up", 0), ("", 0), (&huge, i64::MAX)] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(read_number(&path), number, "{text}");
        }
    }
}
