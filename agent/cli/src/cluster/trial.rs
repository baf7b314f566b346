//! `baton cluster init --trial`: imports the old daemon's configuration from the machines themselves.

use std::{path::Path, time::Duration};

use super::{
    invitation::Invitation,
    local_files::{LocalArgs, key_at},
};
use crate::{exit::CliError, import};
use baton_config::{ClusterKey, Config, DEFAULT_PORT, OldDaemon, SecretText};
use baton_host::process;
use baton_import::{
    ImportOptions, Imported,
    keepalived::{self, installed::Running},
    pacemaker,
};
use baton_joining::{
    draft::Draft,
    files,
    invitees::{Invitee, Invitees},
};
use baton_types::ids::Role;

const CIB_TIMEOUT: Duration = Duration::from_secs(30);

/// Prepares to distribute a configuration that is imported once all nodes have connected.
pub(super) fn invite(
    old_daemon: OldDaemon,
    draft: Draft,
    own: &LocalArgs,
    file: &Path,
) -> Result<Invitation, CliError> {
    let usage = |text: &str| Err(CliError::Usage(text.to_owned()));
    if draft.nodes.len() < 2 {
        return usage("name each node and its own address, such as `--node lb1=192.0.2.11 --node lb2=192.0.2.12`");
    }
    let needs_tie_breaker = old_daemon == OldDaemon::Keepalived && draft.is_two_node();
    if needs_tie_breaker && !draft.network_tie_breaker {
        return usage(
            "two nodes need `--tie-breaker network` or an `--arbiter`; see docs/how-to/two-plain-machines.md",
        );
    }
    if !needs_tie_breaker && draft.network_tie_breaker {
        return usage("`--tie-breaker` is only for a keepalived pair without an arbiter");
    }
    if old_daemon == OldDaemon::Pacemaker && draft.haproxy.is_some() {
        return usage("`--haproxy` is not needed, because the import includes the services that Pacemaker runs");
    }
    let mut hello = own.hello(file)?;
    if old_daemon == OldDaemon::Keepalived {
        hello.keepalived = Some(read_keepalived()?);
    }
    let mut invitees = Invitees::for_import(draft.invitees());
    let me = invitees.claim(&hello).map_err(|refusal| CliError::Usage(refusal.to_string()))?;
    if !draft.nodes.iter().any(|node| node.name == me) {
        return usage("this machine is an arbiter; run this command on a node");
    }
    invitees.exclude(&me);
    let key = key_at(file.with_file_name("cluster.key"))?;
    let admin_key = Some(key_at(file.with_file_name("admin.key"))?);
    Ok(Invitation { me, port: DEFAULT_PORT, key, admin_key, invitees, draft: Some(draft), is_trial: true })
}

/// Returns whether an existing configuration is that of the requested trial. Omitted options match anything.
pub(super) fn resumes(old_daemon: OldDaemon, name: Option<&str>, draft: &Draft, existing: &Config) -> bool {
    let mut machines = draft.nodes.iter().chain(&draft.arbiters);
    let has_same_members = machines.all(|machine| {
        let Some(member) = existing.shared.voter_named(&machine.name) else { return false };
        machine.backplane.iter().all(|address| member.links.iter().any(|link| link.address == *address))
    });
    let count = draft.nodes.len() + draft.arbiters.len();
    let has_all_members = count == 0 || count == existing.shared.voters.len();
    let has_same_name = name.is_none_or(|name| name == &*existing.shared.name);
    existing.shared.migrate_from == Some(old_daemon) && has_same_members && has_all_members && has_same_name
}

/// Returns an imported configuration if it is valid. Otherwise saves it for the operator to complete.
pub(super) fn checked(file: &Path, text: String) -> Result<String, CliError> {
    let Err(errors) = baton_config::check_text(file, &text, None, &ClusterKey::random()?, baton_resources::parsers())
    else {
        return Ok(text);
    };
    files::install(file, text.as_bytes(), 0o600, false)?;
    CliError::from(errors).report();
    Err(CliError::Usage(format!("the import is incomplete; correct {}, and run `baton cluster init`", file.display())))
}

/// Returns the configuration of the keepalived on this machine.
pub(super) fn read_keepalived() -> Result<SecretText, CliError> {
    let running = Running::all().into_iter().find(|running| running.runs_vrrp);
    Ok(SecretText(running.map(|running| running.installation).unwrap_or_default().read()?.text()))
}

/// Converts the configuration of all nodes, and prints the report.
pub(super) fn import(old_daemon: OldDaemon, draft: &Draft, members: &[Invitee]) -> Result<String, CliError> {
    let options = ImportOptions {
        cluster: Some(draft.cluster.clone()),
        trial: true,
        nodes: draft.nodes.clone(),
        arbiters: draft.arbiters.clone(),
        network_tie_breaker: draft.network_tie_breaker,
        haproxy: draft.haproxy.clone(),
        ..ImportOptions::default()
    };
    let imported = match old_daemon {
        OldDaemon::Keepalived => import_keepalived(members, &options)?,
        OldDaemon::Pacemaker => pacemaker::import_text(&read_cib()?, "CIB", &options)?,
    };
    import::print_report(&imported)?;
    Ok(imported.toml)
}

fn import_keepalived(members: &[Invitee], options: &ImportOptions) -> Result<Imported, CliError> {
    let mut files = Vec::new();
    for node in members.iter().filter(|member| member.role == Role::Node) {
        let Some(text) = &node.keepalived else {
            return Err(CliError::Failed(format!(
                "nothing was written, because {} has sent no keepalived.conf; check that it can read the file, and that \
                 it joins with `--trial`",
                node.name
            )));
        };
        files.push((&*node.name, &*text.0));
    }
    Ok(keepalived::import_resolved(&files, options)?)
}

fn read_cib() -> Result<String, CliError> {
    // The CIB may be larger than the output that `process::run` keeps.
    let file = tempfile::NamedTempFile::new()?;
    let failed =
        |cause: &str| CliError::Failed(format!("`cibadmin --query` has failed ({cause}); check that Pacemaker runs"));
    let query = process::spawn(Path::new("/usr/sbin/cibadmin"), &["--query"], file.path());
    let query = query.map_err(|error| failed(&error.to_string()))?;
    query.terminate(CIB_TIMEOUT);
    let text = baton_import::source::read(file.path())?;
    if query.exit_status() == Some(process::ExitReason::Code(0)) { Ok(text) } else { Err(failed(text.trim())) }
}
