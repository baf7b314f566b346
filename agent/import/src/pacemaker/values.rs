//! Parsers for Pacemaker's scores, booleans and durations.

/// Pacemaker's INFINITY, which is also Baton's highest score.
pub(super) const INFINITY: i64 = 1_000_000;

/// Parses a score, which is a number or an infinity.
pub(super) fn score(text: &str) -> Option<i64> {
    match text.trim().trim_start_matches('+') {
        "INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        number => number.parse::<i64>().ok().map(|n| n.clamp(-INFINITY, INFINITY)),
    }
}

/// Adds scores as Pacemaker does: -INFINITY outweighs everything, and INFINITY any finite score.
pub(super) fn add_scores(a: i64, b: i64) -> i64 {
    match (a.min(b), a.max(b)) {
        (low, _) if low == -INFINITY => -INFINITY,
        (_, INFINITY) => INFINITY,
        _ => (a + b).clamp(-INFINITY, INFINITY),
    }
}

/// Returns whether Pacemaker interprets `text` as true.
pub(super) fn is_true(text: &str) -> bool {
    ["true", "on", "yes", "y", "1"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Parses a duration into milliseconds. A plain number means seconds. ISO 8601 durations are
/// supported if they have only one component, such as `PT30S`.
pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let text = text.trim();
    let text = text.strip_prefix("PT").unwrap_or(text);
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().ok()?;
    let unit = match text[digits..].trim().to_ascii_lowercase().as_str() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1_000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    number.checked_mul(unit)
}

/// Formats a duration, clamped to a range.
pub(super) fn duration(ms: u64, (low, high): (u64, u64)) -> String {
    let ms = ms.clamp(low, high);
    if ms.is_multiple_of(1_000) { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_in_all_units() {
        for (text, ms) in [
            ("20", 20_000),
            ("30s", 30_000),
            ("250ms", 250),
            ("3min", 180_000),
            ("1h", 3_600_000),
            ("0", 0),
            ("PT2M", 120_000),
        ] {
            assert_eq!(milliseconds(text), Some(ms), "{text}");
        }
        for text in ["", "soon", "5 weeks", "-1", "99999999999999999999"] {
            assert_eq!(milliseconds(text), None, "{text}");
        }
    }
}
