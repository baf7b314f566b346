//! The reloads that no operator has asked for. The free functions block.

use std::{
    fs,
    path::PathBuf,
    sync::{MutexGuard, atomic::Ordering::SeqCst},
};

use tracing::{info, warn};

use super::{
    Haproxy, Setup,
    changes::{COMPLETE_TIMEOUT, Surveyed},
    idle_clients,
    launch::{self, Running},
    phase::SharedState,
    reload,
    runtime::RuntimeError,
};
use crate::{FileHooks as _, Operation};
use baton_haproxy::{
    connections::Connection,
    settings,
    soft_stop::{Cost, cost_of_configuration, cost_to_connection},
    sources::Origin,
    tracker::Depth,
};
use baton_host::{lock, tasks};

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

/// Keeps other reloads away. A validation can take minutes, so the last decision is made while this is held.
pub struct Turn<'a>(MutexGuard<'a, ()>);

/// Reads all runtime changes, and waits for other reloads. Returns `None` if one has replaced the worker.
pub fn await_turn<'a>(running: &Running, shared: &'a SharedState) -> Result<Option<Turn<'a>>, String> {
    shared.changes.synchronize(Depth::Complete, COMPLETE_TIMEOUT)?;
    let turn = Turn(lock(&shared.reloading));
    Ok((shared.phase().running()?.worker.pid() == running.worker.pid()).then_some(turn))
}

/// Reloads after a [`reload::validate`], and restores the runtime changes.
pub fn run(turn: Turn<'_>, setup: &Setup, running: &Running, shared: &SharedState) -> Result<(), String> {
    let fresh = reload::replace_worker(setup, running)?;
    shared.changes.keep_for_next_worker.store(true, SeqCst);
    shared.replace(running, fresh);
    drop(turn.0);
    info!(resource = setup.name, "HAProxy was reloaded, and its previous worker finishes the open connections");
    shared.changes.synchronize(Depth::Complete, COMPLETE_TIMEOUT).map(drop)
}

impl Haproxy {
    /// Reloads an HAProxy that Baton has started if its executable or its libraries were updated.
    pub(super) fn load_updated_libraries(&mut self) {
        let is_due = self.running().is_ok_and(|running| running.unit.is_none() && running.master.uses_deleted_code());
        if !is_due || self.update.as_ref().is_some_and(|update| !update.is_finished()) {
            return;
        }
        let reload = self.with_running(Operation::Reload, after_update);
        self.update = Some(tasks::spawn(async {
            if let Err(error) = reload.await {
                warn!(%error, "HAProxy still runs outdated code; run `baton resource reload`");
            }
        }));
    }
}

fn after_update(setup: &Setup, running: &Running, shared: &SharedState) -> Result<(), String> {
    let require_no_harm = || {
        harm_to_clients(running, &idle_clients::list(running)?).map_or(Ok(()), Err)?;
        harm_to_state(setup, running, shared)?.map_or(Ok(()), Err)
    };
    require_no_harm()?;
    reload::validate(setup, running)?;
    let Some(turn) = await_turn(running, shared)? else { return Ok(()) };
    require_no_harm()?;
    run(turn, setup, running, shared)
}
