//! HAProxy's part in a planned move. The free functions block.

use std::{
    sync::{MutexGuard, atomic::Ordering::SeqCst},
    time::{Duration, Instant},
};

use tracing::{info, warn};

use super::{
    Haproxy, Setup, apply, gather,
    launch::Running,
    liveness::Liveness,
    peers::{self, Peers},
    phase::SharedState,
    reload,
    runtime::{Client, RuntimeError},
    state::State,
    users::lock,
};
use crate::{Context, Drainable, Export, Operation, Resource as _, ResourceError, Stateful, Work};
use baton_config::DrainMode;

/// How long each node waits for the stick tables.
const PEERS_TIMEOUT: Duration = Duration::from_secs(2);
const RELOAD_WAIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Drainable for Haproxy {
    fn receive(&mut self, context: &Context) -> Work<'_, ()> {
        self.start(context)
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        self.user.has_clients.store(false, SeqCst);
        if self.setup.spec.drain == DrainMode::Leave || self.liveness() != Liveness::Responsive {
            return Work::ok(());
        }
        let soft_stop = self.with_running(Operation::Drain, soft_stop);
        Work::pending(async {
            self.soft_stop = Some(tokio::spawn(async {
                soft_stop.await.inspect_err(|error| warn!(%error, "no soft stop; clients stay until they disconnect"))
            }));
            Ok(())
        })
    }
}

impl Stateful for Haproxy {
    fn export(&mut self) -> Work<'_, Export> {
        match self.liveness() {
            Liveness::Responsive => {
                Work::pending(self.with_running(Operation::Export, |setup, running, _| export(setup, running)))
            }
            // Without a worker, there is no state to lose.
            Liveness::BetweenWorkers => Work::ok(Export::default()),
            Liveness::Silent | Liveness::Suspect(_) | Liveness::Hung => {
                let skipped =
                    format!("the runtime state (HAProxy on {} does not respond on its stats socket)", self.setup.node);
                Work::ok(Export { state: Vec::new(), skipped: vec![skipped] })
            }
        }
    }

    fn import(&mut self, bytes: &[u8]) -> Work<'_, Vec<String>> {
        let state = match State::decode(bytes) {
            Ok(state) => state,
            Err(cause) => {
                return Work::Done(Err(ResourceError::UnusableState {
                    resource: self.setup.name.clone(),
                    operation: Operation::Import,
                    cause,
                    remedy: "run the same Baton version and configuration on both nodes".to_owned(),
                }));
            }
        };
        Work::pending(
            self.with_running(Operation::Import, move |setup, running, shared| import(setup, running, shared, &state)),
        )
    }
}

fn export(setup: &Setup, running: &Running) -> Result<Export, String> {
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
fn import(setup: &Setup, running: &Running, shared: &SharedState, state: &State) -> Result<Vec<String>, String> {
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
fn soft_stop(setup: &Setup, running: &Running, shared: &SharedState) -> Result<(), String> {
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
