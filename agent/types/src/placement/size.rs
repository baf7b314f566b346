//! Parses memory sizes such as "4GiB", and numbers with up to three decimals.

/// The binary units, each with its power of two.
const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// Parses a size such as "4GiB" or "1.5 GiB" into bytes. Returns `None` for invalid text, a
/// fraction of a byte, or an overflow. Decimal units are rejected, because "4GB" is ambiguous.
pub fn parse(text: &str) -> Option<u64> {
    let (number, shift) = UNITS.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?.trim_end(), *shift)))?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let digits = |s: &str| !s.is_empty() && s.len() <= 12 && s.bytes().all(|b| b.is_ascii_digit());
    if !digits(whole) || !digits(fraction) {
        return None;
    }
    let scale = 10u128.pow(u32::try_from(fraction.len()).ok()?);
    let parts = whole.parse::<u128>().ok()? * scale + fraction.parse::<u128>().ok()?;
    let bytes = parts << shift;
    if bytes.is_multiple_of(scale) { u64::try_from(bytes / scale).ok() } else { None }
}

/// Parses a number such as "2" or "1.25" into thousandths. Returns `None` for invalid text or more
/// than three decimals.
pub fn thousandths(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |s: &str, most: usize| !s.is_empty() && s.len() <= most && s.bytes().all(|b| b.is_ascii_digit());
    if !digits(whole, 9) || !digits(fraction, 3) {
        return None;
    }
    let below = fraction.parse::<u64>().ok()? * 10u64.pow(3 - u32::try_from(fraction.len()).ok()?);
    Some(whole.parse::<u64>().ok()? * 1_000 + below)
}

/// Formats thousandths, for example 1500 as "1.5".
pub fn show_thousandths(n: u64) -> String {
    let text = format!("{}.{:03}", n / 1_000, n % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Formats a size such as "4GiB", with the largest unit that shows it exactly.
pub fn show_bytes(n: u64) -> String {
    let unit = UNITS.into_iter().find(|(_, shift)| n != 0 && n.is_multiple_of(1 << shift));
    unit.map_or_else(|| format!("{n}B"), |(unit, shift)| format!("{}{unit}", n >> shift))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_units_are_parsed_and_invalid_sizes_rejected() {
        assert_eq!(parse("4GiB"), Some(4 << 30));
        assert_eq!(parse("1.5 GiB"), Some(3 << 29));
        assert_eq!(parse("512MiB"), Some(512 << 20));
        assert_eq!(parse("0KiB"), Some(0));
        assert_eq!(parse("16383TiB"), Some(16_383 << 40));
        for bad in ["", "4", "GiB", "4GB", "4G", "4gib", "-1GiB", ".5GiB", "1.GiB", "1e3MiB", "16777216TiB", "0.3KiB"] {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn decimals_are_exact() {
        for (text, value) in [("2", 2_000), ("0.5", 500), ("1.25", 1_250), ("2.0", 2_000), ("0.001", 1)] {
            assert_eq!(thousandths(text), Some(value), "{text}");
        }
        for bad in ["", "-1", "1.", ".5", "0.0001", "1e3", "inf", "9999999999", "+2"] {
            assert_eq!(thousandths(bad), None, "{bad:?}");
        }
    }
}
