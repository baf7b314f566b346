//! `[[this.alert]]`: whom this machine's agent tells when something needs a person.

use std::collections::BTreeSet;

use super::{
    cluster::check_duration,
    diagnostic::{Mistakes, did_you_mean},
    kinds::account,
    reader::{At, Table},
    resources,
};
use baton_cluster::ids::{MILLISECOND, Nanos};

/// What changes within so long of the last message is told in one.
const PAUSE: Nanos = 60_000 * MILLISECOND;
const PAUSES: (Nanos, Nanos) = (1_000 * MILLISECOND, 86_400_000 * MILLISECOND);

/// Somebody who is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alert {
    /// How.
    pub to: AlertTo,
    /// Of what.
    pub on: BTreeSet<AlertKind>,
    /// The least time between two messages, ns.
    pub pause_ns: Nanos,
}

/// The way of an alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlertTo {
    /// An HTTP POST, as Alertmanager wants it.
    Url(String),
    /// A program and its arguments.
    Command {
        /// The program by its whole path, and its arguments.
        words: Vec<String>,
        /// Who it runs as; none: root.
        user: Option<String>,
    },
}

/// What needs a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertKind {
    /// A group is not served, or there is no quorum.
    Outage,
    /// A group changed hands because something failed.
    Failover,
    /// One more failure would stop a group.
    NoStandby,
    /// A fence device cannot be used.
    FenceDevice,
    /// A machine has another configuration.
    Configuration,
    /// A group changes hands again and again.
    Flapping,
}

impl AlertKind {
    const WORDS: [(&'static str, Self); 6] = [
        ("outage", Self::Outage),
        ("failover", Self::Failover),
        ("no_standby", Self::NoStandby),
        ("fence_device", Self::FenceDevice),
        ("configuration", Self::Configuration),
        ("flapping", Self::Flapping),
    ];
}

pub(super) fn read(mut t: Table<'_, '_>, m: &mut Mistakes<'_>) -> Option<Alert> {
    let span = t.span().clone();
    let url = t.string(m, "url");
    let words = t.any("command").is_some().then(|| resources::command(&mut t, "command", "/usr/local/sbin/page", m));
    let user = account(&mut t, "user", "nobody", m);
    let on = t.strings(m, "on", "[\"outage\"]").map(|words| kinds(&words, m));
    let pause = t.string(m, "pause").and_then(|time| check_duration(&time, "pause", PAUSES, m));
    t.finish(m);
    let help = "write `url = \"http://alertmanager:9093/api/v2/alerts\"`, or `command = [\"/usr/local/sbin/page\"]`";
    let to = match (url, words) {
        (Some(url), None) => AlertTo::Url(checked(&url, m)?),
        (None, Some(words)) => AlertTo::Command { words: words?, user },
        (Some(_), Some(_)) => {
            m.error(&span, "an alert has both a `url` and a `command`", "give each a [[this.alert]] of its own");
            return None;
        }
        (None, None) => {
            m.error(&span, "an alert goes to nobody", help);
            return None;
        }
    };
    let on = on.unwrap_or_else(|| AlertKind::WORDS.iter().map(|(_, kind)| *kind).collect());
    Some(Alert { to, on, pause_ns: pause.unwrap_or(PAUSE) })
}

fn checked(url: &At<String>, m: &mut Mistakes<'_>) -> Option<String> {
    let rest = url.value.strip_prefix("http://");
    if rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && !rest.contains(char::is_whitespace)) {
        return Some(url.value.clone());
    }
    let message =
        if url.value.starts_with("https://") { "alerts do not support TLS" } else { "this is no address for HTTP" };
    let help =
        "write `url = \"http://alertmanager:9093/api/v2/alerts\"`; where TLS is needed, let a `command` call curl";
    m.error(&url.span, message, help);
    None
}

fn kinds(words: &At<Vec<At<String>>>, m: &mut Mistakes<'_>) -> BTreeSet<AlertKind> {
    let known = AlertKind::WORDS;
    if words.value.is_empty() {
        m.error(&words.span, "`on` is empty, so nothing is ever told", "leave `on` out to hear of everything");
    }
    let mut kinds = BTreeSet::new();
    for word in &words.value {
        match known.iter().find(|(known, _)| *known == word.value) {
            Some((_, kind)) => drop(kinds.insert(*kind)),
            None => {
                let hint = did_you_mean(&word.value, known.map(|(word, _)| word));
                let help = format!("write any of {}", known.map(|(word, _)| format!("\"{word}\"")).join(", "));
                m.error(&word.span, format!("there are no alerts for \"{}\"{hint}", word.value.escape_debug()), help);
            }
        }
    }
    kinds
}
