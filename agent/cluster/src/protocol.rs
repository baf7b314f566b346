//! Which entries and messages a voter's program can read: one number, which it reports to the others.
//!
//! An entry that only some voters can read would split their logs' meaning, so nobody proposes it before all have a number that includes
//! it. The first release has no number in its reports. It says what it can read by a flag a feature, and reads these flags from others;
//! the wire form here keeps both.

use serde::{Deserialize, Serialize};

/// The number of a program. Whoever adds an entry or a message that earlier programs cannot read adds a constant above the last one, makes
/// it [`Protocol::OWN`], and compares with it wherever the new thing is proposed or sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Wire", into = "Wire")]
pub struct Protocol(u32);

impl Protocol {
    /// The first release. The default is less: a program from before it, or a report that says nothing.
    pub const RELEASED: Self = Self(1);
    /// [`crate::entry::VotersEntry::Vacate`].
    pub const VACATE: Self = Self(2);
    /// The messages between agents that report downtime, name the operator of a move, and carry event histories.
    pub const EVENTS: Self = Self(3);
    /// What this program reads.
    pub const OWN: Self = Self::EVENTS;
}

/// As it stands among the keys of a report.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Wire {
    /// Left out by the first release, and by all before it.
    protocol: u32,
    #[serde(flatten)]
    flags: Flags,
}

/// What the first release asks for before it uses a feature. All of them come with [`Protocol::RELEASED`].
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Flags {
    knows_release_to: bool,
    knows_storage: bool,
    knows_questions: bool,
    tells_runs: bool,
    knows_standing: bool,
    knows_voters: bool,
    knows_attributes: bool,
    knows_acceptance: bool,
}

impl Flags {
    const ALL: Self = Self {
        knows_release_to: true,
        knows_storage: true,
        knows_questions: true,
        tells_runs: true,
        knows_standing: true,
        knows_voters: true,
        knows_attributes: true,
        knows_acceptance: true,
    };
}

impl From<Protocol> for Wire {
    fn from(Protocol(protocol): Protocol) -> Self {
        let released = Protocol(protocol) >= Protocol::RELEASED;
        Self { protocol, flags: if released { Flags::ALL } else { Flags::default() } }
    }
}

impl From<Wire> for Protocol {
    fn from(wire: Wire) -> Self {
        match wire {
            Wire { protocol: 0, flags: Flags::ALL } => Self::RELEASED,
            Wire { protocol, .. } => Self(protocol),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;
    use crate::{
        ids::GroupId,
        message::{Message, Report},
    };

    /// A letter as the first release writes it, key by key.
    const FROM_RELEASED: &str = concat!(
        r#"{"Report":{"incarnation":3,"sequence":41,"silent":4,"promising":0,"applied":17,"ready":true,"front_up":true,"#,
        r#""same_configuration":true,"unfit":["db"],"unready":[["web","it has no haproxy"]],"steers":2,"running":[],"#,
        r#""knows_release_to":true,"knows_storage":true,"checks":[["web",-5]],"knows_questions":true,"tells_runs":true,"#,
        r#""knows_standing":true,"knows_voters":true,"knows_attributes":true,"knows_acceptance":true,"disk_hangs":false,"#,
        r#""keys":[7]}}"#
    );

    fn released() -> Report {
        Report {
            incarnation: 3,
            sequence: 41,
            silent: 4,
            applied: 17,
            ready: true,
            front_up: true,
            same_configuration: true,
            unfit: vec![GroupId::new("db")],
            unready: vec![(GroupId::new("web"), "it has no haproxy".to_owned())],
            steers: 2,
            protocol: Protocol::RELEASED,
            checks: vec![(GroupId::new("web"), -5)],
            keys: vec![7],
            ..Report::default()
        }
    }

    #[test]
    fn a_report_of_the_first_release_is_read() {
        assert_eq!(serde_json::from_str::<Message>(FROM_RELEASED).unwrap(), Message::Report(released()));
    }

    #[test]
    fn the_first_release_reads_a_report_as_its_own() {
        let mut written = serde_json::to_value(Message::Report(released())).unwrap();
        let keys = written["Report"].as_object_mut().unwrap();
        assert_eq!(keys.remove("protocol"), Some(json!(1)), "the one key that it skips");
        assert_eq!(written, serde_json::from_str::<Value>(FROM_RELEASED).unwrap());
    }

    #[test]
    fn a_number_outlives_the_wire_and_says_all_that_came_before() {
        for protocol in [Protocol::default(), Protocol::OWN, Protocol(Protocol::OWN.0 + 1)] {
            let text = serde_json::to_string(&protocol).unwrap();
            assert_eq!(serde_json::from_str::<Protocol>(&text).unwrap(), protocol);
            let flags: BTreeMap<String, Value> = serde_json::from_str(&text).unwrap();
            let said = flags.iter().filter(|(_, flag)| **flag == json!(true)).count();
            assert_eq!(said, if protocol >= Protocol::RELEASED { 8 } else { 0 }, "{text}");
        }
    }

    #[test]
    fn a_program_that_lacks_any_of_the_first_releases_features_is_older() {
        let all = serde_json::to_value(Protocol::RELEASED).unwrap();
        for missing in all.as_object().unwrap().keys().filter(|key| *key != "protocol") {
            let mut flags = all.clone();
            flags.as_object_mut().unwrap().retain(|key, _| key != missing && key != "protocol");
            assert_eq!(serde_json::from_value::<Protocol>(flags).unwrap(), Protocol::default(), "without {missing}");
        }
    }
}
