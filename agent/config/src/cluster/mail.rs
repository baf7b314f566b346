//! Parses the keys of an alert receiver that sends mail.

use std::path::PathBuf;

use serde::Serialize;

use crate::parse::{
    diagnostic::Diagnostics,
    reader::{Located, Table},
    values::absolute,
};
use baton_host::url;

const SUBMISSION_PORT: u16 = 587;
const IMPLICIT_TLS_PORT: u16 = 465;
const PLAIN_PORT: u16 = 25;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Mail {
    pub to: Vec<String>,
    pub from: String,
    pub host: String,
    pub port: u16,
    pub encryption: MailEncryption,
    /// A PEM file with the certificates to trust instead of the system's trust store.
    pub ca_file: Option<PathBuf>,
    pub login: Option<MailLogin>,
    /// The name in the greeting, instead of the host's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hello_name: Option<String>,
}

/// The parts of `user@domain`, of `Name <user@domain>` or of a local `user`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mailbox<'a> {
    pub name: Option<&'a str>,
    pub user: &'a str,
    pub domain: &'a str,
}

impl<'a> Mailbox<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (name, address) = text.strip_suffix('>').and_then(|rest| rest.rsplit_once('<')).unwrap_or(("", text));
        let (user, domain) = address.split_once('@').unwrap_or((address, "localhost"));
        // Two mailboxes in one string would lose the first.
        let is_name = !name.contains(|c: char| c.is_control() || "<>".contains(c));
        let name = Some(name.trim().trim_matches('"')).filter(|name| !name.is_empty());
        (is_name && is_word(user) && is_word(domain)).then_some(Self { name, user, domain })
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control() || "@<>,;\"".contains(c))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum MailEncryption {
    /// The connection is upgraded, and fails if the server does not offer that.
    StartTls,
    /// The connection begins with a TLS handshake.
    Implicit,
    None,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MailLogin {
    pub user: String,
    pub password_file: PathBuf,
}

pub(super) fn read(t: &mut Table<'_, '_>, ca_file: Option<PathBuf>, m: &mut Diagnostics<'_>) -> Option<Mail> {
    let to = if t.any("mail_to").is_some_and(|given| given.value.is_str()) {
        t.string(m, "mail_to").map(|one| one.with(vec![one.clone()]))
    } else {
        t.strings(m, "mail_to", "[\"ops@example.com\"]")
    };
    let hello_name = t.string(m, "smtp_helo_name");
    if let Some(name) = hello_name.as_ref().filter(|name| !is_word(&name.value)) {
        m.error(&name.span, "invalid `smtp_helo_name`", "use a full host name, such as \"lb.example.com\"");
    }
    let from = t.required(m, "mail_from", "add `mail_from = \"baton@example.com\"`");
    let server = t.required(m, "smtp_server", "add `smtp_server = \"mail.example.com:587\"`");
    let chosen = t.string(m, "smtp_tls").and_then(|given| read_encryption(&given, m));
    let login = read_login(t, m);
    let to = to?;
    if to.value.is_empty() {
        m.error(&to.span, "`mail_to` is empty", "list at least one recipient");
    }
    to.value.iter().chain(&from).for_each(|address| check_address(address, m));

    let server = server?;
    let default_port = match chosen {
        Some(MailEncryption::Implicit) => IMPLICIT_TLS_PORT,
        Some(MailEncryption::None) => PLAIN_PORT,
        Some(MailEncryption::StartTls) | None => SUBMISSION_PORT,
    };
    let address = url::with_port(&server.value, default_port);
    let Some((host, port)) = address.as_deref().and_then(url::split_host_port) else {
        m.error(&server.span, "invalid `smtp_server`", "use a host and a port, such as \"mail.example.com:587\"");
        return None;
    };
    let usual = if port == IMPLICIT_TLS_PORT { MailEncryption::Implicit } else { MailEncryption::StartTls };
    let encryption = chosen.unwrap_or(usual);
    if login.is_some() && encryption == MailEncryption::None {
        m.error(t.span(), "the SMTP password would be sent unencrypted", "remove `smtp_tls = \"none\"`");
    }
    Some(Mail {
        to: to.value.into_iter().map(|address| address.value).collect(),
        from: from?.value,
        host: host.trim_matches(['[', ']']).to_owned(),
        port,
        encryption,
        ca_file,
        login,
        hello_name: hello_name.map(|name| name.value),
    })
}

fn read_encryption(given: &Located<String>, m: &mut Diagnostics<'_>) -> Option<MailEncryption> {
    match given.value.as_str() {
        "starttls" => Some(MailEncryption::StartTls),
        "implicit" => Some(MailEncryption::Implicit),
        "none" => Some(MailEncryption::None),
        _ => {
            m.error(&given.span, "invalid `smtp_tls`", "use \"starttls\", \"implicit\" or \"none\"");
            None
        }
    }
}

fn read_login(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<MailLogin> {
    match (t.string(m, "smtp_user"), t.string(m, "smtp_password_file")) {
        (Some(user), Some(file)) => {
            let password_file = absolute(&file, "smtp_password_file", "/etc/baton/smtp.password", m);
            Some(MailLogin { user: user.value, password_file })
        }
        (None, None) => None,
        _ => {
            m.error(t.span(), "the SMTP login is incomplete", "set both `smtp_user` and `smtp_password_file`");
            None
        }
    }
}

fn check_address(given: &Located<String>, m: &mut Diagnostics<'_>) {
    if Mailbox::parse(&given.value).is_none() {
        let message = format!("invalid mail address \"{}\"", given.value.escape_debug());
        m.error(&given.span, message, "use one address per string, such as \"ops@example.com\"");
    }
}

#[cfg(test)]
mod tests {
    use super::Mailbox;
    use crate::tests::diagnostics;

    const VALID: &str = "[[alert]]\nmail_to = [\"a@b\"]\nmail_from = \"c@d\"\nsmtp_server = \"mail\"\n";
    const LOGIN: &str = "smtp_user = \"u\"\nsmtp_password_file = \"/p\"\n";

    #[test]
    fn recipients_may_have_a_name_or_be_local_or_stand_alone() {
        for to in [r#"["Ops, 24/7 <a@b>", "root"]"#, r#""a@b""#] {
            assert_eq!(diagnostics(&VALID.replace(r#"["a@b"]"#, to)), [""; 0]);
        }
        let parts = |text| Mailbox::parse(text).map(|it| (it.name, it.user, it.domain));
        assert_eq!(parts("\"Ops team\" <a@b>"), Some((Some("Ops team"), "a", "b")));
        assert_eq!(parts("root"), Some((None, "root", "localhost")));
        assert_eq!([parts("a@b, c@d"), parts("A <a@b>, C <c@d>"), parts("A\n <a@b>")], [None; 3]);
    }

    #[test]
    fn each_invalid_setting_has_one_error() {
        assert_eq!(diagnostics(&format!("{VALID}{LOGIN}ca_file = \"/ca\"\n")), [""; 0]);
        for (text, expected) in [
            (VALID.replace("a@b", "a@b\\nBcc: x"), "invalid mail address"),
            (VALID.replace("\"a@b\"", ""), "is empty"),
            (VALID.replace("\"mail\"", "\"mail:x\""), "invalid `smtp_server`"),
            (format!("{VALID}smtp_user = \"u\"\n"), "incomplete"),
            (format!("{VALID}{LOGIN}smtp_tls = \"none\"\n"), "unencrypted"),
            (format!("{VALID}url = \"http://a\"\n"), "more than one of"),
        ] {
            let found = diagnostics(&text);
            assert!(found.len() == 1 && found[0].contains(expected), "{text}: {found:?}");
        }
    }
}
