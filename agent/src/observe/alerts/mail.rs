//! Sends mail over SMTP.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use lettre::{
    SmtpTransport, Transport as _,
    message::header::ContentType,
    transport::smtp::{
        authentication::Credentials,
        client::{Certificate, CertificateStore, Tls, TlsParameters},
        extension::ClientId,
    },
};

use super::SEND_TIMEOUT;
use baton_config::{Mail, MailEncryption};
use baton_host::secrets;

const PASSWORD_BYTES_MAX: u64 = 4_096;

/// Blocks until the server has accepted the mail. The files are read each time, so they can be replaced.
pub(super) fn send(mail: &Mail, subject: String, text: String) -> Result<()> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let mut message = lettre::Message::builder()
        .from(mail.from.parse().context("invalid `mail_from`")?)
        .message_id(Some(format!("<{}@{host}>", baton_host::clock::wall())))
        .subject(subject)
        .header(ContentType::TEXT_PLAIN);
    for recipient in &mail.to {
        message = message.to(recipient.parse().context("invalid `mail_to`")?);
    }
    let tls = match mail.encryption {
        MailEncryption::StartTls => Tls::Required(tls_parameters(mail)?),
        MailEncryption::Implicit => Tls::Wrapper(tls_parameters(mail)?),
        MailEncryption::None => Tls::None,
    };
    let mut transport = SmtpTransport::builder_dangerous(&mail.host)
        .port(mail.port)
        .tls(tls)
        .hello_name(ClientId::Domain(host))
        .timeout(Some(SEND_TIMEOUT));
    let mut known = Vec::new();
    if let Some(login) = &mail.login {
        let file = &login.password_file;
        let password = read_password(file).with_context(|| format!("cannot use {}", file.display()))?;
        known.push(password.clone());
        transport = transport.credentials(Credentials::new(login.user.clone(), password));
    }
    transport.build().send(&message.body(text)?).map(drop).map_err(|error| {
        let keys = if error.status().is_some() {
            "the addresses and the login"
        } else {
            "`smtp_server`, `smtp_tls` and `ca_file`"
        };
        anyhow!("{}:{}: {}; check {keys}", mail.host, mail.port, secrets::redact_values(&known, &error.to_string()))
    })
}

fn tls_parameters(mail: &Mail) -> Result<TlsParameters> {
    let mut builder = TlsParameters::builder(mail.host.clone());
    if let Some(file) = &mail.ca_file {
        let pem = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        builder = builder.certificate_store(CertificateStore::None).add_root_certificate(Certificate::from_pem(&pem)?);
    }
    Ok(builder.build_rustls()?)
}

/// Returns the first line of a file.
fn read_password(file: &Path) -> Result<String> {
    let metadata = file.metadata()?;
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(metadata.permissions().mode() & 0o004 == 0, "every user can read it; run `chmod 600` on it");
    let text = io::read_to_string(File::open(file)?.take(PASSWORD_BYTES_MAX))?;
    Ok(text.trim_start_matches('\u{feff}').lines().next().context("it is empty")?.to_owned())
}
