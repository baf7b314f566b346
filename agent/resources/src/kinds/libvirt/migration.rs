//! Live migration of a guest during a planned move, if `migrate` is configured.
//!
//! ```text
//! owner:  virsh migrate ─► memory is copied ─► QEMU exits ─► reported with the move's ID
//! target: the copy is paused ─► that move makes this node the owner ─► virsh resume
//! ```
//!
//! libvirt never resumes the copy by itself. Whatever happens to the two nodes, the copy resumes
//! only if the Raft log has made its node the owner through this same move. Any other start, and
//! any stop, destroys it.

use std::{collections::BTreeMap, io, net::IpAddr, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::config::{self, ADDRESS, Guest, NODE};
use super::{
    EXIT_DETECTION_TIMEOUT, Libvirt, POLL_INTERVAL, QUERY_TIMEOUT,
    domain::{GuestPresence, RunningGuest},
    query_state,
    virsh::{self, State},
};
use crate::{
    Health, Operation, PeerNode, PeerNodes, ResourceError,
    process::{blocking, percent_of},
};
use baton_config::Config;
use baton_host::process::ExitReason;
use baton_types::{backoff::Backoff, ids::VoterId};

/// How long to wait for an aborted migration to end. The abort can block if the target is dead.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to keep trying to resume a guest.
const RESUME_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum share of the start timeout for resuming. A start that timed out would count as
/// failed, and the guest would be stopped.
const RESUME_PERCENT: u32 = 50;
/// The delay between attempts to resume.
const RESUME_BACKOFF: Backoff<Duration> = Backoff { first: POLL_INTERVAL, longest: Duration::from_secs(1) };

/// Migrates the guest to another node, where it stays paused.
pub(super) async fn migrate_to(libvirt: &mut Libvirt, to: VoterId) -> Result<(), ResourceError> {
    let domain = Arc::clone(&libvirt.domain);
    let operation = Operation::Migrate;
    let (Some(uri), Some(other)) = (&domain.spec.migrate, domain.common.peers.0.get(&to)) else {
        let cause = format!("the target (member ID {to}) is not another node of this group");
        return Err(domain.failed(operation, cause, "use the same configuration on all members"));
    };
    let GuestPresence::RunningGuest(running) = libvirt.find(operation).await? else {
        return Err(domain.failed(operation, "the guest is not running", "see `baton group show`"));
    };
    let address = other.addresses.first().copied();
    let uri = target_uri(uri, other, address);
    // QEMU is expected to exit from here on.
    libvirt.unwatch();
    let argv = virsh::migrate(&running.guest, &uri, address);
    let mut failure = try_migrate(libvirt, &running, argv.clone(), operation).await?;
    if failure.as_ref().is_some_and(|reason| reason.contains("already"))
        && destroy_stale_copy(libvirt, &uri, &running).await
    {
        failure = try_migrate(libvirt, &running, argv, operation).await?;
    }
    let Some(reason) = failure else {
        info!(resource = libvirt.label, to = other.name, "live migration complete");
        domain.forget().map_err(|e| {
            domain.refused(operation, "cannot remove the guest's state file", &e, "check the run directory")
        })?;
        libvirt.migrated = true;
        return Ok(());
    };
    let remedy = format!(
        "check that `virsh --connect {uri} list` works on this node, or remove `migrate` so that the guest shuts \
         down for a move"
    );
    Err(domain.failed(operation, format!("live migration to {} failed ({reason})", other.name), remedy))
}

/// Runs `virsh migrate` once. Returns libvirt's error message if the migration failed.
async fn try_migrate(
    libvirt: &Libvirt,
    running: &RunningGuest,
    argv: Vec<String>,
    operation: Operation,
) -> Result<Option<String>, ResourceError> {
    let migration = libvirt.call(operation, move |domain, wanted| domain.begin_migration(&argv, wanted)).await?;
    libvirt.domain.clear_migration().map_err(|e| libvirt.domain.virsh_error(operation, &e))?;
    // The guest may resume on the target only after its QEMU has exited here.
    let migrated =
        migration.ended == Some(ExitReason::Code(0)) && timeout(QUERY_TIMEOUT, running.qemu.exited()).await.is_ok();
    Ok((!migrated).then(|| migration.failure_reason()))
}

/// Destroys a paused copy on the target, left by a migration whose source died. Returns whether
/// there was one.
async fn destroy_stale_copy(libvirt: &Libvirt, uri: &str, running: &RunningGuest) -> bool {
    let remote = Guest { uri: uri.to_owned(), domain: running.guest.domain.clone() };
    let is_paused = matches!(query_state(&remote, QUERY_TIMEOUT).await, Ok(State::Paused(_)));
    if is_paused {
        warn!(resource = libvirt.label, uri, "destroying a paused guest left on the target by an earlier migration");
        super::shutdown::run_virsh(libvirt, &remote, "destroy", QUERY_TIMEOUT).await;
    }
    is_paused
}

/// Resumes the guest on this node after its move was aborted.
pub(super) async fn resume_after_abort(libvirt: &mut Libvirt) -> Result<Health, ResourceError> {
    libvirt.migrated = false;
    abort_migration_job(libvirt, Operation::AbortMigration).await?;
    let GuestPresence::RunningGuest(running) = libvirt.find(Operation::AbortMigration).await? else {
        return Ok(Health::Stopped);
    };
    libvirt.watch(true);
    // An untracked guest is an incoming migration, and must not be resumed.
    Ok(if !running.untracked && resume(libvirt, &running).await {
        Health::Running
    } else {
        Health::Failed("the guest is paused".to_owned())
    })
}

/// Aborts a migration in progress, including one that a previous agent started. The guest may
/// be paused afterward. Returns whether there was a migration.
pub(super) async fn abort_migration_job(libvirt: &Libvirt, operation: Operation) -> Result<bool, ResourceError> {
    let domain = Arc::clone(&libvirt.domain);
    let Some(migration) = blocking(move || domain.migration_process()).await.ok().flatten() else {
        return Ok(false);
    };
    let domain = &libvirt.domain;
    if !migration.has_exited() {
        warn!(resource = libvirt.label, "aborting a live migration in progress");
        let deadline = Instant::now() + ABORT_TIMEOUT;
        // Retry, because libvirt has no job to abort while it is still connecting to the
        // target.
        while !migration.has_exited() && Instant::now() < deadline {
            let guest = domain.spec.guest.clone();
            let abort = move || virsh::call(&guest.uri, &["domjobabort", "--domain", &guest.domain], ABORT_TIMEOUT);
            // The exit of `virsh migrate` shows whether the abort worked.
            drop(blocking(abort).await);
            drop(timeout(POLL_INTERVAL, migration.exited()).await);
        }
        if !migration.has_exited() {
            // libvirt aborts a migration when its client disconnects.
            drop(migration.signal(Signal::KILL));
            drop(timeout(ABORT_TIMEOUT, migration.exited()).await);
        }
    }
    migration.exit_status();
    let unable =
        |e: io::Error| domain.refused(operation, "cannot remove the guest's state file", &e, "check the run directory");
    domain.clear_migration().map(|()| true).map_err(unable)
}

/// Resumes a guest that a migration has paused. The guest must be this node's own, or must have
/// arrived through the move that made this node the owner.
///
/// Returns whether the guest is running, as far as is known. While QEMU is alive, a libvirt
/// that does not respond or has lost track of the guest is not evidence of a failure.
async fn resume(libvirt: &mut Libvirt, running: &RunningGuest) -> bool {
    let deadline = resume_deadline(libvirt);
    let mut pause = RESUME_BACKOFF.first;
    loop {
        let state = query_state(&running.guest, time_left(deadline)).await;
        if running.qemu.has_exited() {
            return false;
        }
        match &state {
            Ok(State::Running) => return true,
            Ok(State::Failed(_)) => return false,
            Ok(State::Paused(_)) => {
                super::shutdown::run_virsh(libvirt, &running.guest, "resume", time_left(deadline)).await
            }
            Ok(State::Off(_) | State::Unknown | State::Other(_)) | Err(_) => {}
        }
        if Instant::now() >= deadline {
            // The next health check resumes the guest.
            libvirt.may_be_paused = state.is_err();
            return match state {
                Ok(State::Paused(_)) => false,
                // An incoming guest that libvirt does not know cannot be resumed.
                Ok(State::Off(_) | State::Unknown) => !running.untracked,
                _ => true,
            };
        }
        // The copy on the other node may still hold the disk locks.
        sleep(pause).await;
        pause = RESUME_BACKOFF.after(pause);
    }
}

/// Returns whether a guest found on this node can be adopted. Resumes a guest that arrived
/// through the current move, or this node's own guest after an aborted migration.
pub(super) async fn can_adopt(
    libvirt: &mut Libvirt,
    running: &RunningGuest,
    arrived: bool,
    aborted_migration: bool,
) -> bool {
    if arrived && running.untracked || aborted_migration && !running.untracked {
        return resume(libvirt, running).await;
    }
    if !running.untracked {
        return true;
    }
    // An untracked guest belongs to this node only if it is running. Retry if libvirt does not
    // respond.
    let deadline = resume_deadline(libvirt);
    loop {
        match query_state(&running.guest, time_left(deadline)).await {
            Ok(state) => return state == State::Running,
            Err(_) if Instant::now() >= deadline => return false,
            Err(_) => sleep(RESUME_BACKOFF.longest).await,
        }
    }
}

fn resume_deadline(libvirt: &Libvirt) -> Instant {
    Instant::now() + RESUME_TIMEOUT.min(percent_of(libvirt.domain.common.timeouts.start, RESUME_PERCENT))
}

/// Returns the timeout for the next query. The lower bound gives the last query time to complete.
fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).clamp(EXIT_DETECTION_TIMEOUT, QUERY_TIMEOUT)
}

/// Returns the URIs of the libvirt instances to which this node may migrate guests, each with the
/// name of its node.
pub fn targets(config: &Config) -> BTreeMap<String, String> {
    let me = config.this.id;
    let mut targets = BTreeMap::new();
    for group in config.shared.groups.values().filter(|group| group.nodes.contains(&me)) {
        let templates =
            group.resources.iter().filter_map(|resource| resource.kind.get::<config::Libvirt>()?.migrate.as_deref());
        for template in templates {
            let others = PeerNodes::of(&config.shared, me, group).0.into_values();
            targets.extend(
                others.map(|other| (target_uri(template, &other, other.addresses.first().copied()), other.name)),
            );
        }
    }
    targets
}

/// Queries the host name of the libvirt instance at a URI. Blocks.
///
/// # Errors
/// `virsh` cannot be run, times out, or reports an error.
pub fn remote_hostname(uri: &str, limit: Duration) -> io::Result<String> {
    virsh::call(uri, &["hostname"], limit)
}

/// Expands the placeholders in a migration URI.
fn target_uri(uri: &str, other: &PeerNode, address: Option<IpAddr>) -> String {
    uri.replace(NODE, &other.name).replace(ADDRESS, &address.map(virsh::uri_host).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_uri_expands_node_and_address() {
        let address: IpAddr = "fd00::2".parse().unwrap();
        let other = PeerNode { name: "kvm2".to_owned(), addresses: vec![address] };
        assert_eq!(target_uri("qemu+ssh://{node}/system", &other, Some(address)), "qemu+ssh://kvm2/system");
        assert_eq!(target_uri("qemu+tls://{address}/system", &other, Some(address)), "qemu+tls://[fd00::2]/system");
    }
}
