//! `baton cluster init`: sets up the first member of a new cluster.
//!
//! The command creates the key and the configuration if they do not exist, and distributes both to
//! the members that present the join token.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::Path,
    sync::mpsc,
    time::{Duration, Instant},
};

use super::{
    super::{
        Agent,
        exit::{CliError, Exit},
        fence,
    },
    haproxy,
    invitation::{Invitation, InviteArgs, print_event, start_server},
    local_files::{self, ClusterFiles, is_missing},
    trial,
};
use baton_config::{self as config, ClusterKey, Config, OldDaemon, duration, with_local_section};
use baton_host::signal_guard::SignalGuard;
use baton_joining::{
    draft::{Draft, Fence, Haproxy, Machine, Vip},
    files,
    invitees::{Invitee, Invitees},
    links,
    server::{JoinEvent, JoinServer},
};
use baton_rollout::admin_key::AdminKey;
use baton_types::ids::Role;

/// Once the configuration could be written, further members get this long to report their addresses
/// on the client network. Waiting for all of them would block a script that joins one at a time.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(3);

const PAIR_CHOICES: &str = "two nodes cannot distinguish a failed peer from a failed link. Choose one of these \
    (docs/concepts/quorum-and-leases.md#failure-modes):
  --arbiter arb=10.0.0.3
      Any third Linux machine votes. There are never two owners.
  --fence lb1=fence_ipmilan,ip=10.9.0.1,username=baton,password=/etc/baton/ipmi.password --fence lb2=…
      A node powers the other off before it takes over. There are never two owners.
  --tie-breaker network
      A node serves alone while its gateway answers. There are two owners only if both nodes reach
      the gateway but not each other, so this is not for storage or databases.";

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
    /// Fence agent of a node, for a two-node cluster without an arbiter (repeatable).
    /// Append its parameters as ,NAME=VALUE. For a password, give the path of a file that contains
    /// it
    #[arg(long = "fence", value_name = "NODE=AGENT")]
    fences: Vec<Fence>,
    /// Run two nodes without an arbiter or fence devices, for groups that may run twice
    #[arg(long, value_name = "KIND", value_parser = ["network"], conflicts_with_all = ["arbiters", "fences", "backplane_only"])]
    tie_breaker: Option<String>,
    /// Import the configuration of keepalived or pacemaker from all nodes, and start Baton beside it. Baton only
    /// observes until `baton cutover`. Implies --accept-changes and --admin-key
    #[arg(long, value_name = "DAEMON", value_parser = OldDaemon::parse, conflicts_with_all = ["vips", "fences", "profile", "cluster_port", "interfaces"])]
    trial: Option<OldDaemon>,
    /// Monitor and reload the HAProxy that is installed on every node [default: /etc/haproxy/haproxy.cfg]
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = Haproxy::DEFAULT_CONFIG)]
    haproxy: Option<String>,
    /// Cluster name [default: baton]
    #[arg(long, value_name = "CLUSTER")]
    name: Option<String>,
    /// Fix the timing to a profile: default, quick or fast [default: the lease adapts]
    #[arg(long)]
    profile: Option<String>,
    /// Port for heartbeats and RPC; each cluster on a machine needs its own [default: 7420]
    #[arg(long, value_name = "PORT")]
    cluster_port: Option<u16>,
    /// Send heartbeats only over the given addresses, and not also over the client network
    #[arg(long)]
    backplane_only: bool,
    /// Create a key that only the nodes receive, and without which they accept no changes. An arbiter
    /// then cannot run programs on them
    #[arg(long, requires = "accept_changes")]
    admin_key: bool,
    #[command(flatten)]
    own: local_files::LocalArgs,
    /// Invite only this member, because the others have already joined (repeatable)
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    #[command(flatten)]
    invite: InviteArgs,
}

impl Args {
    /// Returns whether any option that defines the configuration was given.
    fn describes_cluster(&self) -> bool {
        let Self { nodes, arbiters, vips, fences, name, profile, cluster_port, own: local_member, .. } = self;
        !(nodes.is_empty() && arbiters.is_empty() && vips.is_empty() && fences.is_empty())
            || name.is_some()
            || self.tie_breaker.is_some()
            || self.haproxy.is_some()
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
            admin_key: self.admin_key,
            cluster: self.name.clone().unwrap_or_else(|| "baton".to_owned()),
            profile: self.profile.clone(),
            nodes: self.nodes.clone(),
            arbiters: self.arbiters.clone(),
            vips: self.vips.clone(),
            fences: self.fences.clone(),
            network_tie_breaker: self.tie_breaker.is_some(),
            haproxy: self.haproxy.as_deref().map(haproxy::installed),
        }
    }
}

/// Prints the join token and waits until all members have joined.
pub(crate) fn run(args: &Args, file: &Path, agent: Agent) -> Result<Exit, CliError> {
    let mut invitation = match args.trial {
        _ if !is_missing(file) => invite_with_existing_config(args, file)?,
        Some(old_daemon) => trial::invite(old_daemon, args.draft(), &args.own, file)?,
        None => invite_with_new_config(args, file)?,
    };
    if let Some(unknown) = args.only.iter().find(|only| !invitation.invitees.pending().contains(only)) {
        let pending = invitation.invitees.pending().join(", ");
        return Err(CliError::Usage(format!(
            "invalid `--only {unknown}`; the other members in the configuration are: {pending}"
        )));
    }
    if !args.only.is_empty() {
        invitation.invitees.invite_only(&args.only);
    }
    if args.tie_breaker.is_some() {
        writeln!(io::stdout().lock(), "{}", baton_config::SPLIT_BRAIN_RISK)?;
    }
    let deadline = Instant::now() + Duration::from_nanos(args.invite.timeout);
    // A trial can do no harm, so its agents start without a further command.
    let unit = if invitation.is_trial && Path::new("/run/systemd/system").exists() {
        local_files::unit_of(file)
    } else {
        None
    };
    let join_options = [
        (invitation.is_trial, " --trial"),
        (invitation.admin_key.is_some(), " --accept-changes"),
        (unit.is_some(), " --start"),
    ];
    let join_options: String = join_options.iter().filter(|(applies, _)| *applies).map(|(_, option)| *option).collect();
    let (host, events) = start_server(&args.invite, &invitation, deadline, &join_options)?;
    let mut offered = false;
    loop {
        if !offered && let Some(invitees) = host.finalize_invitees() {
            let members = if invitation.draft.is_none() || args.backplane_only {
                invitees.all().to_vec()
            } else {
                add_client_network(&host, &events, &args.vip_addresses())?
            };
            let texts = files_to_distribute(&invitation, &members, args, file)?;
            // The members that have already joined may be serving the VIPs.
            if args.only.is_empty() {
                check_vips(agent, &texts.config, invitation.draft.is_some())?;
            }
            if invitation.draft.is_some() {
                local_files::write(file, &texts, false)?;
            }
            invitation.offer(&host, texts.configuration);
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
    if let Some(unit) = unit {
        local_files::start_agent(file, &unit)?;
        let text =
            "All members have joined, and the trial is starting. Next, run `baton status`, and then `baton cutover`.";
        writeln!(io::stdout().lock(), "{text}")?;
        return Ok(Exit::Success);
    }
    writeln!(
        io::stdout().lock(),
        "All members have joined. Next, run this on every member, including this one: {}",
        local_files::start_command(file)
    )?;
    Ok(Exit::Success)
}

/// Warns of VIPs that are in use, because another daemon may serve them until the cutover. The gateway's
/// address on the command line is refused as a typing error.
fn check_vips(agent: Agent, config: &Config, is_from_options: bool) -> Result<(), CliError> {
    let is_trial = config.shared.migrate_from.is_some();
    let test = (agent.test_vips)(&if is_trial { config.clone().into_trial() } else { config.clone() })?;
    for found in &test.in_use {
        if found.is_gateway && is_from_options {
            return Err(CliError::Usage(format!("nothing was written, because {found}; correct `--vip`")));
        }
        eprintln!("warning: {found}; correct the VIP, or remove it from that machine before you start Baton");
    }
    test.warnings.iter().chain(&test.missing_target).for_each(|warning| eprintln!("warning: {warning}"));
    Ok(())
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

/// Prepares to distribute the existing configuration unchanged.
fn invite_with_existing_config(args: &Args, file: &Path) -> Result<Invitation, CliError> {
    let text = config::read_with_local(file)?;
    // Validate first, so that no key is generated for an invalid file.
    let key = ClusterKey::random()?;
    let candidate = config::check_text(file, &text, None, &key, baton_resources::parsers())?.config;
    if args.haproxy.as_deref().is_some_and(|wanted| !haproxy::is_configured(&candidate, wanted)) {
        return Err(CliError::Usage(format!(
            "{} already exists and was not changed, so `--haproxy` has no effect. Add a [[group.haproxy]] section \
             instead, with `baton config edit` if the agents run; see docs/how-to/haproxy.md",
            file.display()
        )));
    }
    let is_contradicted = match args.trial {
        Some(old_daemon) => !trial::resumes(old_daemon, args.name.as_deref(), &args.draft(), &candidate),
        None => args.describes_cluster() && !matches_existing_config(args, &candidate, &text),
    };
    if is_contradicted {
        return Err(CliError::Usage(format!(
            "{} already exists and was not changed. Run `baton cluster init` without the options that describe \
             the cluster to use this file, or move the file away",
            file.display()
        )));
    }
    let missing = [
        (args.own.accept_changes && !candidate.this.accept_changes).then_some("`accept_changes = true` in [this]"),
        (args.admin_key && candidate.shared.admin_key_file.is_none())
            .then_some("`admin_key_file = \"admin.key\"` in [cluster]"),
    ];
    let missing = missing.into_iter().flatten().collect::<Vec<_>>().join(" and ");
    if !missing.is_empty() {
        return Err(CliError::Usage(format!(
            "{} already exists and was not changed. Set {missing}, and run the command again",
            file.display()
        )));
    }
    check_holds_admin_key(&candidate, &candidate.this.name)?;
    let key_files = [("cluster", config::key_file_of(file, &text)), ("admin", candidate.admin_key_path(file))];
    for (kind, key_file) in key_files {
        let Some(key_file) = key_file.filter(|key_file| is_missing(key_file)) else { continue };
        if !args.only.is_empty() {
            return Err(CliError::Usage(format!(
                "{} does not exist; copy it from a member that has already joined",
                key_file.display()
            )));
        }
        let undisturbed = SignalGuard::ignore_termination();
        files::install(&key_file, ClusterKey::random()?.to_text().as_bytes(), 0o600, false)?;
        drop(undisturbed);
        writeln!(io::stdout().lock(), "generated the {kind} key {}", key_file.display())?;
    }
    let config = config::load(file, None, baton_resources::parsers())?.config;
    local_files::report_problems(file)?;
    let mut invitees = Invitees::from_config(&config.shared);
    invitees.exclude(&config.this.name);
    Ok(Invitation {
        me: config.this.name.to_string(),
        port: config.shared.port,
        is_trial: config.shared.migrate_from.is_some(),
        admin_key: AdminKey::read_file(&config, file)?,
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
        if !args.backplane_only
            && let Some(member) = config.shared.voter_named(&invitee.name)
            && let Some(added) = member.links.get(invitee.backplane.len())
        {
            invitee.backplane.push(added.address);
        }
        if invitee.name == me && !args.own.interfaces.is_empty() {
            invitee.interfaces.clone_from(&args.own.interfaces);
        } else if invitee.interfaces.is_empty()
            && let Some(voter) = config.shared.voter_named(&invitee.name)
        {
            invitee.interfaces.clone_from(&voter.interfaces);
        }
    }
    // Another version may have written other comments.
    // The devices of the VIPs depend on the machines' addresses, and not on the options.
    let is_setting = |line: &&str| !line.starts_with('#') && !line.starts_with("device = ");
    let expected = with_local_section(&draft.text(me, &invitees), me, &args.own.settings());
    expected.lines().filter(is_setting).eq(text.lines().filter(is_setting))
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
    if draft.network_tie_breaker && !draft.is_two_node() {
        return Err(CliError::Usage(
            "`--tie-breaker` is for exactly two nodes; three members do not need it".to_owned(),
        ));
    }
    if draft.is_two_node() && draft.fences.is_empty() && !draft.network_tie_breaker {
        return Err(CliError::Usage(PAIR_CHOICES.to_owned()));
    }
    let key = local_files::key_at(file.with_file_name("cluster.key"))?;
    let mut invitees =
        Invitees::for_new_config(draft.invitees(), draft.vips.iter().map(|vip| (vip.address, vip.prefix)).collect());
    // Validate before inviting other members. At this point, only the interfaces that were given as
    // options can be checked.
    let first = draft.nodes.first().map_or("", |node| &node.name);
    let config_of = |member: &str, invitees: &Invitees| {
        let text = with_local_section(&draft.text(member, invitees.all()), member, &args.own.settings());
        config::check_text(file, &text, None, &key, baton_resources::parsers()).map(|loaded| loaded.config)
    };
    let config = config_of(first, &invitees)?;
    let me = invitees.claim(&args.own.hello(file)?).map_err(|refusal| CliError::Usage(refusal.to_string()))?;
    invitees.exclude(&me);
    check_holds_admin_key(&config, &me)?;
    let admin_key = config.admin_key_path(file).map(local_files::key_at).transpose()?;
    if draft.haproxy.is_some() {
        haproxy::check(&config_of(&me, &invitees)?)?;
    } else if let Some(offer) = haproxy::offer() {
        eprintln!("{offer}");
    }
    Ok(Invitation { me, port: config.shared.port, key, admin_key, invitees, draft: Some(draft), is_trial: false })
}

/// Returns the key and the configuration to distribute. Each joining member replaces the `[this]`
/// section with its own.
fn files_to_distribute(
    invitation: &Invitation,
    members: &[Invitee],
    args: &Args,
    file: &Path,
) -> Result<ClusterFiles, CliError> {
    let complete = |text: &str| with_local_section(text, &invitation.me, &args.own.settings());
    let configuration = match (&invitation.draft, args.trial) {
        (Some(draft), Some(old_daemon)) => trial::checked(file, complete(&trial::import(old_daemon, draft, members)?))?,
        (Some(draft), None) => complete(&draft.text(&invitation.me, members)),
        (None, _) => config::read_with_local(file)?,
    };
    local_files::validate(
        file,
        configuration,
        &invitation.me,
        &invitation.key.to_text(),
        invitation.admin_key.as_ref().map(ClusterKey::to_text),
    )
}

fn check_holds_admin_key(config: &Config, me: &str) -> Result<(), CliError> {
    if config.shared.admin_key_file.is_some()
        && config.shared.voter_named(me).is_some_and(|me| me.role == Role::Arbiter)
    {
        return Err(CliError::Usage("an arbiter must not have the admin key; run this command on a node".to_owned()));
    }
    Ok(())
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
