//! Validates `[[group.track]]`: weighted checks. A failing one lowers the node's score, but never
//! makes the node ineligible.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::{
    cluster::check_name,
    group::health_check::{Check, FALL, INTERVAL, RISE, Scope, read_count, read_probe, read_times, read_user},
    parse::{
        diagnostic::Diagnostics,
        raw::SCORE_MAX,
        reader::{Located, Table},
    },
};

/// A weighted check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Track {
    /// The name, which is unique within the group.
    pub name: String,
    /// The check, which runs one attempt per interval.
    pub check: Check,
    /// The score that a node loses while the check fails there.
    pub weight: i64,
    /// The number of consecutive successes after which the check passes again.
    pub rise: u32,
    /// The number of consecutive failures after which the check fails.
    pub fall: u32,
}

/// `[[group.track]]`
#[derive(Debug)]
pub(crate) struct RawTrack {
    pub(crate) span: std::ops::Range<usize>,
    name: Option<Located<String>>,
    track: Option<Track>,
}

impl RawTrack {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let name =
            t.required(m, "name", "give the check a name that is unique in the group, such as `name = \"uplink\"`");
        let probe = read_probe(&mut t, m);
        let user = read_user(&mut t, probe.as_ref(), m);
        let (interval_ns, timeout_ns) = read_times(&mut t, INTERVAL, m);
        let weight = t.integer(m, "weight", 1, SCORE_MAX);
        if t.any("weight").is_none() {
            let help = "set how much a node's score drops while the check fails, such as `weight = 200`; a weight \
                above `stickiness` moves the group";
            t.missing(m, "weight", help);
        }
        let rise = read_count(&mut t, "rise", m).unwrap_or(RISE);
        let fall = read_count(&mut t, "fall", m).unwrap_or(FALL);
        let span = t.span().clone();
        t.finish(m);
        let track = name.as_ref().zip(probe).zip(weight).map(|((name, probe), weight)| Track {
            name: name.value.clone(),
            check: Check {
                probe,
                fall: 1,
                rise: RISE,
                interval_ns,
                has_monitor_interval: false,
                timeout_ns,
                scope: Scope::Node,
                user,
            },
            weight: weight.value,
            rise,
            fall,
        });
        Self { span, name, track }
    }
}

/// Validates the weighted checks of one group.
pub(crate) fn check(raw: &[RawTrack], m: &mut Diagnostics<'_>) -> Vec<Track> {
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for name in raw.iter().filter_map(|r| r.name.as_ref()) {
        check_name(name, "check name", m);
        if !seen.insert(&name.value) {
            let message = format!("duplicate check name \"{}\"", name.value);
            m.error(&name.span, message, "use a unique name");
        }
    }
    raw.iter().filter_map(|r| r.track.clone()).collect()
}
