//! Diagnoses files that are not encoded as UTF-8, which TOML requires.

use std::path::Path;

use crate::parse::diagnostic::{ConfigError, Diagnostics};

/// Decodes a file as UTF-8. The error gives the location and a command that converts the file.
pub(crate) fn decode_utf8(file: &Path, bytes: Vec<u8>) -> Result<String, Box<ConfigError>> {
    let name = file.display();
    if let Some(detect_wide_encoding) = detect_wide_encoding(&bytes) {
        let mut m = Diagnostics::new("");
        let help = format!(
            "save the file as UTF-8, or convert it with `iconv -f {detect_wide_encoding} -t UTF-8 {name} >new.toml`"
        );
        m.error_without_span(
            format!("the file is encoded as {detect_wide_encoding} (called \"Unicode\" on Windows), not UTF-8"),
            help,
        );
        return Err(ConfigError::new(file, "", m.into_list()));
    }
    let error = match String::from_utf8(bytes) {
        Ok(decode_utf8) => return Ok(decode_utf8),
        Err(error) => error,
    };
    let valid = error.utf8_error().valid_up_to();
    let bytes = error.into_bytes();
    // Offsets in the lossy text are correct up to the first invalid byte, which is all the span
    // needs.
    let shown = String::from_utf8_lossy(&bytes);
    let byte = bytes.get(valid).copied().unwrap_or_default();
    let latin = char::from(byte);
    let mut m = Diagnostics::new(&shown);
    let what = if latin.is_alphabetic() { format!(" (\"{latin}\" in Latin-1)") } else { String::new() };
    let help = format!("save the file as UTF-8, or convert it with `iconv -f LATIN1 -t UTF-8 {name} >new.toml`");
    m.error(
        &(valid..valid + char::REPLACEMENT_CHARACTER.len_utf8()),
        format!("the file is not valid UTF-8: unexpected byte 0x{byte:02x}{what}"),
        help,
    );
    Err(ConfigError::new(file, &shown, m.into_list()))
}

/// Detects UTF-16 and UTF-32 from the first character, which is a byte order mark or ASCII.
pub(crate) fn detect_wide_encoding(bytes: &[u8]) -> Option<&'static str> {
    match *bytes.get(..4).unwrap_or(bytes) {
        [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => Some("UTF-32"),
        [a, 0, 0, 0] if a != 0 => Some("UTF-32LE"),
        [0, 0, 0, a] if a != 0 => Some("UTF-32BE"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Some("UTF-16"),
        [a, 0, b, 0] if a != 0 && b != 0 => Some("UTF-16LE"),
        [0, a, 0, b] if a != 0 && b != 0 => Some("UTF-16BE"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_encodings_are_reported_with_their_line() {
        let latin = decode_utf8(Path::new("x.toml"), b"a = 1\nb = \"B\xfcro\"\n".to_vec()).unwrap_err();
        assert_eq!(latin.diagnostics()[0].line, 2);
        assert!(latin.diagnostics()[0].message.contains("\"\u{fc}\" in Latin-1"), "{latin:#}");
        let utf16: Vec<u8> = "\u{feff}a = 1\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf16 = decode_utf8(Path::new("x.toml"), utf16).unwrap_err();
        assert!(utf16.diagnostics()[0].help.contains("iconv -f UTF-16"), "{utf16:#}");
        let detect_wide_encoding =
            |bytes: Vec<u8>| decode_utf8(Path::new("x.toml"), bytes).unwrap_err().diagnostics()[0].help.clone();
        let unmarked = detect_wide_encoding("a = 1\n".encode_utf16().flat_map(u16::to_le_bytes).collect());
        assert!(unmarked.contains("iconv -f UTF-16LE"), "{unmarked}");
        let widest = detect_wide_encoding("\u{feff}a = 1\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect());
        assert!(widest.contains("iconv -f UTF-32 "), "{widest}");
    }
}
