//! Translates email notifications into an alert command.

use baton_joining::writer::Section;

use super::blocks::Statement;
use crate::report::{Outcome, Report, SourceLine};

/// Sends an alert from `$0` to the recipients in `$1`. The other arguments are for curl.
const SEND_MAIL: &str = "to=$1; shift; printf \"From: %s\\nTo: %s\\nSubject: [%s] Baton alert %s\\n\\n%s\\n\" \"$0\" \"$to\" \
    \"$BATON_NODE\" \"$BATON_STATE\" \"$BATON_SUMMARY\" | curl -sS --crlf -T - --mail-from \"$0\" \"$@\"";

/// The email settings of one node.
#[derive(Debug, Default)]
pub(super) struct Mail {
    recipients: Vec<String>,
    sender: Option<String>,
    /// The host and port.
    server: Option<String>,
    helo_name: Option<String>,
    /// Whether any `smtp_alert` requests email for state changes.
    is_enabled: bool,
    lines: Vec<SourceLine>,
}

impl Mail {
    /// Reads a statement about email. Returns `false` for any other statement.
    pub fn read(&mut self, line: &Statement) -> bool {
        match line.keyword() {
            "notification_email" => {
                for recipient in line.children() {
                    self.lines.push(recipient.origin);
                    self.recipients.extend(recipient.words_from(0).map(str::to_owned));
                }
                line.word(0);
            }
            "notification_email_from" => self.sender = Some(line.word(1).to_owned()),
            "smtp_helo_name" => self.helo_name = Some(line.word(1).to_owned()),
            "smtp_server" => {
                let (host, port) = (line.word(1), line.word(2).parse::<u16>().unwrap_or(25));
                self.server =
                    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
            }
            "smtp_alert" | "smtp_alert_vrrp" => self.is_enabled |= line.is_enabled(),
            "smtp_connect_timeout" | "no_email_faults" => drop(line.word(1)),
            _ => return false,
        }
        self.lines.push(line.origin);
        true
    }

    /// Reports the email settings, and returns the `[[this.alert]]` that replaces them.
    pub fn translate(&self, report: &mut Report) -> Option<Section> {
        let server = if self.is_enabled && !self.recipients.is_empty() { self.server.as_ref() } else { None };
        let (outcome, text) = match server {
            Some(_) => (
                Outcome::Changed,
                "[[this.alert]] sends this email with curl, for Baton's alerts (such as a failover or an outage) instead \
                 of every state change, and with the addresses from the first file",
            ),
            None if self.is_enabled => (
                Outcome::LeftOut,
                "email needs `smtp_server` and `notification_email`, so keepalived sends none either; see [[this.alert]]",
            ),
            None => (Outcome::NotNeeded, "without `smtp_alert`, keepalived sends no email about VRRP"),
        };
        self.lines.iter().for_each(|line| report.note(*line, outcome, text));
        let sender = self.sender.as_deref().unwrap_or("root@localhost");
        let mut command: Vec<String> =
            ["/bin/sh", "-c", SEND_MAIL, sender, &self.recipients.join(", ")].map(str::to_owned).into();
        command.extend(self.recipients.iter().flat_map(|recipient| ["--mail-rcpt".to_owned(), recipient.clone()]));
        command.push(format!("smtp://{}/{}", server?, self.helo_name.as_deref().unwrap_or_default()));
        let comment = "Every member that has this section sends its own email. It needs curl.";
        Some(Section::default().comment(comment).with("command", command))
    }
}
