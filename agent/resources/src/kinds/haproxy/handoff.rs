//! HAProxy's part in a planned move. These functions block.

use std::{
    sync::MutexGuard,
    time::{Duration, Instant},
};

use tracing::{info, warn};

use super::{
    Setup, apply, gather,
    launch::Running,
    peers::{self, Peers},
    phase::SharedState,
    reload,
    runtime::{Client, RuntimeError},
    state::State,
    users::lock,
};
use crate::Export;

/// How long each node waits for the stick tables.
const PEERS_TIMEOUT: Duration = Duration::from_secs(2);
const RELOAD_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub fn export(setup: &Setup, running: &Running) -> Result<Export, String> {
    let unacknowledged = await_acknowledgments(setup, &running.client).map_err(RuntimeError::explain)?;
    let (mut state, mut skipped) = gather::gather(&running.client).map_err(RuntimeError::explain)?;
    skipped.extend(unacknowledged.map(|problem| format!("the newest stick table entries ({problem})")));
    loop {
        match state.encode() {
            Ok(state) => return Ok(Export { state, skipped }),
            Err(error) => {
                let file = state.remove_largest_list().ok_or(error)?;
                skipped.push(format!("runtime changes to {file}, which is too large to copy"));
            }
        }
    }
}

/// Waits until the peers have this node's stick table entries. Returns why they may not.
fn await_acknowledgments(setup: &Setup, client: &Client) -> Result<Option<String>, RuntimeError> {
    // Under load, some update is always in flight, so only the entries that exist now count.
    let mut marks = Peers::query(client)?.watermarks();
    poll(|| {
        if !marks.is_empty() {
            peers::forget_empty(&mut marks, &client.query("show table")?);
        }
        if marks.is_empty() {
            return Ok(None);
        }
        Ok(Peers::query(client)?.check_acknowledged(setup.spec.peers.as_deref(), &marks).err())
    })
}

/// Checks the `peers` section that the configuration requires to be in sync, if there is one.
pub fn require_peers(setup: &Setup, running: &Running) -> Result<(), String> {
    let Some(section) = setup.spec.peers.as_deref() else { return Ok(()) };
    let problem = poll(|| Ok(Peers::query(&running.client)?.check_synchronized(Some(section)).err()));
    problem.map_err(RuntimeError::explain)?.map_or(Ok(()), Err)
}

/// Repeats a query until it finds no problem, and returns the problem that remains at the timeout.
fn poll(mut query: impl FnMut() -> Result<Option<String>, RuntimeError>) -> Result<Option<String>, RuntimeError> {
    let deadline = Instant::now() + PEERS_TIMEOUT;
    loop {
        let problem = query()?;
        if problem.is_none() || Instant::now() > deadline {
            return Ok(problem);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Applies the owner's state, and returns what was skipped.
pub fn import(setup: &Setup, running: &Running, shared: &SharedState, state: &State) -> Result<Vec<String>, String> {
    let reloading = await_reload(shared);
    let obstacle = match shared.users.with_clients().find(|user| user.setup.group != setup.group) {
        Some(user) => Some(format!("HAProxy on {} keeps its own while it serves {}", setup.node, user.setup.group)),
        None if reloading.is_none() => Some(format!("HAProxy on {} is still reloading", setup.node)),
        None if running.accepts_changes() => None,
        None => Some(format!("the stats socket on {} is missing `level admin`", setup.node)),
    };
    if let Some(obstacle) = obstacle {
        let is_same = apply::differs(&running.client, state).is_ok_and(|differs| !differs);
        return Ok(if is_same { Vec::new() } else { vec![format!("the runtime state ({obstacle})")] });
    }
    let applied = apply::apply(&running.client, state).map_err(|error| error.to_string())?;
    info!(resource = setup.name, changes = applied.changes, "HAProxy runtime state imported");
    for unknown in applied.unknown {
        warn!(resource = setup.name, object = %unknown, "skipped HAProxy state that exists only on the other node");
    }
    Ok(Vec::new())
}

/// Waits briefly for the end of a reload, which would discard an import. The guard postpones the next one.
fn await_reload(shared: &SharedState) -> Option<MutexGuard<'_, ()>> {
    let deadline = Instant::now() + RELOAD_WAIT;
    while Instant::now() < deadline {
        if let Ok(guard) = shared.reloading.try_lock() {
            return Some(guard);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}

/// Makes the worker that has served a group finish its connections. A reload affects all clients of the
/// instance, so it is omitted while any group has clients here.
pub fn soft_stop(setup: &Setup, running: &Running, shared: &SharedState) -> Result<(), String> {
    let is_needed = || {
        shared.users.with_clients().next().is_none()
            && shared.phase().running().is_ok_and(|now| now.worker.pid() == running.worker.pid())
    };
    if is_needed() {
        reload::validate(setup, running)?;
        let _reloading = lock(&shared.reloading);
        // The group may have returned during a long validation.
        if is_needed() {
            shared.replace(running, reload::soft_stop(setup, running)?);
        }
    }
    Ok(())
}
