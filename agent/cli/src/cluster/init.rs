//! `baton cluster init`: the first machine of a new cluster. It writes key and configuration where there are none, and lets the others
//! fetch both by a token.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::Path,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use super::{
    super::{
        exit::{Exit, Failure},
        fence,
        restart::time,
    },
    place::{self, Texts},
};
use baton_cluster::ids::Nanos;
use baton_config::{self as config, ClusterKey, Config, duration, with_own};
use baton_joining::{
    draft::{Draft, Fence, Machine, Vip},
    files::{self, Undisturbed},
    host::{self, Host, News},
    invitees::Invitees,
    token::{ADDRESSES_MAX, Token},
};

/// Arguments of `baton cluster init`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A node and its backplane address (repeatable). Append further addresses and the client-facing interface with
    /// commas: lb1=10.0.0.1,10.1.0.1,interface=eth0
    #[arg(long = "node", value_name = "NAME=ADDRESS")]
    nodes: Vec<Machine>,
    /// An arbiter (a member that only votes) and its backplane address (repeatable). Append ,interface=eth0 to let
    /// it probe the VIPs
    #[arg(long = "arbiter", value_name = "NAME=ADDRESS")]
    arbiters: Vec<Machine>,
    /// A VIP and its group, such as web=192.0.2.10/24 (repeatable)
    #[arg(long = "vip", value_name = "GROUP=ADDRESS/PREFIX")]
    vips: Vec<Vip>,
    /// Fence agent of a node, required in a two-node cluster without an arbiter (repeatable). Append its parameters
    /// as ,NAME=VALUE. For a password, give the path of a file that contains it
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
    #[command(flatten)]
    own: place::Own,
    /// Invite only this member, because the others have already joined (repeatable)
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Address on which to accept joining members [default: this member's backplane addresses]
    #[arg(long, value_name = "ADDRESS")]
    listen: Vec<IpAddr>,
    /// TCP port on which to accept joining members [default: the cluster port + 1]
    #[arg(long)]
    port: Option<u16>,
    /// How long the token is valid
    #[arg(long, visible_alias = "within", value_name = "TIME", default_value = "30m", value_parser = time)]
    timeout: Nanos,
}

impl Args {
    /// Whether an option says what the configuration is to be.
    fn describe(&self) -> bool {
        let Self { nodes, arbiters, vips, fences, name, profile, cluster_port, own, .. } = self;
        !(nodes.is_empty() && arbiters.is_empty() && vips.is_empty() && fences.is_empty())
            || name.is_some()
            || profile.is_some()
            || cluster_port.is_some()
            || own.given()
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

/// What this machine invites to.
struct Invitation {
    me: String,
    port: u16,
    key: ClusterKey,
    invitees: Invitees,
    /// The configuration, unless other machines have still to say what belongs there.
    draft: Option<Draft>,
}

/// Invites, and waits until all machines have joined.
pub(crate) fn run(args: &Args, file: &Path) -> Result<Exit, Failure> {
    let mut invitation = if absent(file) { drafted(args, file)? } else { existing(args, file)? };
    if let Some(unknown) = args.only.iter().find(|only| !invitation.invitees.waits_for().contains(only)) {
        let free = invitation.invitees.waits_for().join(", ");
        return Err(Failure::Wrong(format!(
            "invalid `--only {unknown}`; the other members in the configuration are: {free}"
        )));
    }
    if !args.only.is_empty() {
        invitation.invitees.keep(&args.only);
    }
    let until = Instant::now() + Duration::from_nanos(args.timeout);
    let (host, news) = open(args, &invitation, until)?;
    let mut offered = false;
    loop {
        if !offered && let Some(invitees) = host.complete() {
            let texts = texts(&invitation, &invitees, &args.own.settings, file)?;
            if invitation.draft.is_some() {
                place::write(file, &texts, false)?;
            }
            host.offer(texts.key, texts.configuration);
            offered = true;
            if invitation.draft.is_some() {
                place::examine(file)?;
            }
        }
        let waits = host.invitees().waits_for();
        if waits.is_empty() {
            break;
        }
        let left = until.saturating_duration_since(Instant::now());
        // However much there is to tell, the time ends.
        if left.is_zero() {
            return Err(late(args, offered, &waits));
        }
        if let Ok(news) = news.recv_timeout(left) {
            tell(&news)?;
        }
    }
    news.try_iter().try_for_each(|news| tell(&news))?;
    fence::try_those_of_others(file)?;
    writeln!(
        io::stdout().lock(),
        "All members have joined. Next, run this on every member, including this one: {}",
        place::start(file)
    )?;
    Ok(Exit::Done)
}

/// Whether there is no such file. One that cannot be looked at is there: reading it says why.
fn absent(file: &Path) -> bool {
    std::fs::symlink_metadata(file).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// The configuration is there: it is handed out as it stands.
fn existing(args: &Args, file: &Path) -> Result<Invitation, Failure> {
    let text = config::read(file)?;
    // A file with mistakes gets no key.
    let key = ClusterKey::random()?;
    let trial = config::check_text(file, &text, None, &key)?.config;
    if args.describe() && !wrote(args, &trial, &text) {
        return Err(Failure::Wrong(format!(
            "{} already exists and was not changed. Run `baton cluster init` without the options that describe \
             the cluster to use this file, or move the file away",
            file.display()
        )));
    }
    if let Some(key_file) = config::key_file_of(file, &text).filter(|key_file| absent(key_file)) {
        if !args.only.is_empty() {
            return Err(Failure::Wrong(format!(
                "{} does not exist; copy it from a member that has already joined",
                key_file.display()
            )));
        }
        let undisturbed = Undisturbed::begin();
        files::place(&key_file, key.to_text().as_bytes(), 0o600, false)?;
        drop(undisturbed);
        writeln!(io::stdout().lock(), "generated the cluster key {}", key_file.display())?;
    }
    let config = config::load(file, None)?.config;
    place::examine(file)?;
    let mut invitees = Invitees::of(&config.shared);
    invitees.hold(&config.this.name);
    Ok(Invitation {
        me: config.this.name.to_string(),
        port: config.shared.port,
        key: config.key,
        invitees,
        draft: None,
    })
}

/// Whether the same command wrote this file: then it goes on.
fn wrote(args: &Args, config: &Config, text: &str) -> bool {
    let draft = args.draft();
    let me = args.own.machine.as_deref().unwrap_or(&config.this.name);
    let mut invitees = draft.invitees();
    for invitee in &mut invitees {
        if invitee.name == me && !args.own.front.is_empty() {
            invitee.front.clone_from(&args.own.front);
        } else if invitee.front.is_empty()
            && let Some(voter) = config.shared.voter_named(&invitee.name)
        {
            invitee.front.clone_from(&voter.front);
        }
    }
    with_own(&draft.text(me, &invitees), me, &args.own.settings) == text
}

/// There is none: the options say what it is to be.
fn drafted(args: &Args, file: &Path) -> Result<Invitation, Failure> {
    let draft = args.draft();
    if draft.nodes.is_empty() {
        return Err(Failure::Wrong(format!(
            "{} does not exist. Create it (see config/lb-pair.toml for an example), or describe the cluster \
             with options:\n  baton cluster init --node lb1=10.0.0.1 --node lb2=10.0.0.2 --arbiter \
             arb=10.0.0.3 --vip web=192.0.2.10/24",
            file.display()
        )));
    }
    if draft.is_pair() && draft.fences.is_empty() {
        return Err(Failure::Wrong(
            "two nodes cannot distinguish a failed peer from a failed link. Either add an arbiter, which can \
             be any Linux machine, even a small cloud VM:\n  --arbiter arb=10.0.0.3\nor configure fencing for \
             both nodes (see docs/how-to/two-node-cluster.md):\n  --fence \
             lb1=fence_ipmilan,ip=10.9.0.1,username=baton,password=/etc/baton/ipmi.password --fence lb2=…"
                .to_owned(),
        ));
    }
    let key_file = file.with_file_name("cluster.key");
    let key = if absent(&key_file) { ClusterKey::random()? } else { ClusterKey::read(&key_file)? };
    let mut invitees =
        Invitees::open(draft.invitees(), draft.vips.iter().map(|vip| (vip.address, vip.prefix)).collect());
    // Mistakes first, before anybody is asked for anything: of the fronts only those that were given can be wrong.
    let first = draft.nodes.first().map_or("", |node| &node.name);
    let trial = with_own(&draft.text(first, invitees.all()), first, &args.own.settings);
    let config = config::check_text(file, &trial, None, &key)?.config;
    let me = invitees.take(&args.own.hello(file)?).map_err(|refusal| Failure::Wrong(refusal.to_string()))?;
    invitees.hold(&me);
    Ok(Invitation { me, port: config.shared.port, key, invitees, draft: Some(draft) })
}

/// Key and configuration as they are handed out: the other machines put their own part into it.
fn texts(
    invitation: &Invitation,
    invitees: &Invitees,
    settings: &[(String, String)],
    file: &Path,
) -> Result<Texts, Failure> {
    let configuration = match &invitation.draft {
        Some(draft) => with_own(&draft.text(&invitation.me, invitees.all()), &invitation.me, settings),
        None => config::read(file)?,
    };
    place::checked(file, configuration, &invitation.me, &invitation.key.to_text())
}

/// Opens the door, and says what to type elsewhere.
fn open(args: &Args, invitation: &Invitation, until: Instant) -> Result<(Arc<Host>, mpsc::Receiver<News>), Failure> {
    let own = invitation.invitees.all().iter().find(|invitee| invitee.name == invitation.me);
    let addresses =
        if args.listen.is_empty() { own.map(|invitee| invitee.backplane.clone()) } else { Some(args.listen.clone()) };
    let mut addresses = addresses.unwrap_or_default();
    addresses.truncate(ADDRESSES_MAX);
    let port = args.port.unwrap_or_else(|| invitation.port.checked_add(1).unwrap_or(invitation.port - 1));
    let (listeners, failed) = host::bind(&addresses, port);
    for (address, error) in &failed {
        eprintln!("baton: cannot listen on {address}: {error}");
    }
    let bound: Vec<_> = listeners.iter().filter_map(|listener| listener.local_addr().ok()).collect();
    let Some(first) = bound.first() else {
        return Err(Failure::Undone(
            "cannot listen for joining members on any address; bring up the backplane interface, or choose \
             another address with `--listen` or another port with `--port`"
                .to_owned(),
        ));
    };
    let token =
        Token::new(bound.iter().map(|address| address.ip()).collect(), first.port()).map_err(Failure::Undone)?;
    let (sender, news) = mpsc::channel();
    let host = Host::open(listeners, token.psk(), invitation.invitees.clone(), until, sender)?;
    writeln!(
        io::stdout().lock(),
        "This machine is {}. Run this command as root on the other members ({}) within {}:\n\n  baton cluster \
         join {token}\n",
        invitation.me,
        invitation.invitees.waits_for().join(", "),
        shown(args.timeout)
    )?;
    Ok((host, news))
}

fn tell(news: &News) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match news {
        News::Came(name, from) => writeln!(out, "{name} connected from {from}"),
        News::Joined(name, from) => writeln!(out, "{name} has joined from {from}"),
        // What another machine says may hold anything.
        News::Failed(from, why) => writeln!(out, "{from} did not join: {}", why.replace(char::is_control, " ")),
        News::Stranger(from, total) => {
            writeln!(out, "rejected a connection from {from} without a valid token ({total} so far)")
        }
    }
}

/// As people say it.
fn shown(within: Nanos) -> String {
    const MINUTE: Nanos = 60_000_000_000;
    match within / MINUTE {
        minutes if minutes > 1 && within.is_multiple_of(MINUTE) => format!("{minutes} minutes"),
        _ => duration::show(within),
    }
}

fn late(args: &Args, offered: bool, waits: &[String]) -> Failure {
    let (missing, within) = (waits.join(", "), shown(args.timeout));
    let next = if offered {
        let only: Vec<String> = waits.iter().map(|name| format!(" --only {name}")).collect();
        format!("the other members remain joined. Run `baton cluster init{}` to create a new token", only.concat())
    } else {
        "nothing was written. Run the same command again, or specify the interfaces with `--node \
         NAME=ADDRESS,interface=INTERFACE`"
            .to_owned()
    };
    Failure::Late(format!("{missing} did not join within {within}; {next}"))
}
