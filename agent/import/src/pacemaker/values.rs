//! Parsers for Pacemaker's scores and booleans.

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
