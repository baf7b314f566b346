//! Formats and parses wall-clock times in UTC.

use std::time::{Duration, SystemTime};

use baton_types::time::WallTime;
use chrono::{DateTime, NaiveDateTime, Utc};

/// Formats nanoseconds since the Unix epoch as `2026-01-31 12:34:56.789Z`.
pub fn format_millis(nanos: u64) -> String {
    utc(nanos).format("%Y-%m-%d %H:%M:%S%.3fZ").to_string()
}

/// Formats a time as `2026-01-31 12:34Z`.
pub fn format_minute(time: WallTime) -> String {
    utc(time.as_unix_seconds().saturating_mul(1_000_000_000)).format("%Y-%m-%d %H:%MZ").to_string()
}

/// Parses a date since 1970 with an optional time, such as `2026-01-31 12:34`. The time is in UTC
/// unless it has an offset.
pub fn parse(text: &str) -> Option<SystemTime> {
    let (date, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00"));
    let text = format!("{date} {time}");
    let parsed = ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"].into_iter().find_map(|format| parse_as(&text, format))?;
    if parsed < DateTime::UNIX_EPOCH { None } else { Some(parsed.into()) }
}

fn parse_as(text: &str, format: &str) -> Option<DateTime<Utc>> {
    if let Ok(time) = NaiveDateTime::parse_from_str(text, format) {
        return Some(time.and_utc());
    }
    Some(DateTime::parse_from_str(text, &format!("{format} %#z")).ok()?.to_utc())
}

fn utc(nanos: u64) -> DateTime<Utc> {
    // The addition cannot overflow: `u64::MAX` nanoseconds is in the year 2554.
    DateTime::UNIX_EPOCH + Duration::from_nanos(nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_in_utc() {
        assert_eq!(format_millis(0), "1970-01-01 00:00:00.000Z");
        assert_eq!(format_minute(WallTime::from_unix_seconds(951_782_459)), "2000-02-29 00:00Z");
        assert_eq!(format_millis(951_782_400_000_000_000), "2000-02-29 00:00:00.000Z");
        assert_eq!(format_millis(1_735_689_599_999_000_000), "2024-12-31 23:59:59.999Z");
        assert_eq!(format_millis(4_107_542_400_000_000_000), "2100-03-01 00:00:00.000Z");
        assert_eq!(format_millis(u64::MAX), "2554-07-21 23:34:33.709Z");
        assert_eq!(format_minute(WallTime::from_unix_seconds(u64::MAX)), "2554-07-21 23:34Z");
    }
}
