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
    table,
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
    /// Show by which key each machine signs and which others it accepts, as fingerprints, and what comes next
    List,
    /// Write a new random key into this machine's key file, to be accepted beside the present one
    Add,
    /// Sign by the new key, and accept the old one still; refused until all machines accept the new one
    Switch(Change),
    /// Accept the old key no more; refused until all machines sign by the new one
    Retire(Change),
}

#[derive(Debug, clap::Args)]
struct Change {
    /// Do not ask whether the others are ready; those that are not are cut off
    #[arg(long)]
    force: bool,
}

/// Shows the keys, or takes a step in this machine's key file.
pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, Failure>,
) -> Result<Exit, Failure> {
    if let What::List = args.what {
        let status = connect()?.status()?;
        writeln!(io::stdout().lock(), "{}{}", table::keys(&status), next_step(&status))?;
        return Ok(Exit::Done);
    }
    let path = key_file(file)?;
    let key = ClusterKey::read(&path)?;
    let shown = path.display();
    let (key, next) = match &args.what {
        What::List | What::Add => {
            if key.turn().is_some() {
                return Err(Failure::Wrong(format!(
                    "{shown} has a second key already: go on with `baton key switch` or `baton key retire`; `baton key list` says which"
                )));
            }
            let next = format!(
                "{shown} has a second key now, which is to be accepted. Copy the file to all machines of the cluster, for example:\n  \
                 scp -p {shown} root@lb2:{shown}\nThen `systemctl reload baton` on one after the other, and `baton key switch`"
            );
            (key.before(&ClusterKey::random()?), next)
        }
        What::Switch(change) => {
            let turned = key.turned().ok_or_else(|| {
                let what =
                    if key.turn() == Some(OtherKeyRole::Old) { "is by the new key already" } else { "has no next key" };
                Failure::Wrong(format!("{shown} {what}; `baton key list` says what comes next"))
            })?;
            if !change.force {
                ready(&told(&mut connect()?)?, &turned, "does not accept the new key", |v, new| v.keys.contains(new))?;
            }
            (
                turned,
                format!(
                    "{shown} signs by the new key from the next `systemctl reload baton` on. Do both on all machines"
                ),
            )
        }
        What::Retire(change) => {
            match key.turn() {
                None => return Err(Failure::Wrong(format!("{shown} has one key alone: there is none to retire"))),
                Some(OtherKeyRole::Next) => {
                    return Err(Failure::Wrong(format!(
                        "{shown} signs by the old key still: `baton key switch` comes first; `baton key list` shows all machines"
                    )));
                }
                Some(OtherKeyRole::Old) => {}
            }
            if !change.force {
                ready(&told(&mut connect()?)?, &key, "signs by the other key", |v, kept| v.keys.first() == Some(kept))?;
            }
            (
                key.alone(),
                format!(
                    "{shown} has one key alone, from the next `systemctl reload baton` on. Do both on all machines"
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
            "{} has not said which keys it accepts: start its agent, or take it out of the configuration; `--force` goes on, and cuts it \
             off until it has the same key file; `baton key list` shows all machines",
            v.name
        ))),
        Some(v) => Err(Failure::NotReady(format!(
            "{} {lacks} yet: give it the same key file, and `systemctl reload baton` there; `baton key list` shows all machines",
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
        "one key, and all machines have it; `baton key add` begins a change"
    } else if signs(own.first()) && accept(own.get(1)) {
        "all machines accept both keys and sign by the same one: `baton key switch` on each, or `baton key retire` if that is done"
    } else if accept(own.first()) && accept(own.get(1)) {
        "the machines sign by different keys, and accept both: `baton key switch` and `systemctl reload baton` where the old one signs"
    } else {
        "the machines accept different keys: finish the last step on all of them, each with `systemctl reload baton`"
    };
    text.to_owned()
}

fn key_file(file: Option<&Path>) -> Result<PathBuf, Failure> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    config::key_file_of(file, &config::read(file)?)
        .ok_or_else(|| Failure::Wrong(format!("{} names no `key_file` under [cluster]", file.display())))
}
