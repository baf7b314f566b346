//! Reads input files and detects their encoding.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use thiserror::Error;

/// The maximum size of an input file.
pub const BYTES_MAX: u64 = 4 << 20;
/// The number of leading bytes used to detect the encoding.
const SAMPLE_BYTES: usize = 4_096;

/// The reason why an input cannot be imported.
#[derive(Debug, Error)]
pub enum ImportError {
    #[error("cannot read {}", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{} is larger than 4 MiB; check that it is the configuration file", .0.display())]
    TooLarge(PathBuf),
    #[error("{} is not a text file; specify the configuration file, not an archive or a binary", .0.display())]
    NotText(PathBuf),
    /// The input is text, but not a supported configuration.
    #[error("{0}")]
    Other(String),
}

/// Reads a file or pipe named on the command line; `-` is standard input.
pub fn read(path: &Path) -> Result<String, ImportError> {
    if path == Path::new("-") {
        return text(path, io::stdin().lock());
    }
    text(path, File::open(path).map_err(|error| ImportError::Unreadable(path.to_owned(), error))?)
}

/// Reads a file that another file refers to. Only regular files are accepted, because a pipe might
/// never end.
pub(crate) fn read_included(path: &Path) -> Result<String, ImportError> {
    let unreadable = |error| ImportError::Unreadable(path.to_owned(), error);
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(unreadable(io::Error::other("not a regular file")));
    }
    text(path, File::open(path).map_err(unreadable)?)
}

fn text(path: &Path, from: impl Read) -> Result<String, ImportError> {
    let mut bytes = Vec::new();
    from.take(BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| ImportError::Unreadable(path.to_owned(), error))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(ImportError::TooLarge(path.to_owned()));
    }
    decode(bytes).ok_or_else(|| ImportError::NotText(path.to_owned()))
}

/// Decodes bytes into text with `\n` line endings. Returns `None` for binary data.
pub(crate) fn decode(bytes: Vec<u8>) -> Option<String> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => decode_utf8_or_latin1(rest.to_vec())?,
        _ if zeros(&bytes, 1) => utf16(&bytes, u16::from_le_bytes),
        _ if zeros(&bytes, 0) => utf16(&bytes, u16::from_be_bytes),
        _ => decode_utf8_or_latin1(bytes)?,
    };
    let odd = |c: &char| c.is_control() && !c.is_whitespace() && *c < '\u{7f}';
    let sample = || text.chars().take(SAMPLE_BYTES);
    if sample().filter(odd).count() * 20 > sample().count() {
        return None;
    }
    Some(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Decodes UTF-8, falling back to Latin-1. Non-ASCII text is mostly in comments, so the exact
/// legacy encoding does not matter.
fn decode_utf8_or_latin1(bytes: Vec<u8>) -> Option<String> {
    if bytes.contains(&0) {
        return None;
    }
    Some(String::from_utf8(bytes).unwrap_or_else(|error| error.into_bytes().into_iter().map(char::from).collect()))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units = bytes.as_chunks().0.iter().copied().map(unit);
    char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

/// Returns whether nearly every second byte is zero, as in UTF-16 without a byte order mark.
fn zeros(bytes: &[u8], first: usize) -> bool {
    let sample = &bytes[..bytes.len().min(SAMPLE_BYTES)];
    let half = sample.len() / 2;
    let zeros = |from: usize| sample.iter().skip(from).step_by(2).filter(|b| **b == 0).count();
    half > 1 && zeros(first) * 10 > half * 7 && zeros(1 - first) * 10 < half
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let text = "router_id Büro\nstate MASTER\n";
        let units: Vec<u16> = text.encode_utf16().collect();
        let le: Vec<u8> = units.iter().flat_map(|u| u.to_le_bytes()).collect();
        let be: Vec<u8> = units.iter().flat_map(|u| u.to_be_bytes()).collect();
        let latin: Vec<u8> = text.chars().map(|c| u8::try_from(u32::from(c)).expect("Latin-1")).collect();
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            marked(&[0xef, 0xbb, 0xbf], text.as_bytes()),
            marked(&[0xff, 0xfe], &le),
            marked(&[0xfe, 0xff], &be),
            le,
            be,
            latin,
        ] {
            assert_eq!(decode(bytes.clone()).as_deref(), Some(text), "{bytes:?}");
        }
    }

    #[test]
    fn binary_input_is_rejected() {
        assert_eq!(decode(b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec()), None);
        assert_eq!(decode((0..=255).collect()), None);
        assert_eq!(decode(vec![1, 2, 3, 4, b'a']), None);
    }
}
