//! Compares the measurements of a drill with what the status had promised.

use serde::Serialize;

use crate::terminal;
use baton_config::duration;
use baton_rollout::drill::{Measurement, Target};
use baton_types::ids::{MILLISECOND, Nanos};

/// The status promises when a failover begins. Committing it, announcing the VIP and the client's next probe
/// may take this much longer.
const ALLOWANCE: Nanos = 100 * MILLISECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum Part {
    Move,
    Pause,
    Crash,
}

impl Part {
    pub const ALL: [Self; 3] = [Self::Move, Self::Pause, Self::Crash];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Pause => "pause",
            Self::Crash => "crash",
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Promise {
    pub no_response_ns: Option<Nanos>,
    pub keeps_connections: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Ok,
    Slow,
    BrokeConnections,
    NotServed,
    TwoNodesAnswered,
}

impl Verdict {
    fn of(seen: &Measurement, promised: Promise) -> Self {
        if seen.two_nodes_answered == Some(true) {
            Self::TwoNodesAnswered
        } else if !seen.responds {
            Self::NotServed
        } else if promised.keeps_connections && seen.broken_connections > 0 {
            Self::BrokeConnections
        } else if promised.no_response_ns.is_some_and(|time| seen.no_response_ns > time + ALLOWANCE) {
            Self::Slow
        } else {
            Self::Ok
        }
    }

    const fn problem(self) -> Option<&'static str> {
        match self {
            Self::Ok => None,
            Self::Slow => {
                Some("clients waited longer than promised; see `baton events --phases`, and any notify script")
            }
            Self::BrokeConnections => {
                Some("connections should have survived; check whether a script stops the service")
            }
            Self::NotServed => Some("the new owner did not serve; check its service, and add a health check for it"),
            Self::TwoNodesAnswered => Some("two machines answered for the VIP; check for another daemon that has it"),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Outcome {
    Measured { client: String, target: Target, measured: Measurement, promised: Promise, verdict: Verdict },
    Skipped { skipped: String },
}

impl Outcome {
    pub fn new(client: String, target: Target, measured: Measurement, promised: Promise) -> Self {
        Self::Measured { client, target, measured, promised, verdict: Verdict::of(&measured, promised) }
    }

    /// Whether another fault would be irresponsible.
    pub const fn is_harmful(&self) -> bool {
        matches!(self, Self::Measured { verdict: Verdict::NotServed | Verdict::TwoNodesAnswered, .. })
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub part: Part,
    /// The owner before this part.
    pub node: String,
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl Row {
    pub const fn has_passed(&self) -> bool {
        matches!(self.outcome, Outcome::Skipped { .. } | Outcome::Measured { verdict: Verdict::Ok, .. })
    }
}

/// Returns the time without a response, the broken connections, and whether two nodes answered.
pub(super) fn cells(seen: &Measurement) -> [String; 3] {
    let more = if seen.responds { "" } else { "over " };
    let broken = match seen.connections {
        0 => "unknown".to_owned(),
        all => format!("{} of {all}", seen.broken_connections),
    };
    let two_nodes = seen.two_nodes_answered.map_or("unknown", |answered| if answered { "YES" } else { "no" });
    [format!("{more}{}", duration::rough(seen.no_response_ns)), broken, two_nodes.to_owned()]
}

pub(super) fn table(rows: &[Row]) -> String {
    let mut table = terminal::table();
    table.set_header(["DRILL", "OWNER", "NO RESPONSE", "PROMISED", "BROKEN CONNECTIONS", "TWO NODES", "RESULT"]);
    let mut notes = String::new();
    for row in rows {
        let part = row.part.name();
        match &row.outcome {
            Outcome::Skipped { skipped } => {
                table.add_row([part, &row.node, "-", "-", "-", "-", "skipped"]);
                notes += &format!("{part}: skipped, because {skipped}\n");
            }
            Outcome::Measured { measured, promised, verdict, .. } => {
                let [time, mut broken, two_nodes] = cells(measured);
                if measured.broken_connections > 0 && !promised.keeps_connections {
                    broken += " (expected)";
                }
                let promise = match promised.no_response_ns {
                    None => "-".to_owned(),
                    Some(0) => "none".to_owned(),
                    Some(time) => duration::rough(time),
                };
                let result = if row.has_passed() { "OK" } else { "FAIL" };
                table.add_row([part, &row.node, &time, &promise, &broken, &two_nodes, result]);
                notes.extend(verdict.problem().map(|problem| format!("{part}: {problem}\n")));
            }
        }
    }
    format!("{}\n{notes}", table.trim_fmt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_is_the_worst_broken_promise() {
        let promised = Promise { no_response_ns: Some(MILLISECOND), keeps_connections: true };
        let mut seen = Measurement { responds: true, no_response_ns: ALLOWANCE, ..Measurement::default() };
        assert_eq!(Verdict::of(&seen, promised), Verdict::Ok);
        seen.no_response_ns *= 2;
        assert_eq!(Verdict::of(&seen, promised), Verdict::Slow);
        seen.broken_connections = 1;
        assert_eq!(Verdict::of(&seen, promised), Verdict::BrokeConnections);
        assert_eq!(Verdict::of(&seen, Promise { no_response_ns: None, keeps_connections: false }), Verdict::Ok);
        seen.responds = false;
        assert_eq!(Verdict::of(&seen, promised), Verdict::NotServed);
        seen.two_nodes_answered = Some(true);
        assert_eq!(Verdict::of(&seen, promised), Verdict::TwoNodesAnswered);
    }
}
