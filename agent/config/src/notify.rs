//! `[[group.notify]]`: programs that are called when a group's state changes on a node.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{
    cluster::{check_duration, check_name},
    diagnostic::{Mistakes, did_you_mean},
    haproxy::choice,
    kinds::account,
    reader::{At, Table},
    resources,
};
use baton_cluster::ids::{MILLISECOND, Nanos};

/// How long a program may take.
const TIMEOUT: Nanos = 60_000 * MILLISECOND;
const TIMEOUTS: (Nanos, Nanos) = (100 * MILLISECOND, 3_600_000 * MILLISECOND);

/// A program that is called.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Notify {
    /// Its name, as no other of its group has.
    pub name: String,
    /// At which states.
    pub on: BTreeSet<GroupState>,
    /// The program by its whole path, and its arguments.
    pub command: Vec<String>,
    /// What it is told beside them.
    pub arguments: Arguments,
    /// Variables beside those that all get.
    pub environment: BTreeMap<String, String>,
    /// Who it runs as; none: root.
    pub user: Option<String>,
    /// How long it may take, ns.
    pub timeout_ns: Nanos,
}

/// What a group is on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupState {
    /// It is served there.
    Owner,
    /// It could be there.
    Standby,
    /// It could not: something failed there.
    Fault,
    /// The agent has ended.
    Stop,
}

impl GroupState {
    const WORDS: [(&'static str, Self); 4] =
        [("owner", Self::Owner), ("standby", Self::Standby), ("fault", Self::Fault), ("stop", Self::Stop)];

    /// Its word in the file.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Owner => "owner",
            Self::Standby => "standby",
            Self::Fault => "fault",
            Self::Stop => "stop",
        }
    }
}

/// The arguments that a program gets beside its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Arguments {
    /// None.
    #[default]
    None,
    /// Those of keepalived's `notify`: INSTANCE, the name, MASTER or BACKUP or FAULT or STOP, the priority.
    Keepalived,
}

/// `[[group.notify]]`
#[derive(Debug)]
pub(super) struct RawNotify {
    name: Option<At<String>>,
    notify: Option<Notify>,
}

impl RawNotify {
    pub fn read(mut t: Table<'_, '_>, m: &mut Mistakes<'_>) -> Self {
        let name =
            t.required(m, "name", "give the script a name that is unique in the group, such as `name = \"firewall\"`");
        let on = t.strings(m, "on", "[\"owner\"]").map(|words| states(&words, m));
        let command = resources::command(&mut t, "command", "/usr/local/sbin/changed", m);
        let arguments = t.string(m, "arguments");
        let words = [("none", Arguments::None), ("keepalived", Arguments::Keepalived)];
        let arguments = choice(&arguments, "arguments", &words, m);
        let environment = resources::environment(&mut t, m);
        let user = account(&mut t, "user", "nobody", m);
        let timeout = t.string(m, "timeout").and_then(|time| check_duration(&time, "timeout", TIMEOUTS, m));
        t.finish(m);
        let notify = name.as_ref().zip(command).map(|(name, command)| Notify {
            name: name.value.clone(),
            on: on.unwrap_or_else(|| GroupState::WORDS.iter().map(|(_, state)| *state).collect()),
            command,
            arguments,
            environment,
            user,
            timeout_ns: timeout.unwrap_or(TIMEOUT),
        });
        Self { name, notify }
    }
}

fn states(words: &At<Vec<At<String>>>, m: &mut Mistakes<'_>) -> BTreeSet<GroupState> {
    let known = GroupState::WORDS;
    if words.value.is_empty() {
        m.error(
            &words.span,
            "`on` is empty, so the notify script never runs",
            "omit `on` to run the script on every state change",
        );
    }
    let mut states = BTreeSet::new();
    for word in &words.value {
        match known.iter().find(|(known, _)| *known == word.value) {
            Some((_, state)) => drop(states.insert(*state)),
            None => {
                let hint = did_you_mean(&word.value, known.map(|(word, _)| word));
                let help = "use \"owner\", \"standby\", \"fault\" or \"stop\"";
                m.error(&word.span, format!("unknown group state \"{}\"{hint}", word.value.escape_debug()), help);
            }
        }
    }
    states
}

/// Checks those of one group.
pub(super) fn check(raw: &[RawNotify], m: &mut Mistakes<'_>) -> Vec<Notify> {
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
