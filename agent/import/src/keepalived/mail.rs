//! Translates email notifications into an alert receiver.

use baton_joining::writer::Section;

use super::blocks::Statement;
use crate::report::{Outcome, Report, SourceLine};

/// The email settings of one node.
#[derive(Debug, Default)]
pub(super) struct Mail {
    recipients: Vec<String>,
    sender: Option<String>,
    /// The host and port.
    server: Option<String>,
    hello_name: Option<String>,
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
                    self.recipients.extend(recipient.words_from(0).map(plain_address));
                }
                line.word(0);
            }
            "notification_email_from" => self.sender = Some(plain_address(line.word(1))),
            "smtp_server" => {
                let (host, port) = (line.word(1), line.word(2).parse::<u16>().unwrap_or(25));
                self.server =
                    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
            }
            "smtp_alert" | "smtp_alert_vrrp" => self.is_enabled |= line.is_enabled(),
            "smtp_helo_name" => self.hello_name = Some(line.word(1).to_owned()),
            "smtp_connect_timeout" | "no_email_faults" => drop(line.word(1)),
            _ => return false,
        }
        self.lines.push(line.origin);
        true
    }

    /// Reports the email settings, and returns the `[[alert]]` that replaces them.
    pub fn translate(&self, report: &mut Report) -> Option<Section> {
        let server = if self.is_enabled && !self.recipients.is_empty() { self.server.as_ref() } else { None };
        let (outcome, text) = match server {
            Some(_) => (
                Outcome::Changed,
                "[[alert]] sends this email for Baton's alerts (such as a failover or an outage) instead \
                 of every state change, and with the addresses from the first file",
            ),
            None if self.is_enabled => (
                Outcome::LeftOut,
                "email needs `smtp_server` and `notification_email`, so keepalived sends none either; see [[alert]]",
            ),
            None => (Outcome::NotNeeded, "without `smtp_alert`, keepalived sends no email about VRRP"),
        };
        self.lines.iter().for_each(|line| report.note(*line, outcome, text));
        let mut section = Section::default()
            .with("mail_to", self.recipients.clone())
            .with("mail_from", self.sender.as_deref().unwrap_or("root@localhost"))
            .with("smtp_server", server?.as_str());
        if let Some(name) = &self.hello_name {
            section = section.with("smtp_helo_name", name.as_str());
        }
        Some(section.with_comment(
            "smtp_tls",
            "none",
            "keepalived did not encrypt its mail. Remove this key to use TLS.",
        ))
    }
}

/// keepalived also accepts `Name <user@host>` and a local user.
fn plain_address(text: &str) -> String {
    let address = text.rsplit('<').next().unwrap_or(text).trim_end_matches(['>', ',', ';']);
    if address.contains('@') { address.to_owned() } else { format!("{address}@localhost") }
}
