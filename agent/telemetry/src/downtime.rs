//! How events store and show a downtime that may not be known exactly.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use baton_config::duration::brief;
use baton_protocol::service::Downtime;
use baton_types::{ids::Nanos, time::nanos};

/// A shorter lower bound of an unknown downtime is not shown. It is only the time that the group took
/// to start, and would be mistaken for an estimate.
const SHOWN_BOUND_MIN: Duration = Duration::from_secs(1);

/// The limits of a downtime that was not measured from its beginning to its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DowntimeBounds {
    pub at_least_ns: Nanos,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_most_ns: Option<Nanos>,
}

/// Returns the fields `downtime_ns` and `downtime_bounds` of an event.
pub(crate) fn to_fields(downtime: Downtime) -> (Option<Nanos>, Option<DowntimeBounds>) {
    let bounds = DowntimeBounds { at_least_ns: nanos(downtime.at_least()), at_most_ns: downtime.at_most().map(nanos) };
    match downtime {
        Downtime::Measured(length) => (Some(nanos(length)), None),
        // A reader that ignores the bounds would take a zero for "no downtime".
        Downtime::SinceDetection(Duration::ZERO) | Downtime::Unknown { .. } => (None, Some(bounds)),
        Downtime::SinceDetection(length) => (Some(nanos(length)), Some(bounds)),
    }
}

pub(crate) fn from_fields(downtime_ns: Option<Nanos>, bounds: Option<DowntimeBounds>) -> Option<Downtime> {
    match (downtime_ns.map(Duration::from_nanos), bounds) {
        (None, None) => None,
        (Some(length), None) => Some(Downtime::Measured(length)),
        (Some(length), Some(_)) => Some(Downtime::SinceDetection(length)),
        (None, Some(bounds)) => Some(Downtime::Unknown {
            at_least: Duration::from_nanos(bounds.at_least_ns),
            at_most: bounds.at_most_ns.map(Duration::from_nanos),
        }),
    }
}

/// Returns the words that follow "downtime".
pub(crate) fn describe(downtime: Downtime) -> String {
    let show = |length| brief(nanos(length));
    match downtime {
        Downtime::Measured(length) => show(length),
        Downtime::SinceDetection(length) => format!("at least {}", show(length)),
        Downtime::Unknown { at_least, at_most } => match (at_least >= SHOWN_BOUND_MIN, at_most) {
            (false, None) => "unknown".to_owned(),
            (true, None) => format!("unknown (at least {})", show(at_least)),
            (false, Some(at_most)) => format!("unknown (at most {})", show(at_most)),
            (true, Some(at_most)) => format!("unknown (between {} and {})", show(at_least), show(at_most)),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_is_never_stored_or_shown_as_a_measurement() {
        let ms = Duration::from_millis;
        let unknown =
            |at_least, at_most: Option<u64>| Downtime::Unknown { at_least: ms(at_least), at_most: at_most.map(ms) };
        for (downtime, expected_ns, text) in [
            (Downtime::Measured(ms(66)), Some(66_000_000), "66 ms"),
            (Downtime::SinceDetection(ms(3)), Some(3_000_000), "at least 3 ms"),
            (Downtime::SinceDetection(ms(0)), None, "unknown"),
            (unknown(22, None), None, "unknown"),
            (unknown(8_000, None), None, "unknown (at least 8 s)"),
            (unknown(22, Some(6_000)), None, "unknown (at most 6 s)"),
            (unknown(2_000, Some(6_000)), None, "unknown (between 2 s and 6 s)"),
        ] {
            let (downtime_ns, bounds) = to_fields(downtime);
            assert_eq!(downtime_ns, expected_ns);
            assert_eq!(describe(from_fields(downtime_ns, bounds).unwrap()), text);
        }
    }
}
