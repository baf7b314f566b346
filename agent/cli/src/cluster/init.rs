//! `baton cluster init`: sets up the first member of a new cluster.
//!
//! The command creates the key and the configuration if they do not exist, and distributes both to
//! the members that present the join token.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::Path,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use super::{
    super::{
        exit::{CliError, Exit},
        fence,
    },
    local_files::{self, ClusterFiles},
};
use baton_cluster::ids::Nanos;
use baton_config::{self as config, ClusterKey, Config, duration, with_local_section};
use baton_host::signal_guard::SignalGuard;
use baton_joining::{
    draft::{Draft, Fence, Machine, Vip},
    files,
    invitees::{Invitee, Invitees},
    links,
    server::{self, JoinEvent, JoinServer},
    token::{ADDRESSES_MAX, Token},
};

/// Once the configuration could be written, further members get this long to report their addresses
/// on the client network. Waiting for all of them would block a script that joins one at a time.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `baton cluster init`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A node and its backplane address (repeatable). Append further addresses and the
    /// client-facing interface with commas: lb1=10.0.0.1,10.1.0.1,interface=eth0
    #[arg(long = "node", value_name = "NAME=ADDRESS")]
    nodes: Vec<Machine>,
    /// An arbiter (a member that only votes) and its backplane address (repeatable). Append
    /// ,interface=eth0 to let it probe the VIPs
    #[arg(long = "arbiter", value_name = "NAME=ADDRESS")]
    arbiters: Vec<Machine>,
    /// A VIP and its group, such as web=192.0.2.10/24 (repeatable)
    #[arg(long = "vip", value_name = "GROUP=ADDRESS/PREFIX")]
    vips: Vec<Vip>,
    /// Fence agent of a node, required in a two-node cluster without an arbiter (repeatable).
    /// Append its parameters as ,NAME=VALUE. For a password, give the path of a file that contains
    /// it
    #[arg(long = "fence", value_name = "NODE=AGENT")]
    fences: Vec<Fence>,
    /// Cluster name [default: baton]
    #[arg(long, value_name = "CLUSTER")]
    name: Option<String>,
    /// Timing profile: default, quick or fast
    #[arg(long)]
    profile: Option<String>,
    /// Port for heartbeats and RPC; each cluster on a machine needs its own [default: 7420]
    #[arg(long, value_name = "PORT")]
    cluster_port: Option<u16>,
    /// Send heartbeats only over the given addresses, and not also over the client network
    #[arg(long)]
    backplane_only: bool,
    #[command(flatten)]
    own: local_files::LocalArgs,
    /// Invite only this member, because the others have already joined (repeatable)
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    #[command(flatten)]
    invite: InviteArgs,
}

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

impl Args {
    /// Returns whether any option that defines the configuration was given.
    fn describes_cluster(&self) -> bool {
        let Self { nodes, arbiters, vips, fences, name, profile, cluster_port, own: local_member, .. } = self;
        !(nodes.is_empty() && arbiters.is_empty() && vips.is_empty() && fences.is_empty())
            || name.is_some()
            || profile.is_some()
            || cluster_port.is_some()
            || local_member.is_given()
    }

    fn vip_addresses(&self) -> Vec<IpAddr> {
        self.vips.iter().map(|vip| vip.address).collect()
    }

    fn draft(&self) -> Draft {
        Draft {
            port: self.cluster_port,
            cluster: self.name.clone().unwrap_or_else(|| "baton".to_owned()),
            profile: self.profile.clone().unwrap_or_else(|| "default".to_owned()),
            nodes: self.nodes.clone(),
            arbiters: self.arbiters.clone(),
            vips: self.vips.clone(),
            fences: self.fences.clone(),
        }
    }
}

/// The cluster that other machines are invited to join.
struct Invitation {
    me: String,
    port: u16,
    key: ClusterKey,
    invitees: Invitees,
    /// The draft of a new configuration, which joining members complete with their interfaces.
    /// `None` if an existing file is distributed.
    draft: Option<Draft>,
}

/// Prints the join token and waits until all members have joined.
pub(crate) fn run(args: &Args, file: &Path) -> Result<Exit, CliError> {
    let mut invitation =
        if is_missing(file) { invite_with_new_config(args, file)? } else { invite_with_existing_config(args, file)? };
    if let Some(unknown) = args.only.iter().find(|only| !invitation.invitees.pending().contains(only)) {
        let pending = invitation.invitees.pending().join(", ");
        return Err(CliError::Usage(format!(
            "invalid `--only {unknown}`; the other members in the configuration are: {pending}"
        )));
    }
    if !args.only.is_empty() {
        invitation.invitees.invite_only(&args.only);
    }
    let deadline = Instant::now() + Duration::from_nanos(args.invite.timeout);
    let (host, events) = start_server(&args.invite, &invitation, deadline, "")?;
    let mut offered = false;
    loop {
        if !offered && let Some(invitees) = host.finalize_invitees() {
            let members = if invitation.draft.is_none() || args.backplane_only {
                invitees.all().to_vec()
            } else {
                add_client_network(&host, &events, &args.vip_addresses())?
            };
            let texts = files_to_distribute(&invitation, &members, &args.own.settings(), file)?;
            if invitation.draft.is_some() {
                local_files::write(file, &texts, false)?;
            }
            host.offer(texts.key, texts.configuration);
            offered = true;
            if invitation.draft.is_some() {
                local_files::report_problems(file)?;
            }
        }
        let pending = host.invitees().pending();
        if pending.is_empty() {
            break;
        }
        let remaining = deadline.saturating_duration_since(Instant::now());
        // The deadline must also be enforced while events keep arriving.
        if remaining.is_zero() {
            return Err(timeout_error(args, offered, &pending));
        }
        if let Ok(events) = events.recv_timeout(remaining) {
            print_event(&events)?;
        }
    }
    events.try_iter().try_for_each(|events| print_event(&events))?;
    local_files::offer_changes(file)?;
    fence::test_peer_devices(file)?;
    writeln!(
        io::stdout().lock(),
        "All members have joined. Next, run this on every member, including this one: {}",
        local_files::start_command(file)
    )?;
    Ok(Exit::Success)
}

/// Returns the members with their addresses on the client network as a further link.
fn add_client_network(
    host: &JoinServer,
    events: &mpsc::Receiver<JoinEvent>,
    vips: &[IpAddr],
) -> io::Result<Vec<Invitee>> {
    let deadline = Instant::now() + STRAGGLER_TIMEOUT;
    let is_worth_waiting = |members: &[Invitee]| {
        members.iter().any(|member| member.devices.is_empty())
            && members.iter().any(|member| !links::client_addresses(member, vips).is_empty())
    };
    while is_worth_waiting(host.invitees().all())
        && let Some(remaining) = deadline.checked_duration_since(Instant::now())
        && let Ok(event) = events.recv_timeout(remaining)
    {
        print_event(&event)?;
    }
    let given = host.invitees();
    let members = links::with_client_network(given.all(), vips);
    for (member, given) in members.iter().zip(given.all()) {
        if let Some(address) = member.backplane.get(given.backplane.len()) {
            writeln!(
                io::stdout().lock(),
                "{} also sends heartbeats on the client network, from {address}",
                member.name
            )?;
        }
    }
    Ok(members)
}

/// The machine that a running cluster invites.
pub(crate) enum Guest<'a> {
    /// The name of a member that is in the configuration.
    Configured(&'a str),
    /// A new member, and the function that adds it to the configuration once its addresses are known.
    New(Invitee, &'a mut dyn FnMut(&Invitee) -> Result<(), CliError>),
}

/// Invites one member of a running cluster. Returns when it has its files, or when `has_arrived`
/// shows that it has obtained them in another way.
pub(crate) fn invite(
    args: &InviteArgs,
    file: &Path,
    guest: Guest<'_>,
    has_arrived: &mut dyn FnMut() -> bool,
) -> Result<(), CliError> {
    let config = config::load(file, None, baton_resources::KINDS)?.config;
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
        invitees,
        draft: None,
    };
    let deadline = Instant::now() + Duration::from_nanos(args.timeout);
    let (host, events) = start_server(args, &invitation, deadline, &format!("{accept}{start}"))?;
    let offer =
        || files_to_distribute(&invitation, &[], &[], file).map(|texts| host.offer(texts.key, texts.configuration));
    if configure.is_none() {
        offer()?;
    }
    while !host.invitees().pending().is_empty() && !has_arrived() {
        if let Some(connected) =
            host.invitees().all().iter().find(|member| member.name == name && !member.devices.is_empty())
            && let Some(configure) = configure.take()
        {
            configure(connected)?;
            offer()?;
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

/// Returns whether a file does not exist. Other errors return `false`, so that reading the file
/// reports them.
fn is_missing(file: &Path) -> bool {
    std::fs::symlink_metadata(file).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Prepares to distribute the existing configuration unchanged.
fn invite_with_existing_config(args: &Args, file: &Path) -> Result<Invitation, CliError> {
    let text = config::read_with_local(file)?;
    // Validate first, so that no key is generated for an invalid file.
    let key = ClusterKey::random()?;
    let candidate = config::check_text(file, &text, None, &key, baton_resources::KINDS)?.config;
    if args.describes_cluster() && !matches_existing_config(args, &candidate, &text) {
        return Err(CliError::Usage(format!(
            "{} already exists and was not changed. Run `baton cluster init` without the options that describe \
             the cluster to use this file, or move the file away",
            file.display()
        )));
    }
    if let Some(key_file) = config::key_file_of(file, &text).filter(|key_file| is_missing(key_file)) {
        if !args.only.is_empty() {
            return Err(CliError::Usage(format!(
                "{} does not exist; copy it from a member that has already joined",
                key_file.display()
            )));
        }
        let undisturbed = SignalGuard::ignore_termination();
        files::install(&key_file, key.to_text().as_bytes(), 0o600, false)?;
        drop(undisturbed);
        writeln!(io::stdout().lock(), "generated the cluster key {}", key_file.display())?;
    }
    let config = config::load(file, None, baton_resources::KINDS)?.config;
    local_files::report_problems(file)?;
    let mut invitees = Invitees::from_config(&config.shared);
    invitees.exclude(&config.this.name);
    Ok(Invitation {
        me: config.this.name.to_string(),
        port: config.shared.port,
        key: config.key,
        invitees,
        draft: None,
    })
}

/// Returns whether the same options produced the existing file. If so, the command resumes.
fn matches_existing_config(args: &Args, config: &Config, text: &str) -> bool {
    let draft = args.draft();
    let me = args.own.machine.as_deref().unwrap_or(&config.this.name);
    let mut invitees = draft.invitees();
    for invitee in &mut invitees {
        // The first run may have added the client network.
        let configured = config.shared.voter_named(&invitee.name).filter(|_| !args.backplane_only);
        let added = configured.and_then(|member| member.links.get(invitee.backplane.len()));
        invitee.backplane.extend(added.map(|link| link.address));
        if invitee.name == me && !args.own.interfaces.is_empty() {
            invitee.interfaces.clone_from(&args.own.interfaces);
        } else if invitee.interfaces.is_empty()
            && let Some(voter) = config.shared.voter_named(&invitee.name)
        {
            invitee.interfaces.clone_from(&voter.interfaces);
        }
    }
    with_local_section(&draft.text(me, &invitees), me, &args.own.settings()) == text
}

/// Prepares to distribute a new configuration that is built from the options.
fn invite_with_new_config(args: &Args, file: &Path) -> Result<Invitation, CliError> {
    let draft = args.draft();
    if draft.nodes.is_empty() {
        return Err(CliError::Usage(format!(
            "{} does not exist. Create it (see config/lb-pair.toml for an example), or describe the cluster \
             with options:\n  baton cluster init --node lb1=10.0.0.1 --node lb2=10.0.0.2 --arbiter \
             arb=10.0.0.3 --vip web=192.0.2.10/24",
            file.display()
        )));
    }
    if draft.is_two_node() && draft.fences.is_empty() {
        return Err(CliError::Usage(
            "two nodes cannot distinguish a failed peer from a failed link. Either add an arbiter, which can \
             be any Linux machine, even a small cloud VM:\n  --arbiter arb=10.0.0.3\nor configure fencing for \
             both nodes (see docs/how-to/two-node-cluster.md):\n  --fence \
             lb1=fence_ipmilan,ip=10.9.0.1,username=baton,password=/etc/baton/ipmi.password --fence lb2=…"
                .to_owned(),
        ));
    }
    let key_file = file.with_file_name("cluster.key");
    let key = if is_missing(&key_file) { ClusterKey::random()? } else { ClusterKey::read(&key_file)? };
    let mut invitees =
        Invitees::for_new_config(draft.invitees(), draft.vips.iter().map(|vip| (vip.address, vip.prefix)).collect());
    // Validate before inviting other members. At this point, only the interfaces that were given as
    // options can be checked.
    let first = draft.nodes.first().map_or("", |node| &node.name);
    let candidate = with_local_section(&draft.text(first, invitees.all()), first, &args.own.settings());
    let config = config::check_text(file, &candidate, None, &key, baton_resources::KINDS)?.config;
    let me = invitees.claim(&args.own.hello(file)?).map_err(|refusal| CliError::Usage(refusal.to_string()))?;
    invitees.exclude(&me);
    Ok(Invitation { me, port: config.shared.port, key, invitees, draft: Some(draft) })
}

/// Returns the key and the configuration to distribute. Each joining member replaces the `[this]`
/// section with its own.
fn files_to_distribute(
    invitation: &Invitation,
    members: &[Invitee],
    settings: &[(String, String)],
    file: &Path,
) -> Result<ClusterFiles, CliError> {
    let configuration = match &invitation.draft {
        Some(draft) => with_local_section(&draft.text(&invitation.me, members), &invitation.me, settings),
        None => config::read_with_local(file)?,
    };
    local_files::validate(file, configuration, &invitation.me, &invitation.key.to_text())
}

/// Starts listening for joining members and prints the command to run on them.
fn start_server(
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
    writeln!(
        io::stdout().lock(),
        "This machine is {}. Run this command as root on the other members ({}) within {}:\n\n  baton cluster \
         join {token}{join_options}\n",
        invitation.me,
        invitation.invitees.pending().join(", "),
        duration::show_minutes(args.timeout)
    )?;
    Ok((host, events))
}

fn print_event(events: &JoinEvent) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match events {
        JoinEvent::Connected(name, from) => writeln!(out, "{name} connected from {from}"),
        JoinEvent::Joined(name, from) => writeln!(out, "{name} has joined from {from}"),
        // The reason is untrusted text from another machine.
        JoinEvent::Failed(from, reason) => {
            writeln!(out, "{from} did not join: {}", reason.replace(char::is_control, " "))
        }
        JoinEvent::Unauthenticated(from, total) => {
            writeln!(out, "rejected a connection from {from} without a valid token ({total} so far)")
        }
    }
}

fn timeout_error(args: &Args, offered: bool, pending: &[String]) -> CliError {
    let (missing, timeout) = (pending.join(", "), duration::show_minutes(args.invite.timeout));
    let next = if offered {
        let only: Vec<String> = pending.iter().map(|name| format!(" --only {name}")).collect();
        format!("the other members remain joined. Run `baton cluster init{}` to create a new token", only.concat())
    } else {
        "nothing was written. Run the same command again, or specify the interfaces with `--node \
         NAME=ADDRESS,interface=INTERFACE`"
            .to_owned()
    };
    CliError::Timeout(format!("{missing} did not join within {timeout}; {next}"))
}
