//! `baton cluster join`: fetches the key and the configuration from the first member.

use std::{
    io::{self, Write as _},
    path::Path,
};

use super::{
    super::{
        exit::{CliError, Exit},
        fence,
    },
    local_files, trial,
};
use baton_config::{Config, Voter, local_file_of, with_local_section};
use baton_joining::{
    client::JoinClient,
    ports::{self, Ends},
    token::Token,
};
use baton_rollout::document;

/// Arguments of `baton cluster join`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Join token printed by `baton cluster init` or `baton member`
    token: Token,
    #[command(flatten)]
    own: local_files::LocalArgs,
    /// Replace an existing key and configuration, and keep the old files as *.old
    #[arg(long)]
    force: bool,
    /// Enable and start `baton.service` afterward, or `baton@NAME.service` for
    /// /etc/baton/NAME/baton.toml
    #[arg(long)]
    start: bool,
    /// Send this machine's keepalived.conf to `baton cluster init --trial`
    #[arg(long)]
    trial: bool,
    /// Join even if the cluster's ports are blocked between this machine and the inviting one
    #[arg(long)]
    skip_port_test: bool,
}

/// Joins the cluster. The command can be repeated after an interruption.
pub(crate) fn run(args: &Args, file: &Path) -> Result<Exit, CliError> {
    let unit = if args.start { local_files::unit_of(file) } else { None };
    if args.start && unit.is_none() {
        return Err(CliError::Usage(format!(
            "no systemd unit uses {}; omit `--start`, or use /etc/baton/baton.toml or /etc/baton/NAME/baton.toml",
            file.display()
        )));
    }
    let mut hello = args.own.hello(file)?;
    if args.trial {
        // An arbiter has no such file. If a node has none, the first member says so.
        hello.keepalived = trial::read_keepalived().ok();
    }
    let (mut guest, welcome) = JoinClient::request(&args.token, &hello, |missing| {
        eprintln!(
            "token accepted; waiting for {} to join (you can press Ctrl-C and run the same command later)",
            missing.join(", ")
        );
    })?;
    // Each machine opts in by itself.
    let received =
        document::without_local_key(&welcome.configuration, "accept_changes").unwrap_or(welcome.configuration);
    let configuration = with_local_section(&received, &welcome.name, &args.own.settings());
    let mut texts = local_files::validate(file, configuration, &welcome.name, &welcome.key, welcome.admin_key)?;
    if local_file_of(file).exists() {
        texts.configuration = document::split(&texts.configuration).map_err(CliError::Agent)?.0;
    }
    local_files::check_metrics_address(&texts.config)?;
    if welcome.tests_ports && !args.skip_port_test {
        test_ports(&mut guest, &texts.config, &args.token)?;
    }
    local_files::write(file, &texts, args.force)?;
    guest.confirm()?;
    local_files::report_problems(file)?;
    fence::test_peer_devices(file)?;
    local_files::offer_changes(file)?;
    let (name, cluster) = (&texts.config.this.name, &texts.config.shared.name);
    if let Some(unit) = unit {
        local_files::start_agent(file, &unit)?;
        writeln!(
            io::stdout().lock(),
            "This machine has joined cluster {cluster} as {name}, and its agent is running."
        )?;
        return Ok(Exit::Success);
    }
    writeln!(
        io::stdout().lock(),
        "This machine has joined cluster {cluster} as {name}. Next, run: {}",
        local_files::start_command(file)
    )?;
    Ok(Exit::Success)
}

/// Warns of each blocked port, and fails if no link to the inviting member works.
fn test_ports(guest: &mut JoinClient, config: &Config, token: &Token) -> Result<(), CliError> {
    let inviter = config.peers().find(|peer| peer.links.iter().any(|link| token.addresses.contains(&link.address)));
    let Some((me, inviter)) = config.me().zip(inviter) else { return Ok(()) };
    let links = guest.test_ports(links_between(config, me, inviter))?;
    let port = config.shared.port;
    let next = format!(
        "allow TCP and UDP port {port} in both directions in the firewalls of {} and {}",
        me.name, inviter.name
    );
    if !links.is_empty() && links.iter().all(|blocked| !blocked.is_empty()) {
        return Err(CliError::Failed(format!(
            "this machine has not joined:\n  {}\nTo continue, {next} and run this command again, or add `--skip-port-test`",
            links.concat().join("\n  ")
        )));
    }
    for blocked in links.concat() {
        eprintln!("warning: {blocked}, so that link will not work; {next}");
    }
    let others: Vec<Ends> =
        config.peers().filter(|peer| peer.id != inviter.id).flat_map(|peer| links_between(config, me, peer)).collect();
    let silent = ports::unanswered(&others);
    for Ends { own, other } in &silent {
        eprintln!(
            "warning: {} does not answer on TCP port {port} from {}; if that machine is running, allow TCP and UDP \
             port {port} in its firewall",
            other.ip(),
            own.ip()
        );
    }
    for (resource, node, port) in baton_resources::requirements::replication_ports(config) {
        let Some(peer) = config.shared.voters.get(&node) else { continue };
        let mut links = links_between(config, me, peer);
        links.retain(|ends| !silent.contains(ends));
        links.iter_mut().for_each(|ends| ends.other.set_port(port));
        if !links.is_empty() && ports::unanswered(&links) == links {
            eprintln!(
                "warning: {} does not answer on TCP port {port}, on which {resource} replicates; allow that port in its \
                 firewall, unless the replication uses another network than the backplane",
                peer.name
            );
        }
    }
    Ok(())
}

fn links_between(config: &Config, me: &Voter, peer: &Voter) -> Vec<Ends> {
    let ends = config.shared.endpoints(me).into_iter().zip(config.shared.endpoints(peer));
    ends.map(|(own, other)| Ends { own, other }).collect()
}
