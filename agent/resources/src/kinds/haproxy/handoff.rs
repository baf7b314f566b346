//! HAProxy's part in the preparation of a planned move. The target has almost all runtime changes already, and
//! only waits for the newest. The free functions block.

use std::time::{Duration, Instant};

use baton_host::lock;
use serde::{Deserialize, Serialize};

use super::{
    Contact, Haproxy, Setup,
    changes::STEP_TIMEOUT,
    launch::Running,
    liveness::Liveness,
    peers::{self, Peers},
    phase::SharedState,
    runtime::{Client, RuntimeError},
    users::Role,
};
use crate::{EXPORT_BYTES_MAX, Export, Forecast, Operation, Stateful, Work};
use baton_haproxy::{
    changes::{Gap, Position},
    legacy,
    tracker::Depth,
};

/// How long each node waits for the stick tables.
const PEERS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What the owner tells the target.
#[derive(Serialize, Deserialize)]
struct Handover {
    /// The owner's last record, if it has any.
    position: Option<Position>,
}

impl Stateful for Haproxy {
    fn export(&mut self) -> Work<'_, Export> {
        let problem = match self.liveness() {
            Liveness::Responsive => return Work::pending(self.with_running(Operation::Export, export)),
            // Without a worker, there is no state to lose.
            Liveness::BetweenWorkers => return Work::ok(Export::default()),
            Liveness::Silent | Liveness::Suspect(_) | Liveness::Hung => "does not respond on its stats socket",
        };
        let skipped = format!("the newest runtime changes (HAProxy on {} {problem})", self.setup.node);
        Work::ok(Export { state: Vec::new(), skipped: vec![skipped] })
    }

    fn import(&mut self, bytes: &[u8]) -> Work<'_, Vec<String>> {
        let bytes = bytes.to_vec();
        Work::pending(
            self.with_running(Operation::Import, move |setup, running, shared| import(setup, running, shared, &bytes)),
        )
    }

    fn forecast(&mut self) -> Work<'_, Forecast> {
        let Some(drain) = self.plan_drain().filter(|_| self.liveness() == Liveness::Responsive) else {
            return Work::ok(Forecast::default());
        };
        let role = self.user.role();
        Work::pending(self.with_running(Operation::Export, move |setup, _, shared| match role {
            Role::Owner(_) => Ok(Forecast { notes: drain.describe()?, skipped: Vec::new() }),
            Role::Standby | Role::Target => Ok(Forecast { notes: Vec::new(), skipped: catch_up(setup, shared) }),
        }))
    }
}

fn export(setup: &Setup, running: &Running, shared: &SharedState) -> Result<Export, String> {
    let unacknowledged = await_acknowledgments(setup, &running.client).map_err(RuntimeError::explain)?;
    let mut skipped =
        Vec::from_iter(unacknowledged.map(|problem| format!("the newest stick table entries ({problem})")));
    if !shared.users.want_copies() {
        return Ok(Export { state: Vec::new(), skipped });
    }
    let ledger = shared.changes.synchronize(Depth::Quick, STEP_TIMEOUT)?.ledger;
    skipped.extend(lock(&ledger).gaps(&setup.node, |_| true));
    let state = if shared.users.peers().iter().any(|(node, user)| user.contact(*node) == Contact::Outdated) {
        let (state, left_out) =
            legacy::State::export(&running.api(), &ledger, EXPORT_BYTES_MAX).map_err(RuntimeError::explain)?;
        skipped
            .extend(left_out.iter().map(|part| format!("the runtime changes to {part} (a node has an older Baton)")));
        serde_json::to_vec(&state)
    } else {
        let ledger = lock(&ledger);
        serde_json::to_vec(&Handover { position: ledger.has_records().then(|| ledger.position()) })
    };
    Ok(Export { state: state.map_err(|error| error.to_string())?, skipped })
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

/// Waits for the owner's changes, and returns those that this node does not have.
fn import(setup: &Setup, running: &Running, shared: &SharedState, bytes: &[u8]) -> Result<Vec<String>, String> {
    if !shared.users.want_copies() {
        return Ok(Vec::new());
    }
    if let Some(state) = legacy::State::decode(bytes) {
        let reason = match state.import(&running.api()) {
            Ok(false) => return Ok(Vec::new()),
            Ok(true) => "an older Baton cannot tell them from different files; only drain and maintenance were copied"
                .to_owned(),
            Err(error) => error.explain(),
        };
        return Ok(vec![format!("any runtime changes ({reason})")]);
    }
    let Handover { position } =
        serde_json::from_slice(bytes).map_err(|error| format!("invalid HAProxy state ({error})"))?;
    let Some(position) = position else { return Ok(Vec::new()) };
    let has_arrived = shared.changes.wait_for(|ledger| ledger.has_received(position));
    let mut skipped = catch_up(setup, shared);
    if !has_arrived {
        skipped.push(format!("the newest runtime changes (they have not reached {} yet)", setup.node));
    }
    Ok(skipped)
}

fn catch_up(setup: &Setup, shared: &SharedState) -> Vec<String> {
    match shared.changes.synchronize(Depth::Quick, STEP_TIMEOUT) {
        Ok(surveyed) => {
            let ledger = lock(&surveyed.ledger);
            [ledger.unmet(&setup.node, |_| true), ledger.gaps(&setup.node, |gap| gap == Gap::Failing)].concat()
        }
        Err(reason) => vec![format!("the newest runtime changes (on {}, {reason})", setup.node)],
    }
}
