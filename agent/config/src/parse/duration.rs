//! Parses and formats durations that consist of a number and a unit, such as "10ms".

use baton_cluster::ids::Nanos;

/// Each unit in nanoseconds. Two-letter units come first, so that "ms" is not matched as "s".
const UNITS: [(&str, u64); 6] = [
    ("ns", 1),
    ("us", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses a duration such as "10ms", "1.5ms", "500us", "2s", "5m" or "1h". Returns `None` for
/// invalid input and on overflow.
pub fn parse(text: &str) -> Option<Nanos> {
    let (number, scale) = UNITS.iter().find_map(|(unit, scale)| Some((text.strip_suffix(unit)?.trim_end(), *scale)))?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let digits = |s: &str| !s.is_empty() && s.len() <= 18 && s.bytes().all(|b| b.is_ascii_digit());
    if !digits(whole) || !digits(fraction) {
        return None;
    }
    let fraction_scale = 10u64.pow(u32::try_from(fraction.len()).ok()?);
    let below = u128::from(fraction.parse::<u64>().ok()?) * u128::from(scale) / u128::from(fraction_scale);
    whole.parse::<u64>().ok()?.checked_mul(scale)?.checked_add(u64::try_from(below).ok()?)
}

/// Formats a duration in the largest suitable unit: "10ms", "1.5ms", "42us".
pub fn show(nanos: Nanos) -> String {
    let (unit, scale) = match nanos {
        0..1_000 => ("ns", 1),
        1_000..1_000_000 => ("us", 1_000),
        1_000_000..1_000_000_000 => ("ms", 1_000_000),
        _ => ("s", 1_000_000_000),
    };
    let (whole, rest) = (nanos / scale, nanos % scale);
    let thousandths = if scale == 1 { 0 } else { rest * 1_000 / scale };
    match thousandths {
        0 => format!("{whole}{unit}"),
        t => format!("{whole}.{}{unit}", format!("{t:03}").trim_end_matches('0')),
    }
}

/// Formats a measured duration like [`show`], truncated to whole microseconds.
pub fn show_micros(nanos: Nanos) -> String {
    show(nanos / 1_000 * 1_000)
}

/// Formats a measured duration with three significant digits: "65.5 ms", "412 µs", "2 min 5 s".
pub fn brief(nanos: Nanos) -> String {
    let (unit, scale) = match nanos {
        0 => return "0".to_owned(),
        1..1_000 => return "<1 µs".to_owned(),
        1_000..999_500 => ("µs", 1e3),
        999_500..999_500_000 => ("ms", 1e6),
        999_500_000..60_000_000_000 => ("s", 1e9),
        _ => {
            let seconds = nanos / 1_000_000_000;
            return format!("{} min {} s", seconds / 60, seconds % 60);
        }
    };
    let value = nanos as f64 / scale;
    let decimals = if value < 9.995 { 2 } else { usize::from(value < 99.95) };
    let text = format!("{value:.decimals$}");
    let text = if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    format!("{text} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_with_units() {
        assert_eq!(parse("10ms"), Some(10_000_000));
        assert_eq!(parse("1.5ms"), Some(1_500_000));
        assert_eq!(parse("500us"), Some(500_000));
        assert_eq!(parse("2 s"), Some(2_000_000_000));
        assert_eq!(parse("10m"), Some(600_000_000_000));
        assert_eq!(parse("1.5h"), Some(5_400_000_000_000));
        for bad in
            ["", "10", "ms", "-1ms", "1.ms", ".5ms", "10d", "1e3ms", "99999999999999999999s", "18446744073709551615s"]
        {
            assert_eq!(parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn brief_shows_three_significant_digits() {
        for (nanos, text) in [
            (0, "0"),
            (700, "<1 µs"),
            (1_234, "1.23 µs"),
            (412_345, "412 µs"),
            (999_700, "1 ms"),
            (65_512_000, "65.5 ms"),
            (100_000_000, "100 ms"),
            (2_500_000_000, "2.5 s"),
            (125_000_000_000, "2 min 5 s"),
        ] {
            assert_eq!(brief(nanos), text);
        }
    }

    #[test]
    fn show_and_parse_round_trip() {
        for n in [0, 7, 999, 1_500, 42_000, 1_500_000, 10_000_000, 2_000_000_000, 61_001_000_000] {
            assert_eq!(parse(&show(n)), Some(n), "{}", show(n));
        }
    }
}
