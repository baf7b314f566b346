//! The value of `baton events --since`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use baton_config::duration;
use baton_telemetry::timestamp;

const EXPECTED: &str = "expected an age (30m, 1h, 2d), a time in UTC (2026-01-31 or \"2026-01-31 12:30\"), \
    or an event number (12 for lb1#12)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Since {
    /// This member's events after the one with this sequence number.
    Number(u64),
    /// The events at this time or later.
    Time(SystemTime),
}

pub(super) fn parse(text: &str) -> Result<Since, &'static str> {
    parse_at(text.trim(), SystemTime::now())
}

fn parse_at(text: &str, now: SystemTime) -> Result<Since, &'static str> {
    if let Ok(number) = text.parse() {
        return Ok(Since::Number(number));
    }
    if let Some(age) = parse_age(text) {
        return Ok(Since::Time(now.checked_sub(age).unwrap_or(UNIX_EPOCH)));
    }
    match timestamp::parse(text) {
        Some(time) if time > now => Err("this time is in the future; times are in UTC unless they have an offset"),
        Some(time) => Ok(Since::Time(time)),
        None => Err(EXPECTED),
    }
}

/// Accepts days in addition to the units of the configuration.
fn parse_age(text: &str) -> Option<Duration> {
    match text.strip_suffix('d') {
        Some(days) => Some(24 * Duration::from_nanos(duration::parse(&format!("{days}h"))?)),
        None => duration::parse(text).map(Duration::from_nanos),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2025-01-01 00:00:00 UTC.
    fn now() -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_735_689_600)
    }

    #[test]
    fn numbers_ages_and_times_are_accepted() {
        assert_eq!(parse_at("12", now()), Ok(Since::Number(12)));
        for (text, age_ms) in [
            ("90s", 90_000),
            ("1h", 3_600_000),
            ("1.5d", 129_600_000),
            ("2024-12-31", 86_400_000),
            ("2024-12-31 23:30", 1_800_000),
            ("2024-12-31T23:59:00", 60_000),
            ("2024-12-31 23:59:59.999Z", 1),
            ("2025-01-01T00:59:00+01:00", 60_000),
            ("2025-01-01 00:30 +0100", 1_800_000),
        ] {
            assert_eq!(parse_at(text, now()), Ok(Since::Time(now() - Duration::from_millis(age_ms))), "{text}");
        }
    }

    #[test]
    fn other_values_and_future_times_are_explained() {
        for text in ["", "d", "-1h", "1.5", "1hd", "yesterday", "2024-02-30", "24-12-31", "99999999999999999999d"] {
            assert_eq!(parse_at(text, now()), Err(EXPECTED), "{text}");
        }
        assert!(parse_at("2025-01-01 00:01", now()).unwrap_err().contains("future"));
    }
}
