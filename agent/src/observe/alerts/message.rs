//! The content of one notification, in the form that each kind of receiver needs.

use std::time::Duration;

use super::Fired;
use baton_api::alerts;
use baton_cluster::time::nanos;
use baton_host::{clock, sanitize};

const SUBJECT_CHARS_MAX: usize = 150;

pub(super) struct Message<'a> {
    pub cluster: &'a str,
    pub node: &'a str,
    pub firing: &'a [Fired],
    /// Those of `firing` that the receiver does not know yet.
    pub new: &'a [Fired],
    pub resolved: &'a [Fired],
    /// How long Alertmanager keeps a firing alert that is not repeated, for example because this
    /// agent has died.
    pub lifetime: Duration,
}

impl Message<'_> {
    /// Encodes the message as JSON for an Alertmanager whose wall clock shows `now_ns`.
    pub fn for_alertmanager(&self, now_ns: u64) -> String {
        let local_now = clock::wall();
        let start = |fired: &Fired| now_ns.saturating_sub(local_now.saturating_sub(fired.since_ns));
        let expiry = now_ns.saturating_add(nanos(self.lifetime));
        let firing = self.firing.iter().map(|f| (&f.alert, start(f), Some(expiry)));
        alerts::request_body(firing.chain(self.resolved.iter().map(|f| (&f.alert, start(f), Some(now_ns)))))
    }

    /// Encodes the message for a chat, in which no text of a check may become a link or a mention.
    pub fn for_chat(&self) -> String {
        let text = format!("[{}] {}", self.cluster, self.text());
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}");
        serde_json::json!({ "text": text }).to_string()
    }

    /// Names the most severe change in one line.
    pub fn subject(&self) -> String {
        let first = match (self.new.iter().min_by_key(|fired| rank(fired)), self.resolved.first()) {
            (Some(new), _) => annotation(new, "summary").to_owned(),
            (None, Some(resolved)) => format!("Resolved: {}", annotation(resolved, "summary")),
            (None, None) => String::new(),
        };
        let first = shorten(first.replace(char::is_control, " "));
        match self.new.len() + self.resolved.len() {
            0 | 1 => format!("[{}] {first}", self.cluster),
            count => format!("[{}] {first} (and {} more)", self.cluster, count - 1),
        }
    }

    /// Describes all changes for a person.
    pub fn text(&self) -> String {
        let mut paragraphs = Vec::new();
        for fired in self.new {
            let (summary, description) = (annotation(fired, "summary"), annotation(fired, "description"));
            let is_repeated = description.starts_with(summary);
            paragraphs.push(if is_repeated { description.to_owned() } else { format!("{summary}\n{description}") });
        }
        paragraphs.extend(self.resolved.iter().map(|fired| format!("Resolved: {}", annotation(fired, "summary"))));
        paragraphs.push(format!("Sent by {}. Run `baton status` for the current state.", self.node));
        sanitize::strip_controls(&paragraphs.join("\n\n")).to_string()
    }

    /// The environment of an alert command.
    pub fn environment(&self) -> Vec<(String, String)> {
        let (state, shown) = if self.firing.is_empty() { ("resolved", self.resolved) } else { ("firing", self.firing) };
        let summaries: Vec<&str> = shown.iter().map(|fired| annotation(fired, "summary")).collect();
        [
            ("CLUSTER", self.cluster.to_owned()),
            ("NODE", self.node.to_owned()),
            ("STATE", state.to_owned()),
            ("SUBJECT", self.subject()),
            ("SUMMARY", summaries.join("\n")),
            ("ALERTS", self.for_alertmanager(clock::wall())),
        ]
        .map(|(name, value)| (format!("BATON_{name}"), value))
        .into()
    }
}

fn annotation<'a>(fired: &'a Fired, name: &str) -> &'a str {
    fired.alert.annotations.get(name).map_or("", String::as_str)
}

/// An outage comes first. A failover comes before the warnings, because it usually explains them.
fn rank(fired: &Fired) -> u8 {
    match fired.alert.labels.get("severity").map(String::as_str) {
        Some("critical") => 0,
        _ if fired.occurrence.is_some() => 1,
        _ => 2,
    }
}

/// Cuts a long subject after a word.
fn shorten(text: String) -> String {
    let Some((limit, _)) = text.char_indices().nth(SUBJECT_CHARS_MAX) else { return text };
    let end = text[..limit].rfind(' ').filter(|end| *end > limit / 2).unwrap_or(limit);
    format!("{}...", &text[..end])
}
