//! Validates `[[group.track]]`: weighted checks. A failing one lowers the node's score, but never
//! makes the node ineligible.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::node_named;
use crate::{
    cluster::check_name,
    group::health_check::{Check, FALL, INTERVAL, Probe, RISE, Scope, read_count, read_probe, read_times, read_user},
    model::Voter,
    parse::{
        diagnostic::Diagnostics,
        raw::SCORE_MAX,
        reader::{Located, Table},
        values::absolute,
    },
};
use baton_types::ids::VoterId;

/// A weighted check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Track {
    /// The name, which is unique within the group.
    pub name: String,
    /// The check, which runs one attempt per interval.
    pub check: Check,
    /// The score that a node loses while the check fails there, or the most that a score file can
    /// add or subtract.
    pub weight: i64,
    /// For a `score_file`, which the probe names: the factor by which its number is added to the score.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub score_factor: Option<i64>,
    /// The nodes that run the check, or none for all of the group's nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<VoterId>,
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
    nodes: Vec<Located<String>>,
    track: Option<Track>,
}

impl Track {
    pub fn runs_on(&self, node: VoterId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }
}

impl RawTrack {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let name =
            t.required(m, "name", "give the check a name that is unique in the group, such as `name = \"uplink\"`");
        let score_file = t.string(m, "score_file").map(|path| absolute(&path, "score_file", "/run/score", m));
        let score_factor =
            score_file.as_ref().map(|_| t.integer(m, "weight", -SCORE_MAX, SCORE_MAX).map_or(1, |weight| weight.value));
        let (interval_ns, timeout_ns) = read_times(&mut t, INTERVAL, m);
        let (probe, user, weight, rise, fall) = if let Some(path) = score_file {
            (Some(Probe::File(path)), None, Some(SCORE_MAX), 1, 1)
        } else {
            let probe = read_probe(&mut t, m);
            let user = read_user(&mut t, probe.as_ref(), m);
            let weight = t.integer(m, "weight", 1, SCORE_MAX).map(|weight| weight.value);
            if t.any("weight").is_none() {
                let help = "set how much a node's score drops while the check fails, such as `weight = 200`; a weight \
                    above `stickiness` moves the group";
                t.missing(m, "weight", help);
            }
            let rise = read_count(&mut t, "rise", m).unwrap_or(RISE);
            (probe, user, weight, rise, read_count(&mut t, "fall", m).unwrap_or(FALL))
        };
        let nodes = t.strings(m, "nodes", "[\"lb1\"]").map(|list| list.value).unwrap_or_default();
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
            weight,
            score_factor,
            nodes: Vec::new(),
            rise,
            fall,
        });
        Self { span, name, nodes, track }
    }
}

/// Validates the weighted checks of one group.
pub(crate) fn check(raw: &[RawTrack], voters: &BTreeMap<VoterId, Voter>, m: &mut Diagnostics<'_>) -> Vec<Track> {
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for name in raw.iter().filter_map(|r| r.name.as_ref()) {
        check_name(name, "check name", m);
        if !seen.insert(&name.value) {
            let message = format!("duplicate check name \"{}\"", name.value);
            m.error(&name.span, message, "use a unique name");
        }
    }
    let complete = |r: &RawTrack| {
        let nodes = r.nodes.iter().filter_map(|name| Some(node_named(name, voters, m)?.id)).collect();
        Some(Track { nodes, ..r.track.clone()? })
    };
    raw.iter().filter_map(complete).collect()
}
