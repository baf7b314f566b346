//! Parses and formats memory sizes that consist of a number and a unit, such as "512MiB".

/// Each unit and its size in bytes, largest first.
const UNITS: [(&str, u64); 5] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Parses a size such as "512MiB", "4 GiB" or "65536B". Returns `None` for invalid input and on
/// overflow.
pub fn parse(text: &str) -> Option<u64> {
    let (number, scale) = UNITS.iter().find_map(|(unit, scale)| Some((text.strip_suffix(unit)?.trim_end(), *scale)))?;
    let digits = !number.is_empty() && number.len() <= 18 && number.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| number.parse::<u64>().ok()?.checked_mul(scale)).flatten()
}

/// Formats a size with the largest unit that leaves no fraction.
pub fn show(bytes: u64) -> String {
    let (unit, scale) = UNITS.iter().find(|(_, scale)| bytes > 0 && bytes.is_multiple_of(*scale)).unwrap_or(&("B", 1));
    format!("{}{unit}", bytes / scale)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_parse_and_round_trip() {
        for (text, bytes) in
            [("512MiB", 512 << 20), ("4 GiB", 4 << 30), ("0B", 0), ("65537B", 65_537), ("1TiB", 1 << 40)]
        {
            assert_eq!(parse(text), Some(bytes), "{text}");
            assert_eq!(parse(&show(bytes)), Some(bytes));
        }
        for bad in ["", "12", "MiB", "-1MiB", "1.5GiB", "1GB", "9999999999999999999B", "99999999999999999TiB"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }
}
