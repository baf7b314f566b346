//! Sends mail over SMTP.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use lettre::{
    Address, Message,
    message::{Mailbox, header::ContentType},
    transport::smtp::{
        self,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{Certificate, CertificateStore, SmtpConnection, TlsParameters},
        commands,
        extension::{ClientId, MailParameter},
    },
};

use super::SEND_TIMEOUT;
use baton_config::{Mail, MailEncryption, Mailbox as Written};
use baton_host::secrets;
use baton_resources::check::tls::read_certificates;

const PASSWORD_BYTES_MAX: u64 = 4_096;

/// Blocks until the server has accepted the mail, and returns why it has refused some of the recipients. The files
/// are read each time, so they can be replaced.
pub(super) fn send(mail: &Mail, subject: String, text: String) -> Result<Vec<String>> {
    let hello = hello_name(mail);
    let mut message = Message::builder()
        .from(mailbox(&mail.from).context("invalid `mail_from`")?)
        .message_id(Some(format!("<{}@{hello}>", baton_host::clock::wall())))
        .subject(subject)
        .header(ContentType::TEXT_PLAIN);
    for recipient in &mail.to {
        message = message.to(mailbox(recipient).context("invalid `mail_to`")?);
    }
    let message = message.body(text)?;
    let mut known = Vec::new();
    let mut credentials = None;
    if let Some(login) = &mail.login {
        let file = &login.password_file;
        let password = read_password(file).with_context(|| format!("cannot use {}", file.display()))?;
        known.push(password.clone());
        credentials = Some(Credentials::new(login.user.clone(), password));
    }
    let redact = |text: String| secrets::redact_values(&known, &text);
    let describe = |error: smtp::Error| {
        let keys = if error.status().is_some() {
            "the addresses and the login"
        } else {
            "`smtp_server`, `smtp_tls` and `ca_file`"
        };
        anyhow!("{}:{}: {}; check {keys}", mail.host, mail.port, redact(error.to_string()))
    };
    let trusted = match &mail.ca_file {
        Some(file) => read_certificates(file).map_err(anyhow::Error::msg)?.iter().map(|it| it.to_vec()).collect(),
        None => Vec::new(),
    };
    let mut connection = connect(mail, &hello, &trusted).map_err(describe)?;
    let refused = transfer(&mut connection, credentials.as_ref(), &message);
    // The result is known, and a reply to QUIT would not change it.
    connection.abort();
    Ok(refused.map_err(describe)?.into_iter().map(redact).collect())
}

fn mailbox(text: &str) -> Result<Mailbox> {
    let Written { name, user, domain } = Written::parse(text).context("it is not an address")?;
    Ok(Mailbox::new(name.map(str::to_owned), Address::new(user, domain)?))
}

/// Strict servers accept only a full host name or an address (RFC 5321, section 2.3.5).
fn hello_name(mail: &Mail) -> ClientId {
    let host = baton_host::name();
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    if let Some(name) = mail.hello_name.clone().or_else(|| full_name(&host, &hosts)) {
        return ClientId::Domain(name);
    }
    let servers = (&*mail.host, mail.port).to_socket_addrs();
    match servers.into_iter().flatten().find_map(|server| source_address(server).ok()) {
        Some(IpAddr::V4(address)) => ClientId::Ipv4(address),
        Some(IpAddr::V6(address)) => ClientId::Ipv6(address),
        None => ClientId::Domain(host),
    }
}

fn full_name(host: &str, hosts: &str) -> Option<String> {
    let lines = hosts.lines().filter_map(|line| line.split('#').next());
    let listed = lines.flat_map(|line| line.split_whitespace().skip(1));
    let is_full = |name: &&str| name.contains('.') && !name.ends_with(".localdomain");
    let is_own = |name: &&str| *name == host || name.strip_prefix(host).is_some_and(|rest| rest.starts_with('.'));
    [host].into_iter().chain(listed).filter(is_own).find(is_full).map(str::to_owned)
}

/// Asks the routing table. No packet is sent.
fn source_address(server: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(server)?;
    Ok(socket.local_addr()?.ip())
}

/// Accepts a server that has one of the `trusted` certificates, or a valid chain. Self-signed certificates rarely
/// pass chain validation.
fn connect(mail: &Mail, hello: &ClientId, trusted: &[Vec<u8>]) -> Result<SmtpConnection, smtp::Error> {
    let server = (&*mail.host, mail.port);
    let open = |tls: Option<TlsParameters>| {
        let wrapper = tls.as_ref().filter(|_| mail.encryption == MailEncryption::Implicit);
        let mut connection = SmtpConnection::connect(server, Some(SEND_TIMEOUT), hello, wrapper, None)?;
        if let Some(tls) = tls.filter(|_| mail.encryption == MailEncryption::StartTls) {
            connection.starttls(&tls, hello)?;
        }
        Ok(connection)
    };
    if mail.encryption == MailEncryption::None {
        return open(None);
    }
    let mut verified = TlsParameters::builder(mail.host.clone());
    if !trusted.is_empty() {
        verified = verified.certificate_store(CertificateStore::None);
        // The handshake still proves that the server has the key. Only the greeting precedes the comparison.
        let unverified = verified.clone().dangerous_accept_invalid_certs(true).dangerous_accept_invalid_hostnames(true);
        let mut connection = open(Some(unverified.build_rustls()?))?;
        if trusted.contains(&connection.peer_certificate()?) {
            return Ok(connection);
        }
        connection.abort();
    }
    for certificate in trusted {
        verified = verified.add_root_certificate(Certificate::from_der(certificate.clone())?);
    }
    open(Some(verified.build_rustls()?))
}

/// Fails only if no recipient gets the mail.
fn transfer(
    connection: &mut SmtpConnection,
    credentials: Option<&Credentials>,
    message: &Message,
) -> Result<Vec<String>, smtp::Error> {
    if let Some(credentials) = credentials {
        connection.auth(DEFAULT_MECHANISMS, credentials)?;
    }
    let (sender, recipients) = (message.envelope().from(), message.envelope().to());
    let is_ascii = recipients.iter().chain(sender).all(|address| address.to_string().is_ascii());
    let options = if is_ascii { Vec::new() } else { vec![MailParameter::SmtpUtfEight] };
    connection.command(commands::Mail::new(sender.cloned(), options))?;
    let mut refused = Vec::new();
    for recipient in recipients {
        match connection.command(commands::Rcpt::new(recipient.clone(), Vec::new())) {
            Ok(_) => {}
            Err(error) if error.status().is_none() || refused.len() + 1 == recipients.len() => return Err(error),
            Err(error) => refused.push(format!("the server refuses {recipient}: {error}")),
        }
    }
    connection.command(commands::Data)?;
    connection.message(&message.formatted())?;
    Ok(refused)
}

/// Returns the first line of a file.
fn read_password(file: &Path) -> Result<String> {
    let metadata = file.metadata()?;
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(metadata.permissions().mode() & 0o004 == 0, "every user can read it; run `chmod 600` on it");
    let text = io::read_to_string(File::open(file)?.take(PASSWORD_BYTES_MAX))?;
    Ok(text.trim_start_matches('\u{feff}').lines().next().context("it is empty")?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_full_name_comes_from_the_host_name_or_the_hosts_file() {
        let hosts = "127.0.0.1 localhost # lb1.old\n127.0.1.1 lb1.localdomain lb10.example.com lb1.example.com lb1\n";
        assert_eq!(full_name("lb1", hosts).as_deref(), Some("lb1.example.com"));
        assert_eq!(full_name("lb1.example.org", hosts).as_deref(), Some("lb1.example.org"));
        assert_eq!(full_name("lb2", hosts), None);
    }
}
