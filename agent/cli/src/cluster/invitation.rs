//! Prints a join token, and serves the machines that present it.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::Path,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use super::super::exit::CliError;
use crate::configure::session::Session;
use baton_config::{self as config, ClusterKey, duration};
use baton_host::supervisor::Supervisor;
use baton_joining::{
    draft::Draft,
    invitees::{Invitee, Invitees},
    server::{self, JoinEvent, JoinServer},
    token::{ADDRESSES_MAX, Token},
};
use baton_rollout::admin_key::AdminKey;
use baton_types::ids::Nanos;

/// Options of a command that prints a join token.
#[derive(Debug, clap::Args)]
pub(crate) struct InviteArgs {
    /// Address on which to accept joining members [default: this member's backplane addresses]
    #[arg(long, value_name = "ADDRESS")]
    listen: Vec<IpAddr>,
    /// TCP port on which to accept joining members [default: the cluster port + 1]
    #[arg(long)]
    port: Option<u16>,
    /// How long the token is valid
    #[arg(long, visible_alias = "within", value_name = "TIME", default_value = "30m", value_parser = duration::parse_positive)]
    pub timeout: Nanos,
}

/// The cluster that other machines are invited to join.
pub(super) struct Invitation {
    pub me: String,
    pub port: u16,
    pub key: ClusterKey,
    /// Only nodes receive this key.
    pub admin_key: Option<ClusterKey>,
    pub invitees: Invitees,
    /// The draft of a new configuration, which joining members complete with their interfaces.
    /// `None` if an existing file is distributed.
    pub draft: Option<Draft>,
    /// Whether the cluster starts as a trial.
    pub is_trial: bool,
}

impl Invitation {
    pub fn offer(&self, host: &JoinServer, configuration: String) {
        host.offer(self.key.to_text(), self.admin_key.as_ref().map(ClusterKey::to_text), configuration);
    }
}

type Configure<'a> = dyn Fn(&mut Session, &Invitee) -> Result<(), CliError> + 'a;

/// The machine that a running cluster invites.
pub(crate) enum Guest<'a> {
    /// The name of a member that is in the configuration.
    Configured(&'a str),
    /// A new member, and the function that adds it to the configuration once its addresses are known.
    New(Invitee, &'a Configure<'a>),
}

/// Invites one member of a running cluster. Returns when it has its files, or when `has_arrived`
/// shows that it has obtained them in another way.
pub(crate) fn invite(
    args: &InviteArgs,
    session: &mut Session,
    guest: Guest<'_>,
    has_arrived: &dyn Fn(&Session) -> bool,
) -> Result<(), CliError> {
    // The file may have an edit that nobody has applied.
    let file = &session.record.file.clone();
    let config = config::load_text(
        file,
        &session.record.running_text()?,
        Some(&session.status.node),
        baton_resources::parsers(),
    )?
    .config;
    let admin_key = AdminKey::read_file(&config, file)?;
    let mut invitees = Invitees::from_config(&config.shared);
    let (name, mut configure) = match guest {
        Guest::Configured(name) => (name.to_owned(), None),
        Guest::New(invitee, configure) => {
            invitees.add(invitee.clone());
            (invitee.name, Some(configure))
        }
    };
    invitees.invite_only(std::slice::from_ref(&name));
    let accept = if config.this.accept_changes { " --accept-changes" } else { "" };
    let start = if file == Path::new(config::CONFIG_FILE) { " --start" } else { "" };
    let invitation = Invitation {
        me: config.this.name.to_string(),
        port: config.shared.port,
        key: config.key,
        admin_key,
        invitees,
        draft: None,
        is_trial: false,
    };
    let deadline = Instant::now() + Duration::from_nanos(args.timeout);
    let (host, events) = start_server(args, &invitation, deadline, &format!("{accept}{start}"))?;
    let offer = |session: &Session| session.record.running_text().map(|text| invitation.offer(&host, text));
    if configure.is_none() {
        offer(session)?;
    }
    while !host.invitees().pending().is_empty() {
        if session.refresh().is_ok() && has_arrived(session) {
            break;
        }
        if let Some(connected) =
            host.invitees().all().iter().find(|member| member.name == name && !member.devices.is_empty())
            && let Some(configure) = configure.take()
        {
            configure(session, connected)?;
            offer(session)?;
        }
        if Instant::now() >= deadline {
            let timeout = duration::show_minutes(args.timeout);
            return Err(CliError::Timeout(format!(
                "{name} did not join within {timeout}; run this command again for a new token"
            )));
        }
        events.recv_timeout(Duration::from_millis(200)).map_or(Ok(()), |event| print_event(&event))?;
    }
    Ok(events.try_iter().try_for_each(|event| print_event(&event))?)
}

/// Starts listening for joining members and prints the command to run on them.
pub(super) fn start_server(
    args: &InviteArgs,
    invitation: &Invitation,
    deadline: Instant,
    join_options: &str,
) -> Result<(Arc<JoinServer>, mpsc::Receiver<JoinEvent>), CliError> {
    let local_member = invitation.invitees.all().iter().find(|invitee| invitee.name == invitation.me);
    let addresses = if args.listen.is_empty() {
        local_member.map(|invitee| invitee.backplane.clone())
    } else {
        Some(args.listen.clone())
    };
    let mut addresses = addresses.unwrap_or_default();
    addresses.truncate(ADDRESSES_MAX);
    let port = args.port.unwrap_or_else(|| invitation.port.checked_add(1).unwrap_or(invitation.port - 1));
    let (listeners, failed) = server::bind(&addresses, port);
    for (address, error) in &failed {
        eprintln!("baton: cannot listen on {address}: {error}");
    }
    let bound: Vec<_> = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
    let Some(first) = bound.first() else {
        return Err(CliError::Failed(
            "cannot listen for joining members on any address; bring up the backplane interface, or choose \
             another address with `--listen` or another port with `--port`"
                .to_owned(),
        ));
    };
    let token =
        Token::new(bound.iter().map(|address| address.ip()).collect(), first.port()).map_err(CliError::Failed)?;
    let (sender, events) = mpsc::channel();
    let host = JoinServer::start(listeners, token.psk(), invitation.invitees.clone(), deadline, sender)?;
    let program = Supervisor::current().program();
    writeln!(
        io::stdout().lock(),
        "This machine is {}. Run this command as root on the other members ({}) within {}:\n\n  {program} cluster \
         join {token}{join_options}\n",
        invitation.me,
        invitation.invitees.pending().join(", "),
        duration::show_minutes(args.timeout)
    )?;
    writeln!(
        io::stdout().lock(),
        "The firewalls must allow TCP and UDP port {} between the members, and TCP port {} while they join.",
        invitation.port,
        first.port()
    )?;
    Ok((host, events))
}

pub(super) fn print_event(events: &JoinEvent) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match events {
        JoinEvent::Connected(name, from) => writeln!(out, "{name} connected from {from}"),
        JoinEvent::Joined(name, from) => writeln!(out, "{name} has joined from {from}"),
        // The reason is untrusted text from another machine.
        JoinEvent::Failed(from, reason) => {
            writeln!(out, "{from} did not join: {}", reason.replace(char::is_control, " "))
        }
        JoinEvent::Blocked(text) => writeln!(out, "warning: {text}"),
        JoinEvent::Unauthenticated(from, total) => {
            writeln!(out, "rejected a connection from {from} without a valid token ({total} so far)")
        }
    }
}
