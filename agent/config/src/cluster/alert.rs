//! Parses `[[this.alert]]`: the receivers to which this machine's agent sends alerts.

use std::{collections::BTreeSet, path::PathBuf};

use crate::parse::{
    aliases,
    diagnostic::{Diagnostics, did_you_mean},
    reader::{Located, Table},
    values::{self, absolute, account, check_duration},
};
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::url::HttpUrl;

/// Changes within this interval after a message are combined into the next message.
const DEFAULT_MIN_INTERVAL: Nanos = 60_000 * MILLISECOND;
const MIN_INTERVAL_RANGE: (Nanos, Nanos) = (1_000 * MILLISECOND, 86_400_000 * MILLISECOND);

/// One alert receiver and its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alert {
    pub receiver: AlertReceiver,
    /// The alert types that are sent to the receiver.
    pub on: BTreeSet<AlertKind>,
    /// The minimum time between two messages, in nanoseconds.
    pub min_interval_ns: Nanos,
}

/// How an alert is delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlertReceiver {
    /// An HTTP POST in the format of Alertmanager.
    Url {
        url: HttpUrl,
        /// A PEM file with the certificates to trust instead of the system's trust store.
        ca_file: Option<PathBuf>,
    },
    /// An external command.
    Command {
        /// The absolute path of the executable, followed by its arguments.
        words: Vec<String>,
        /// The user that runs the command, or `None` for root.
        user: Option<String>,
    },
}

/// The conditions that raise an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertKind {
    /// A group is not served, or there is no quorum.
    Outage,
    /// A group moved to another node because of a failure.
    Failover,
    /// One more failure would stop a group.
    NoStandby,
    /// A fence device cannot be used.
    FenceDevice,
    /// A member has a different configuration.
    Configuration,
    /// A group moves between nodes repeatedly.
    Flapping,
    /// A member has another problem, such as a failing check or a full disk.
    Problem,
}

impl AlertKind {
    const NAMES: [(&'static str, Self); 7] = [
        ("outage", Self::Outage),
        ("failover", Self::Failover),
        ("no_standby", Self::NoStandby),
        ("fence_device", Self::FenceDevice),
        ("configuration", Self::Configuration),
        ("flapping", Self::Flapping),
        ("problem", Self::Problem),
    ];
}

pub(crate) fn read(mut t: Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Alert> {
    let span = t.span().clone();
    let url = t.string(m, "url");
    let ca_file = t.string(m, "ca_file").map(|file| {
        if !url.as_ref().is_some_and(|url| HttpUrl::parse(&url.value).is_ok_and(|url| url.is_https())) {
            m.error(&file.span, "`ca_file` applies only to an https:// `url`", "remove `ca_file`");
        }
        absolute(&file, "ca_file", "/etc/ssl/ca.pem", m)
    });
    let words = t.any("command").is_some().then(|| values::command(&mut t, "command", "/usr/local/sbin/page", m));
    let user = account(&mut t, "user", "nobody", m);
    let on = t.strings(m, "on", "[\"outage\"]").map(|words| parse_kinds(&words, m));
    let min_interval = t.key_name(m, aliases::MIN_INTERVAL);
    let interval =
        t.string(m, min_interval).and_then(|time| check_duration(&time, min_interval, MIN_INTERVAL_RANGE, m));
    t.finish(m);
    let help = "set `url = \"http://alertmanager:9093/api/v2/alerts\"` or `command = [\"/usr/local/sbin/page\"]`";
    let to = match (url, words) {
        (Some(url), None) => AlertReceiver::Url { url: check_url(&url, m)?, ca_file },
        (None, Some(words)) => AlertReceiver::Command { words: words?, user },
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
    let on = on.unwrap_or_else(|| AlertKind::NAMES.iter().map(|(_, kind)| *kind).collect());
    Some(Alert { receiver: to, on, min_interval_ns: interval.unwrap_or(DEFAULT_MIN_INTERVAL) })
}

fn check_url(given: &Located<String>, m: &mut Diagnostics<'_>) -> Option<HttpUrl> {
    let help = "use an http:// or https:// URL, such as `url = \"http://alertmanager:9093/api/v2/alerts\"`";
    let Ok(url) = HttpUrl::parse(&given.value) else {
        m.error(&given.span, "invalid HTTP URL", help);
        return None;
    };
    // An error would keep an agent from starting with a file that earlier releases accept.
    if let Err(error) = url.request_uri() {
        m.warning(&given.span, format!("the URL {error}, so no alert can be delivered"), help);
    }
    Some(url)
}

fn parse_kinds(words: &Located<Vec<Located<String>>>, m: &mut Diagnostics<'_>) -> BTreeSet<AlertKind> {
    let known = AlertKind::NAMES;
    if words.value.is_empty() {
        m.error(&words.span, "`on` is empty, so no alert is ever sent", "omit `on` to receive all alerts");
    }
    let mut parse_kinds = BTreeSet::new();
    for name in &words.value {
        match known.iter().find(|(known, _)| *known == name.value) {
            Some((_, kind)) => drop(parse_kinds.insert(*kind)),
            None => {
                let hint = did_you_mean(&name.value, known.map(|(name, _)| name));
                let help = format!("use any of {}", known.map(|(name, _)| format!("\"{name}\"")).join(", "));
                m.error(&name.span, format!("unknown alert type \"{}\"{hint}", name.value.escape_debug()), help);
            }
        }
    }
    parse_kinds
}

#[cfg(test)]
mod tests {
    use crate::tests::diagnostics;

    #[test]
    fn https_urls_are_accepted_with_an_optional_absolute_ca_file() {
        let errors = |keys: &str| diagnostics(&format!("[[this.alert]]\n{keys}\n"));
        assert_eq!(errors("url = \"https://am\""), [""; 0]);
        assert_eq!(errors("url = \"https://am\"\nca_file = \"/etc/ca.pem\""), [""; 0]);
        for (keys, expected) in [
            ("url = \"https://\"", "invalid HTTP URL"),
            ("url = \"https://am/<token>\"", "no alert can be delivered"),
            ("url = \"https://am\"\nca_file = \"ca.pem\"", "absolute path"),
            ("url = \"http://am\"\nca_file = \"/etc/ca.pem\"", "applies only to an https://"),
            ("command = [\"/bin/x\"]\nca_file = \"/etc/ca.pem\"", "applies only to an https://"),
        ] {
            let found = errors(keys);
            assert!(found.len() == 1 && found[0].contains(expected), "{keys}: {found:?}");
        }
    }
}
