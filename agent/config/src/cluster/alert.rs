//! Parses `[[alert]]` and `[[this.alert]]`: the receivers of alerts.

use std::{collections::BTreeSet, path::PathBuf};

use blake2::{Blake2b, Digest as _, digest::consts::U8};
use serde::{Serialize, Serializer};

use super::mail::{self, Mail};
use crate::parse::{
    aliases,
    diagnostic::{Diagnostics, did_you_mean},
    reader::{Located, Table},
    values::{self, absolute, account, check_duration},
};
use baton_host::url::HttpUrl;
use baton_types::ids::{MILLISECOND, Nanos};

/// Changes within this interval after a message are combined into the next message.
const DEFAULT_MIN_INTERVAL: Nanos = 60_000 * MILLISECOND;
const MIN_INTERVAL_RANGE: (Nanos, Nanos) = (1_000 * MILLISECOND, 86_400_000 * MILLISECOND);

/// One alert receiver and its settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Alert {
    pub receiver: AlertReceiver,
    /// The alert types that are sent to the receiver.
    pub on: BTreeSet<AlertKind>,
    /// The minimum time between two messages, in nanoseconds.
    pub min_interval_ns: Nanos,
}

/// How an alert is delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum AlertReceiver {
    /// An HTTP POST.
    Url {
        #[serde(serialize_with = "serialize_url")]
        url: HttpUrl,
        format: WebhookFormat,
        /// A PEM file with the certificates to trust instead of the system's trust store.
        ca_file: Option<PathBuf>,
    },
    Mail(Mail),
    /// An external command.
    Command {
        /// The absolute path of the executable, followed by its arguments.
        words: Vec<String>,
        /// The user that runs the command, or `None` for root.
        user: Option<String>,
    },
}

impl Alert {
    /// Identifies the receiver on all members and across reloads, without revealing its secrets.
    pub fn id(&self) -> u64 {
        hash(&(&self.receiver, &self.on))
    }
}

impl AlertReceiver {
    /// Names the receiver for people, without its secrets.
    pub fn describe(&self) -> String {
        match self {
            Self::Url { url, .. } => format!("the webhook on {}", url.host_and_port()),
            Self::Mail(mail) => mail.to.join(", "),
            Self::Command { words, .. } => format!("the command {}", words.first().map_or("", String::as_str)),
        }
    }
}

fn hash(value: &impl Serialize) -> u64 {
    // These values come from a TOML file, so all of them can be serialized.
    u64::from_le_bytes(Blake2b::<U8>::digest(serde_json::to_vec(value).unwrap_or_default()).into())
}

fn serialize_url<S: Serializer>(url: &HttpUrl, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(hash(&(url.is_https(), url.credentials(), url.host_and_port(), url.path_and_query())))
}

/// The body of a webhook's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum WebhookFormat {
    Alertmanager,
    /// A JSON object with a `text`, as Slack's incoming webhooks define it.
    Chat,
}

/// The conditions that raise an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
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
    let format = if url.is_some() { read_format(&mut t, m) } else { WebhookFormat::Alertmanager };
    let is_mail = t.any("mail_to").is_some();
    let ca_file = t.string(m, "ca_file").map(|file| {
        if !is_mail && !url.as_ref().is_some_and(|url| HttpUrl::parse(&url.value).is_ok_and(|url| url.is_https())) {
            m.error(&file.span, "`ca_file` applies only to an https:// `url` and to mail", "remove `ca_file`");
        }
        absolute(&file, "ca_file", "/etc/ssl/ca.pem", m)
    });
    let mail = is_mail.then(|| mail::read(&mut t, ca_file.clone(), m));
    let words = t.any("command").is_some().then(|| values::command(&mut t, "command", "/usr/local/sbin/page", m));
    let user = account(&mut t, "user", "nobody", m);
    let on = t.strings(m, "on", "[\"outage\"]").map(|words| parse_kinds(&words, m));
    let min_interval = t.key_name(m, aliases::MIN_INTERVAL);
    let interval =
        t.string(m, min_interval).and_then(|time| check_duration(&time, min_interval, MIN_INTERVAL_RANGE, m));
    t.finish(m);
    let to = match (url, mail, words) {
        (Some(url), None, None) => AlertReceiver::Url { url: check_url(&url, m)?, format, ca_file },
        (None, Some(mail), None) => AlertReceiver::Mail(mail?),
        (None, None, Some(words)) => AlertReceiver::Command { words: words?, user },
        (None, None, None) => {
            m.error(&span, "the alert has no receiver", "set `mail_to`, `url` or `command`");
            return None;
        }
        _ => {
            let message = "an alert has more than one of `mail_to`, `url` and `command`";
            m.error(&span, message, "use a separate section for each");
            return None;
        }
    };
    let on = on.unwrap_or_else(|| AlertKind::NAMES.iter().map(|(_, kind)| *kind).collect());
    Some(Alert { receiver: to, on, min_interval_ns: interval.unwrap_or(DEFAULT_MIN_INTERVAL) })
}

fn read_format(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> WebhookFormat {
    let Some(given) = t.string(m, "format") else { return WebhookFormat::Alertmanager };
    if given.value == "chat" {
        return WebhookFormat::Chat;
    }
    if given.value != "alertmanager" {
        m.error(&given.span, "invalid `format`", "use \"alertmanager\" or \"chat\"");
    }
    WebhookFormat::Alertmanager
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
