//! `baton key`: the cluster's key is changed while the cluster runs, in three steps, each on all machines before the next one begins:
//! accept the next key, sign by it, accept the old one no more.
//!
//! The key itself goes from machine to machine by the operator's own means: over the backplane, whoever has the old key could take
//! the new one as well.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use clap::Subcommand;

use super::{
    client::{Client, LOOK},
    exit::{Exit, Failure},
    keygen, table,
};
use baton_api::status::{StatusReport, VoterStatus};
use baton_config::{self as config, ClusterKey, OtherKeyRole};

/// How long a machine may take to say which keys it accepts.
const TELL_TIME: Duration = Duration::from_secs(3);

/// Arguments of `baton key`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Generate a new cluster key file
    ///
    /// The file is created with mode 0600. To replace the key of a running cluster, use `baton key add` instead.
    Generate(keygen::Args),
    /// Show the key fingerprints of each member and the next rotation step
    List,
    /// Add a new key to this member's key file (rotation step 1)
    ///
    /// The agent accepts the new key in addition to the current one. Copy the key file to every member, then reload
    /// the agents one at a time.
    Add,
    /// Sign with the new key and still accept the old one (rotation step 2)
    ///
    /// Refused until all members accept the new key. Run it on every member, followed by a reload.
    Switch(Change),
    /// Stop accepting the old key (rotation step 3)
    ///
    /// Refused until all members sign with the new key. Run it on every member, followed by a reload.
    Retire(Change),
}

#[derive(Debug, clap::Args)]
struct Change {
    /// Do not check that the other members are ready; those that are not lose contact with this one
    #[arg(long)]
    force: bool,
}

/// Shows the keys, or takes a step in this machine's key file.
pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, Failure>,
) -> Result<Exit, Failure> {
    if let What::Generate(args) = &args.what {
        return keygen::run(args);
    }
    if let What::List = args.what {
        let status = connect()?.status()?;
        writeln!(io::stdout().lock(), "{}{}", table::keys(&status), next_step(&status))?;
        return Ok(Exit::Done);
    }
    let path = key_file(file)?;
    let key = ClusterKey::read(&path)?;
    let shown = path.display();
    let (key, next) = match &args.what {
        What::Generate(_) | What::List | What::Add => {
            if key.turn().is_some() {
                return Err(Failure::Wrong(format!(
                    "{shown} already contains a second key; run `baton key list` to see whether `baton key \
                     switch` or `baton key retire` is next"
                )));
            }
            let next = format!(
                "added a new key to {shown}. Copy the file to every member of the cluster, for example:\n  scp \
                 -p {shown} root@lb2:{shown}\nThen run `systemctl reload baton` on one member at a time, and \
                 continue with `baton key switch`"
            );
            (key.before(&ClusterKey::random()?), next)
        }
        What::Switch(change) => {
            let turned = key.turned().ok_or_else(|| {
                let what = if key.turn() == Some(OtherKeyRole::Old) {
                    "already has the new key as its signing key"
                } else {
                    "contains no new key"
                };
                Failure::Wrong(format!("{shown} {what}; run `baton key list` to see the next step"))
            })?;
            if !change.force {
                ready(&told(&mut connect()?)?, &turned, "does not accept the new key", |v, new| v.keys.contains(new))?;
            }
            (
                turned,
                format!(
                    "made the new key the signing key in {shown}. Run `systemctl reload baton` to apply it, \
                     then repeat both commands on every other member"
                ),
            )
        }
        What::Retire(change) => {
            match key.turn() {
                None => {
                    return Err(Failure::Wrong(format!("{shown} contains only one key, so there is none to retire")));
                }
                Some(OtherKeyRole::Next) => {
                    return Err(Failure::Wrong(format!(
                        "the old key is still the signing key in {shown}; run `baton key switch` first \
                         (`baton key list` shows all members)"
                    )));
                }
                Some(OtherKeyRole::Old) => {}
            }
            if !change.force {
                ready(&told(&mut connect()?)?, &key, "does not sign with the new key", |v, kept| {
                    v.keys.first() == Some(kept)
                })?;
            }
            (
                key.alone(),
                format!(
                    "removed the old key from {shown}. Run `systemctl reload baton` to apply it, then repeat \
                     both commands on every other member"
                ),
            )
        }
    };
    key.replace(&path)?;
    writeln!(io::stdout().lock(), "{next}")?;
    Ok(Exit::Done)
}

/// The status, when every machine has said which keys it accepts. An agent that was started or reloaded a moment ago has not heard
/// from the others yet.
fn told(client: &mut Client) -> Result<StatusReport, Failure> {
    let start = Instant::now();
    loop {
        let status = client.status()?;
        if status.voters.iter().all(|v| !v.keys.is_empty()) || start.elapsed() >= TELL_TIME {
            return Ok(status);
        }
        thread::sleep(LOOK);
    }
}

/// Whether every machine of the cluster is ready for a step towards `key`.
fn ready(
    status: &StatusReport,
    key: &ClusterKey,
    lacks: &str,
    is_ready: impl Fn(&VoterStatus, &String) -> bool,
) -> Result<(), Failure> {
    let [wanted, ..] = &*key.fingerprints(&status.cluster) else { return Ok(()) };
    let wanted = format!("{wanted:08x}");
    match status.voters.iter().find(|v| !is_ready(v, &wanted)) {
        None => Ok(()),
        Some(v) if v.keys.is_empty() => Err(Failure::NotReady(format!(
            "{} has not reported which keys it accepts; start its agent or remove it from the configuration \
             (see `baton key list`). With `--force`, it is cut off until it has the same key file",
            v.name
        ))),
        Some(v) => Err(Failure::NotReady(format!(
            "{} {lacks} yet; copy the same key file to it and run `systemctl reload baton` there (see `baton \
             key list`)",
            v.name
        ))),
    }
}

/// What comes next, by what the machines say.
fn next_step(status: &StatusReport) -> String {
    let own = status.voters.iter().find(|v| v.me).map(|v| &*v.keys).unwrap_or_default();
    let all = |is: &dyn Fn(&VoterStatus) -> bool| status.voters.iter().all(is);
    let signs = |key: Option<&String>| all(&|v| v.keys.first() == key);
    let accept = |key: Option<&String>| key.is_some_and(|key| all(&|v| v.keys.contains(key)));
    let text = if all(&|v| v.keys.len() == 1 && v.keys == own) {
        "all members use the same single key; run `baton key add` to start a rotation"
    } else if signs(own.first()) && accept(own.get(1)) {
        "all members accept both keys and sign with the same one; run `baton key switch` on each, or `baton \
         key retire` if you have already switched"
    } else if accept(own.first()) && accept(own.get(1)) {
        "all members accept both keys but sign with different ones; run `baton key switch` and `systemctl \
         reload baton` on those that still sign with the old key"
    } else {
        "the members accept different keys; finish the last step on each of them, including `systemctl reload \
         baton`"
    };
    text.to_owned()
}

fn key_file(file: Option<&Path>) -> Result<PathBuf, Failure> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    config::key_file_of(file, &config::read(file)?)
        .ok_or_else(|| Failure::Wrong(format!("{} has no `key_file` in [cluster]", file.display())))
}
