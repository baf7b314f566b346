//! `baton key`: rotates the key of a running cluster.
//!
//! A rotation has three steps: accept the new key, sign with it, and stop accepting the old key.
//! Each step must be complete on all members before the next one begins.
//!
//! `rotate` performs all steps and sends the new key over the backplane. With the other commands,
//! the operator copies the key file, so that an intruder with the old key cannot obtain it.

mod rotate;

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Subcommand;

use super::{
    client::Client,
    exit::{CliError, Exit},
    keygen, table,
};
use baton_api::status::{StatusReport, VoterStatus};
use baton_config::{self as config, ClusterKey, OtherKeyRole};

/// How long to wait until every member has reported which keys it accepts.
const KEY_REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `baton key`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Generate a new cluster key file
    ///
    /// The file is created with mode 0600. To replace the key of a running cluster, use
    /// `baton key rotate` instead.
    Generate(keygen::Args),
    /// Show the key fingerprints of each member and the next rotation step
    List,
    /// Replace the key on all members without interrupting clients
    ///
    /// Performs the three steps below on one member at a time. All members must be running and have
    /// `accept_changes = true` in [this]. The members finish even if the command is interrupted.
    Rotate,
    /// Add a new key to this member's key file (rotation step 1)
    ///
    /// The agent accepts the new key in addition to the current one. Copy the key file to every
    /// member, then reload the agents one at a time.
    Add,
    /// Sign with the new key and still accept the old one (rotation step 2)
    ///
    /// Refused until all members accept the new key. Run it on every member, followed by a reload.
    Switch(RotationArgs),
    /// Stop accepting the old key (rotation step 3)
    ///
    /// Refused until all members sign with the new key. Run it on every member, followed by a
    /// reload.
    Retire(RotationArgs),
}

#[derive(Debug, clap::Args)]
struct RotationArgs {
    /// Do not check that the other members are ready; those that are not lose contact with this one
    #[arg(long)]
    force: bool,
}

/// Lists the keys, or performs a rotation step on this member's key file.
pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    connect: impl Fn() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    if let Action::Generate(args) = &args.action {
        return keygen::run(args);
    }
    if let Action::Rotate = args.action {
        return rotate::run(connect);
    }
    if let Action::List = args.action {
        let status = connect()?.status()?;
        writeln!(io::stdout().lock(), "{}{}", table::keys(&status), next_step(&status))?;
        return Ok(Exit::Success);
    }
    let path = key_file(file)?;
    let key = ClusterKey::read(&path)?;
    let file_name = path.display();
    let (key, next) = match &args.action {
        Action::Generate(_) | Action::List | Action::Rotate | Action::Add => {
            if key.other_role().is_some() {
                return Err(CliError::Usage(format!(
                    "{file_name} already contains a second key; run `baton key list` to see whether `baton key \
                     switch` or `baton key retire` is next"
                )));
            }
            let next = format!(
                "added a new key to {file_name}. Copy the file to every member of the cluster, for example:\n  scp \
                 -p {file_name} root@lb2:{file_name}\nThen run `baton reload` on one member at a time, and \
                 continue with `baton key switch`"
            );
            (key.with_next(&ClusterKey::random()?), next)
        }
        Action::Switch(change) => {
            let switched = key.rotated().ok_or_else(|| {
                let problem = if key.other_role() == Some(OtherKeyRole::Old) {
                    "already has the new key as its signing key"
                } else {
                    "contains no new key"
                };
                CliError::Usage(format!("{file_name} {problem}; run `baton key list` to see the next step"))
            })?;
            if !change.force {
                check_members_ready(
                    &wait_for_key_reports(&mut connect()?)?,
                    &switched,
                    "does not accept the new key",
                    |v, new| v.keys.contains(new),
                )?;
            }
            (
                switched,
                format!(
                    "made the new key the signing key in {file_name}. Run `baton reload` to apply it, \
                     then repeat both commands on every other member"
                ),
            )
        }
        Action::Retire(change) => {
            match key.other_role() {
                None => {
                    return Err(CliError::Usage(format!(
                        "{file_name} contains only one key, so there is none to retire"
                    )));
                }
                Some(OtherKeyRole::Next) => {
                    return Err(CliError::Usage(format!(
                        "the old key is still the signing key in {file_name}; run `baton key switch` first \
                         (`baton key list` shows all members)"
                    )));
                }
                Some(OtherKeyRole::Old) => {}
            }
            if !change.force {
                check_members_ready(
                    &wait_for_key_reports(&mut connect()?)?,
                    &key,
                    "does not sign with the new key",
                    |v, kept| v.keys.first() == Some(kept),
                )?;
            }
            (
                key.without_other(),
                format!(
                    "removed the old key from {file_name}. Run `baton reload` to apply it, then repeat \
                     both commands on every other member"
                ),
            )
        }
    };
    key.replace(&path)?;
    writeln!(io::stdout().lock(), "{next}")?;
    Ok(Exit::Success)
}

/// Returns the status once every member has reported its keys, or after [`KEY_REPORT_TIMEOUT`]. An
/// agent that has just started or reloaded has not received these reports yet.
fn wait_for_key_reports(client: &mut Client) -> Result<StatusReport, CliError> {
    let start = Instant::now();
    loop {
        let status = client.status()?;
        if status.voters.iter().all(|v| !v.keys.is_empty()) || start.elapsed() >= KEY_REPORT_TIMEOUT {
            return Ok(status);
        }
        client.wait_for_change()?;
    }
}

/// Fails unless `is_ready` holds for every member and the fingerprint of the signing key in `key`.
fn check_members_ready(
    status: &StatusReport,
    key: &ClusterKey,
    problem: &str,
    is_ready: impl Fn(&VoterStatus, &String) -> bool,
) -> Result<(), CliError> {
    let [wanted, ..] = &*key.fingerprints(&status.cluster) else { return Ok(()) };
    let wanted = format!("{wanted:08x}");
    match status.voters.iter().find(|v| !is_ready(v, &wanted)) {
        None => Ok(()),
        Some(v) if v.keys.is_empty() => Err(CliError::NotReady(format!(
            "{} has not reported which keys it accepts; start its agent or remove it from the configuration \
             (see `baton key list`). With `--force`, it is cut off until it has the same key file",
            v.name
        ))),
        Some(v) => Err(CliError::NotReady(format!(
            "{} {problem} yet; copy the same key file to it and run `baton reload` there (see `baton \
             key list`)",
            v.name
        ))),
    }
}

/// Describes the next rotation step, based on the keys that the members report.
fn next_step(status: &StatusReport) -> String {
    let own = status.voters.iter().find(|v| v.me).map(|v| &*v.keys).unwrap_or_default();
    let all = |is: &dyn Fn(&VoterStatus) -> bool| status.voters.iter().all(is);
    let signs = |key: Option<&String>| all(&|v| v.keys.first() == key);
    let accept = |key: Option<&String>| key.is_some_and(|key| all(&|v| v.keys.contains(key)));
    let text = if all(&|v| v.keys.len() == 1 && v.keys == own) {
        "all members use the same single key; `baton key rotate` or `baton key add` starts a rotation"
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

fn key_file(file: Option<&Path>) -> Result<PathBuf, CliError> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    config::key_file_of(file, &config::read(file)?)
        .ok_or_else(|| CliError::Usage(format!("{} has no `key_file` in [cluster]", file.display())))
}
