//! `[[this.alert]]`: whom this machine's agent tells when something needs a person.

use std::{collections::BTreeSet, path::PathBuf};

use super::{
    aliases,
    cluster::check_duration,
    diagnostic::{Mistakes, did_you_mean},
    haproxy::absolute,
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
    Url {
        /// The `http` or `https` URL. It may contain secrets, so it must not be logged.
        url: String,
        /// A PEM file with the certificates to trust instead of the system's trust store.
        ca_file: Option<PathBuf>,
    },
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
    let ca_file = t.string(m, "ca_file").map(|file| {
        if !url.as_ref().is_some_and(|url| url.value.starts_with("https://")) {
            m.error(&file.span, "`ca_file` applies only to an https:// `url`", "remove `ca_file`");
        }
        absolute(&file, "ca_file", "/etc/ssl/ca.pem", m)
    });
    let words = t.any("command").is_some().then(|| resources::command(&mut t, "command", "/usr/local/sbin/page", m));
    let user = account(&mut t, "user", "nobody", m);
    let on = t.strings(m, "on", "[\"outage\"]").map(|words| kinds(&words, m));
    let min_interval = t.key_name(m, aliases::MIN_INTERVAL);
    let pause = t.string(m, min_interval).and_then(|time| check_duration(&time, min_interval, PAUSES, m));
    t.finish(m);
    let help = "set `url = \"http://alertmanager:9093/api/v2/alerts\"` or `command = [\"/usr/local/sbin/page\"]`";
    let to = match (url, words) {
        (Some(url), None) => AlertTo::Url { url: checked(&url, m)?, ca_file },
        (None, Some(words)) => AlertTo::Command { words: words?, user },
        (Some(_), Some(_)) => {
            m.error(
                &span,
                "an alert has both a `url` and a `command`",
                "use a separate [[this.alert]] section for each",
            );
            return None;
        }
        (None, None) => {
            m.error(&span, "the alert has no receiver", help);
            return None;
        }
    };
    let on = on.unwrap_or_else(|| AlertKind::WORDS.iter().map(|(_, kind)| *kind).collect());
    Some(Alert { to, on, pause_ns: pause.unwrap_or(PAUSE) })
}

fn checked(url: &At<String>, m: &mut Mistakes<'_>) -> Option<String> {
    let rest = url.value.strip_prefix("http://").or_else(|| url.value.strip_prefix("https://"));
    if rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/') && !rest.contains(char::is_whitespace)) {
        return Some(url.value.clone());
    }
    let help = "use an http:// or https:// URL, such as `url = \"http://alertmanager:9093/api/v2/alerts\"`";
    m.error(&url.span, "invalid HTTP URL", help);
    None
}

fn kinds(words: &At<Vec<At<String>>>, m: &mut Mistakes<'_>) -> BTreeSet<AlertKind> {
    let known = AlertKind::WORDS;
    if words.value.is_empty() {
        m.error(&words.span, "`on` is empty, so no alert is ever sent", "omit `on` to receive all alerts");
    }
    let mut kinds = BTreeSet::new();
    for word in &words.value {
        match known.iter().find(|(known, _)| *known == word.value) {
            Some((_, kind)) => drop(kinds.insert(*kind)),
            None => {
                let hint = did_you_mean(&word.value, known.map(|(word, _)| word));
                let help = format!("use any of {}", known.map(|(word, _)| format!("\"{word}\"")).join(", "));
                m.error(&word.span, format!("unknown alert type \"{}\"{hint}", word.value.escape_debug()), help);
            }
        }
    }
    kinds
}

#[cfg(test)]
mod tests {
    use crate::tests::mistakes;

    #[test]
    fn https_urls_are_accepted_with_an_optional_absolute_ca_file() {
        let errors = |keys: &str| mistakes(&format!("[[this.alert]]\n{keys}\n"));
        assert_eq!(errors("url = \"https://am\""), [""; 0]);
        assert_eq!(errors("url = \"https://am\"\nca_file = \"/etc/ca.pem\""), [""; 0]);
        for (keys, expected) in [
            ("url = \"https://\"", "invalid HTTP URL"),
            ("url = \"https://am\"\nca_file = \"ca.pem\"", "absolute path"),
            ("url = \"http://am\"\nca_file = \"/etc/ca.pem\"", "applies only to an https://"),
            ("command = [\"/bin/x\"]\nca_file = \"/etc/ca.pem\"", "applies only to an https://"),
        ] {
            let found = errors(keys);
            assert!(found.len() == 1 && found[0].contains(expected), "{keys}: {found:?}");
        }
    }
}
