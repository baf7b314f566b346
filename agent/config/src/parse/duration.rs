//! Parses and formats durations: Baton's syntax, such as "10ms", the syntax of Pacemaker and OCF
//! agents, and the forms that are shown to people.

use baton_types::ids::Nanos;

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

/// Parses the value of a command-line option, which must be positive.
///
/// # Errors
/// Returns a description of the expected syntax.
pub fn parse_positive(text: &str) -> Result<Nanos, &'static str> {
    parse(text).filter(|nanos| *nanos > 0).ok_or("expected a positive duration with a unit, such as 10s, 500ms or 2h")
}

/// Parses a duration of Pacemaker or an OCF agent into milliseconds. A plain number means seconds.
/// ISO 8601 durations are supported if they have only one component, such as `PT30S`.
pub fn parse_pacemaker_ms(text: &str) -> Option<u64> {
    let text = text.trim();
    let text = text.strip_prefix("PT").unwrap_or(text);
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let scale = match unit.trim().to_ascii_lowercase().as_str() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1_000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(scale)
}

/// Formats milliseconds for a generated configuration, clamped to the range that the key accepts.
pub fn setting(ms: u64, (low, high): (u64, u64)) -> String {
    let ms = ms.clamp(low, high);
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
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
    show_truncated(nanos, 1_000)
}

/// Formats a duration like [`show`], rounded down to a multiple of `step`.
pub fn show_truncated(nanos: Nanos, step: Nanos) -> String {
    show(nanos / step * step)
}

/// Formats a duration like [`show`], rounded to the nearest multiple of `step`.
pub fn show_rounded(nanos: Nanos, step: Nanos) -> String {
    show(round(nanos, step))
}

/// Formats a duration like [`show`], but whole minutes as "30 minutes".
pub fn show_minutes(nanos: Nanos) -> String {
    const MINUTE: Nanos = 60_000_000_000;
    if nanos > MINUTE && nanos.is_multiple_of(MINUTE) { format!("{} minutes", nanos / MINUTE) } else { show(nanos) }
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

/// Formats a measured duration like [`brief`], with two significant digits.
pub fn rough(nanos: Nanos) -> String {
    brief(round(nanos, 10u64.pow(nanos.max(10).ilog10() - 1)))
}

/// Formats a long duration in its two largest units: "1m 5s", "2d 2h".
pub fn age(nanos: Nanos) -> String {
    let seconds = nanos / 1_000_000_000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h {}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

const fn round(nanos: Nanos, step: Nanos) -> Nanos {
    nanos.saturating_add(step / 2) / step * step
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
    fn an_option_must_be_positive_and_have_a_unit() {
        assert_eq!(parse_positive("2s"), Ok(2_000_000_000));
        assert!(["2", "0s", "soon"].iter().all(|text| parse_positive(text).is_err()));
    }

    #[test]
    fn pacemaker_durations_are_parsed_in_all_units() {
        let valid = ["20", " 30 s ", "250ms", "7msec", "3min", "1h", "2HR", "0", "PT2M"];
        assert_eq!(
            valid.map(parse_pacemaker_ms),
            [20_000, 30_000, 250, 7, 180_000, 3_600_000, 7_200_000, 0, 120_000].map(Some)
        );
        for text in ["", "soon", "5 weeks", "-1", "1.5s", "5µs", "99999999999999999999", "18446744073709551615h"] {
            assert_eq!(parse_pacemaker_ms(text), None, "{text}");
        }
    }

    #[test]
    fn settings_are_clamped_and_have_no_fraction() {
        assert_eq!([0, 1_500, 2_000, u64::MAX].map(|ms| setting(ms, (10, 60_000))), ["10ms", "1500ms", "2s", "60s"]);
    }

    #[test]
    fn rounding_does_not_overflow() {
        assert_eq!([25_449, 0, 999].map(rough), ["25 µs", "0", "1 µs"]);
        assert_eq!([show_rounded(1_250_000, 100_000), show_truncated(1_250_000, 100_000)], ["1.3ms", "1.2ms"]);
        assert_eq!([show_rounded(Nanos::MAX, 100_000), rough(Nanos::MAX)], ["18446744073.709s", "300000000 min 0 s"]);
    }

    #[test]
    fn long_durations_use_larger_units() {
        const SECOND: Nanos = 1_000_000_000;
        assert_eq!([5, 65, 7_260, 180_000].map(|seconds| age(seconds * SECOND)), ["5s", "1m 5s", "2h 1m", "2d 2h"]);
        assert_eq!([60, 90, 1_800].map(|seconds| show_minutes(seconds * SECOND)), ["60s", "90s", "30 minutes"]);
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
