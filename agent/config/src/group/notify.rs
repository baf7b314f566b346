//! Validates `[[group.notify]]`: commands that run when a group's state changes on a node.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::{
    cluster::check_name,
    parse::{
        diagnostic::{Diagnostics, did_you_mean},
        reader::{Located, Table},
        values::{self, account, check_duration, choice},
    },
};
use baton_types::ids::{MILLISECOND, Nanos};

const DEFAULT_TIMEOUT: Nanos = 60_000 * MILLISECOND;
const TIMEOUT_RANGE: (Nanos, Nanos) = (100 * MILLISECOND, 3_600_000 * MILLISECOND);

/// One notify command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Notify {
    /// The name, which is unique within the group.
    pub name: String,
    /// The states that trigger the command.
    pub on: BTreeSet<GroupState>,
    /// The absolute path of the executable, followed by its arguments.
    pub command: Vec<String>,
    pub arguments: Arguments,
    /// Environment variables in addition to the standard ones.
    pub environment: BTreeMap<String, String>,
    /// The user that runs the command, or `None` for root.
    pub user: Option<String>,
    pub timeout_ns: Nanos,
}

/// The state of a group on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupState {
    /// The node serves the group.
    Owner,
    /// The node could take over the group.
    Standby,
    /// The node cannot take over the group, because something failed there.
    Fault,
    /// The agent has exited.
    Stop,
}

impl GroupState {
    const NAMES: [(&'static str, Self); 4] =
        [("owner", Self::Owner), ("standby", Self::Standby), ("fault", Self::Fault), ("stop", Self::Stop)];

    /// Returns the name used in the configuration file.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Standby => "standby",
            Self::Fault => "fault",
            Self::Stop => "stop",
        }
    }
}

/// The arguments that are appended to a notify command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Arguments {
    #[default]
    None,
    /// The arguments of keepalived's `notify`: INSTANCE, the name, the state (MASTER, BACKUP, FAULT
    /// or STOP) and the priority.
    Keepalived,
}

/// `[[group.notify]]`
#[derive(Debug)]
pub(crate) struct RawNotify {
    name: Option<Located<String>>,
    notify: Option<Notify>,
}

impl RawNotify {
    pub fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let name =
            t.required(m, "name", "give the script a name that is unique in the group, such as `name = \"firewall\"`");
        let on = t.strings(m, "on", "[\"owner\"]").map(|names| states(&names, m));
        let command = values::command(&mut t, "command", "/usr/local/sbin/changed", m);
        let arguments = t.string(m, "arguments");
        let names = [("none", Arguments::None), ("keepalived", Arguments::Keepalived)];
        let arguments = choice(&arguments, "arguments", &names, m);
        let environment = values::environment(&mut t, m);
        let user = account(&mut t, "user", "nobody", m);
        let timeout = t.string(m, "timeout").and_then(|time| check_duration(&time, "timeout", TIMEOUT_RANGE, m));
        t.finish(m);
        let notify = name.as_ref().zip(command).map(|(name, command)| Notify {
            name: name.value.clone(),
            on: on.unwrap_or_else(|| GroupState::NAMES.iter().map(|(_, state)| *state).collect()),
            command,
            arguments,
            environment,
            user,
            timeout_ns: timeout.unwrap_or(DEFAULT_TIMEOUT),
        });
        Self { name, notify }
    }
}

fn states(names: &Located<Vec<Located<String>>>, m: &mut Diagnostics<'_>) -> BTreeSet<GroupState> {
    let known = GroupState::NAMES;
    if names.value.is_empty() {
        m.error(
            &names.span,
            "`on` is empty, so the notify script never runs",
            "omit `on` to run the script on every state change",
        );
    }
    let mut states = BTreeSet::new();
    for name in &names.value {
        match known.iter().find(|(known, _)| *known == name.value) {
            Some((_, state)) => drop(states.insert(*state)),
            None => {
                let hint = did_you_mean(&name.value, known.map(|(name, _)| name));
                let help = "use \"owner\", \"standby\", \"fault\" or \"stop\"";
                m.error(&name.span, format!("unknown group state \"{}\"{hint}", name.value.escape_debug()), help);
            }
        }
    }
    states
}

/// Validates the notify commands of one group.
pub(crate) fn check(raw: &[RawNotify], m: &mut Diagnostics<'_>) -> Vec<Notify> {
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for name in raw.iter().filter_map(|r| r.name.as_ref()) {
        check_name(name, "notify script name", m);
        if !seen.insert(&name.value) {
            let message = format!("duplicate notify script name \"{}\"", name.value);
            m.error(&name.span, message, "use a unique name");
        }
    }
    raw.iter().filter_map(|r| r.notify.clone()).collect()
}
