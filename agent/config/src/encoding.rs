//! Files that editors saved in another encoding than TOML's, which is UTF-8.

use std::path::Path;

use super::diagnostic::{ConfigError, Mistakes};

/// The text of a file, or where it is none and how to make it one.
pub(super) fn text(file: &Path, bytes: Vec<u8>) -> Result<String, Box<ConfigError>> {
    let name = file.display();
    if let Some(wide) = wide(&bytes) {
        let mut m = Mistakes::new("");
        let help = format!("save the file as UTF-8, or convert it with `iconv -f {wide} -t UTF-8 {name} >new.toml`");
        m.error_nowhere(format!("the file is encoded as {wide} (called \"Unicode\" on Windows), not UTF-8"), help);
        return Err(ConfigError::new(file, "", m.into_list()));
    }
    let error = match String::from_utf8(bytes) {
        Ok(text) => return Ok(text),
        Err(error) => error,
    };
    let valid = error.utf8_error().valid_up_to();
    let bytes = error.into_bytes();
    // Places in what is shown are right up to the first such character, and it stands in its line.
    let shown = String::from_utf8_lossy(&bytes);
    let byte = bytes.get(valid).copied().unwrap_or_default();
    let latin = char::from(byte);
    let mut m = Mistakes::new(&shown);
    let what = if latin.is_alphabetic() { format!(" (\"{latin}\" in Latin-1)") } else { String::new() };
    let help = format!("save the file as UTF-8, or convert it with `iconv -f LATIN1 -t UTF-8 {name} >new.toml`");
    m.error(
        &(valid..valid + char::REPLACEMENT_CHARACTER.len_utf8()),
        format!("the file is not valid UTF-8: unexpected byte 0x{byte:02x}{what}"),
        help,
    );
    Err(ConfigError::new(file, &shown, m.into_list()))
}

/// The encoding of a text whose characters take two or four bytes: by its first character, which is a mark or one of ASCII.
fn wide(bytes: &[u8]) -> Option<&'static str> {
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
    fn another_encoding_is_named_with_its_line() {
        let latin = text(Path::new("x.toml"), b"a = 1\nb = \"B\xfcro\"\n".to_vec()).unwrap_err();
        assert_eq!(latin.mistakes()[0].line, 2);
        assert!(latin.mistakes()[0].message.contains("\"\u{fc}\" in Latin-1"), "{latin:#}");
        let utf16: Vec<u8> = "\u{feff}a = 1\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf16 = text(Path::new("x.toml"), utf16).unwrap_err();
        assert!(utf16.mistakes()[0].help.contains("iconv -f UTF-16"), "{utf16:#}");
        let wide = |bytes: Vec<u8>| text(Path::new("x.toml"), bytes).unwrap_err().mistakes()[0].help.clone();
        let unmarked = wide("a = 1\n".encode_utf16().flat_map(u16::to_le_bytes).collect());
        assert!(unmarked.contains("iconv -f UTF-16LE"), "{unmarked}");
        let widest = wide("\u{feff}a = 1\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect());
        assert!(widest.contains("iconv -f UTF-32 "), "{widest}");
    }
}
