//! The reloads that no operator has asked for. The functions block.

use std::{fs, path::PathBuf, sync::atomic::Ordering::SeqCst};

use tracing::info;

use super::{
    Setup,
    changes::{COMPLETE_TIMEOUT, Surveyed},
    idle_clients,
    launch::{self, Running},
    phase::SharedState,
    reload,
    runtime::RuntimeError,
    users::lock,
};
use crate::FileHooks as _;
use baton_haproxy::{
    connections::Connection,
    settings,
    soft_stop::{Cost, cost_of_configuration, cost_to_connection},
    sources::Origin,
    tracker::Depth,
};

/// Returns why a reload is impossible or would close one of these connections.
pub fn harm_to_clients(running: &Running, clients: &[Connection]) -> Option<String> {
    let of_clients = || clients.iter().find_map(|client| cost_to_connection(&running.cfg, client));
    let cost = cost_of_configuration(&running.cfg).or_else(of_clients);
    reload::obstacle(running).or(cost.map(|cost| cost.to_string()))
}

/// Returns what the next worker would lack, or would do differently.
pub fn harm_to_state(setup: &Setup, running: &Running, shared: &SharedState) -> Result<Option<String>, String> {
    let surveyed = shared.changes.synchronize(Depth::Quick, COMPLETE_TIMEOUT)?;
    let cost = cost_to_state(setup, running, &surveyed).map_err(RuntimeError::explain)?;
    Ok(cost.map(|cost| cost.to_string()))
}

fn cost_to_state(setup: &Setup, running: &Running, surveyed: &Surveyed) -> Result<Option<Cost>, RuntimeError> {
    if let Some(file) = changed_file(setup, &surveyed.origin) {
        return Ok(Some(Cost::ChangedFile(file)));
    }
    if !running.accepts_changes() {
        return Ok(Some(Cost::State("any runtime changes, without `level admin`".to_owned())));
    }
    if let Some(change) = lock(&surveyed.ledger).irreplaceable() {
        return Ok(Some(Cost::State(change)));
    }
    if let Some(table) = settings::unshared_table(&running.api())? {
        return Ok(Some(Cost::State(format!("stick table {table}, which has no `peers`"))));
    }
    let Some(first) = surveyed.first_settings else { return Ok(Some(Cost::UnknownPast)) };
    if settings::checksum(&running.api())? != first {
        return Ok(Some(Cost::State("limits or other settings that were changed at runtime".to_owned())));
    }
    Ok(None)
}

fn changed_file(setup: &Setup, origin: &Origin) -> Option<PathBuf> {
    let sources = launch::invocation(setup).0.sources;
    let mut paths = setup.files();
    paths.retain(|path| path.is_file() && origin.cfg.pid_file.as_ref() != Some(path));
    for directory in sources.iter().chain(&origin.cfg.certificates).filter(|path| path.is_dir()) {
        paths.push(directory.clone());
        paths.extend(fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()));
    }
    paths.into_iter().find(|path| origin.has_changed(path))
}

/// Reloads and restores the runtime changes, unless `objection` gives a reason before or after the validation,
/// which can take minutes. Returns that reason.
pub fn run(
    setup: &Setup,
    running: &Running,
    shared: &SharedState,
    objection: impl Fn() -> Result<Option<String>, String>,
) -> Result<Option<String>, String> {
    if let Some(reason) = objection()? {
        return Ok(Some(reason));
    }
    reload::validate(setup, running)?;
    shared.changes.synchronize(Depth::Complete, COMPLETE_TIMEOUT)?;
    let reloading = lock(&shared.reloading);
    if shared.phase().running()?.worker.pid() != running.worker.pid() {
        return Ok(None);
    }
    if let Some(reason) = objection()? {
        return Ok(Some(reason));
    }
    let fresh = reload::replace_worker(setup, running)?;
    shared.changes.keep_for_next_worker.store(true, SeqCst);
    shared.replace(running, fresh);
    drop(reloading);
    info!(resource = setup.name, "HAProxy was reloaded, and its previous worker finishes the open connections");
    shared.changes.synchronize(Depth::Complete, COMPLETE_TIMEOUT).map(|_| None)
}

/// Loads an updated executable or library.
pub fn after_update(setup: &Setup, running: &Running, shared: &SharedState) -> Result<(), String> {
    let objection = || match harm_to_clients(running, &idle_clients::list(running)?) {
        Some(harm) => Ok(Some(harm)),
        None => harm_to_state(setup, running, shared),
    };
    run(setup, running, shared, objection)?.map_or(Ok(()), Err)
}
