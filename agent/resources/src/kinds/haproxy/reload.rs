//! Reloads HAProxy. The old worker finishes its connections while a new one takes over the
//! listeners.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use tracing::warn;

use super::{
    Setup, check,
    launch::{Running, WORKER_TIMEOUT, log_tail, query_worker},
    listener::StatsListener,
    loading::{ResponseTimer, is_loading},
    outdated,
    phase::SharedState,
    runtime::{Client, RuntimeError},
    unit,
};
use baton_haproxy::{servers, sources::out_of_service_in};
use baton_host::{lock, process::Process};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The delay before the signal is repeated to a master that has not begun to reload.
const RESIGNAL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the old worker may keep the stats socket open once the new one responds.
const OVERLAP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the worker of a reload that another program has requested, once it is loaded.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// From this release on, the master passes listeners between workers without `expose-fd listeners`.
const FIRST_RELEASE_WITH_LISTENER_HANDOVER: (u32, u32) = (2, 6);

/// Returns what prevents a hitless soft stop, if anything.
pub fn obstacle(running: &Running) -> Option<String> {
    if !running.has_master() {
        return Some("HAProxy has no master process (a hitless reload requires -W or -Ws)".to_owned());
    }
    if running.release < FIRST_RELEASE_WITH_LISTENER_HANDOVER
        && !running.cfg.sockets.iter().any(|s| s.exposes_listeners)
    {
        return Some(
            "the stats socket is missing `expose-fd listeners` (this HAProxy version would drop pending connections)"
                .to_owned(),
        );
    }
    None
}

/// Checks that a reload would work, and would load the configured file.
///
/// # Errors
/// The obstacle, or HAProxy's own message about the file.
pub fn validate(setup: &Setup, running: &Running) -> Result<(), String> {
    obstacle(running).map_or(Ok(()), Err)?;
    if outdated::loads(&running.master, &setup.config) == Some(false) {
        return Err(
            "HAProxy was started with a different configuration file; correct `config`, or restart HAProxy".to_owned()
        );
    }
    check::check(setup)
}

/// Validates and reloads, so that the files take effect. Of the runtime state, only the servers that an operator
/// took out of service are kept.
pub fn load_files(setup: &Setup, shared: &SharedState) -> Result<(), String> {
    let _reloading = lock(&shared.reloading);
    // Another reload may have held the lock.
    let running = &shared.phase().running()?;
    validate(setup, running)?;
    let tracked = || shared.changes.ledger.get().map(|ledger| out_of_service_in(&lock(ledger))).unwrap_or_default();
    let known = tracked();
    let mut before = out_of_service(&running.client).map_err(|e| e.to_string())?;
    let fresh = replace_worker(setup, running)?;
    // The old worker has taken commands during the load, and the copier has seen them.
    let last = tracked();
    before.retain(|id, _| !known.contains_key(id) || last.contains_key(id));
    before.extend(last.into_iter().filter(|(id, state)| known.get(id) != Some(state)));
    keep_out_of_service(&fresh.client, &before)
        .map_err(|e| format!("HAProxy was reloaded, but drained servers may be back in service ({e})"))?;
    shared.replace(running, fresh);
    Ok(())
}

/// Returns the states of the servers that an operator has drained or put into maintenance.
fn out_of_service(client: &Client) -> Result<BTreeMap<String, String>, RuntimeError> {
    let response = client.query(servers::COMMAND)?;
    let changed =
        servers::parse(&response).into_iter().filter(|it| it.loaded_state() == "ready" && it.state() != "ready");
    Ok(changed.map(|server| (server.id(), server.state().to_owned())).collect())
}

fn keep_out_of_service(client: &Client, before: &BTreeMap<String, String>) -> Result<(), RuntimeError> {
    for server in servers::parse(&client.query(servers::COMMAND)?) {
        if let Some(state) = before.get(&server.id())
            && server.state() == "ready"
        {
            client.execute(&format!("set server {} state {state}", server.id()))?;
        }
    }
    Ok(())
}

pub fn replace_worker(setup: &Setup, running: &Running) -> Result<Running, String> {
    let old = settled_worker(running);
    let listener = StatsListener::find(old, running.client.path());
    let moved = running.with_moved_socket(setup);
    let running = moved.as_ref().unwrap_or(running);
    reload(&running.master)?;
    let (worker, release) = wait_for_new_worker(setup, running, old)?;
    if let Some(listener) = listener {
        wait_until_closed(setup, &listener);
    }
    Ok(running.with_worker(setup, worker, release))
}

/// Returns the current worker once no reload is in progress. HAProxy 3.2 queues a signal that arrives
/// during a reload, and then fails to pass on its listeners.
fn settled_worker(running: &Running) -> u32 {
    let mut timer = ResponseTimer::start(&running.master);
    loop {
        let loading = is_loading(&running.master);
        let overdue = timer.has_expired(&running.master, SETTLE_TIMEOUT);
        match query_worker(&running.client, &running.master) {
            Ok((worker, _)) if !loading || overdue => return worker.pid(),
            _ if overdue || running.master.has_exited() => return running.worker.pid(),
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Waits until commands can reach only the new worker. The old one already has the runtime state, so
/// its responses would make a transfer appear complete.
fn wait_until_closed(setup: &Setup, listener: &StatsListener) {
    let deadline = Instant::now() + OVERLAP_TIMEOUT;
    while listener.is_open() {
        if Instant::now() > deadline {
            warn!(resource = setup.name, "old HAProxy worker still has the stats socket; runtime state may be lost");
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn reload(master: &Process) -> Result<(), String> {
    master.signal(Signal::USR2).map_err(|e| format!("cannot send the reload signal to the HAProxy master: {e}"))
}

/// Waits for the worker that serves after the reload.
fn wait_for_new_worker(setup: &Setup, running: &Running, old: u32) -> Result<(Process, (u32, u32)), String> {
    let mut timer = ResponseTimer::start(&running.master);
    let mut next_signal = Instant::now() + RESIGNAL_INTERVAL;
    let mut begun = false;
    loop {
        begun |= is_reloading(&running.master, old);
        let found = query_worker(&running.client, &running.master);
        let is_overdue = timer.has_expired(&running.master, WORKER_TIMEOUT);
        match found {
            Ok((worker, release)) if worker.pid() != old => return Ok((worker, release)),
            _ if running.master.has_exited() => return Err("the HAProxy master exited during the reload".to_owned()),
            _ if is_overdue => {
                let output = running.unit.as_deref().map_or_else(|| log_tail(setup), unit::output);
                let message = check::message(since_last_reload(&output), "no reason given");
                return Err(format!(
                    "HAProxy started no new worker within {WORKER_TIMEOUT:?} of the reload: {message}"
                ));
            }
            _ => {}
        }
        // A master that has just started or reloaded can lose the signal. A reload that has begun
        // and failed is not repeated.
        if Instant::now() > next_signal && !begun && !is_reloading(&running.master, old) {
            reload(&running.master)?;
            next_signal = Instant::now() + RESIGNAL_INTERVAL;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the part of HAProxy's output that belongs to its latest reload.
fn since_last_reload(log: &str) -> &str {
    // HAProxy 2.4 uses the second wording, and repeats it with a suffix after a failure.
    let start = log.rfind("Reloading HAProxy").max(log.rfind("Reexecuting Master process\n"));
    log.get(start.unwrap_or(0)..).unwrap_or(log)
}

/// Returns whether the master is replacing this worker. For a reload, the master re-executes itself
/// with `-sf` and the IDs of the workers that should finish. Versions 2.6 to 3.0 do so again without
/// them once the next worker has started.
pub fn is_reloading(master: &Process, worker: u32) -> bool {
    let line = fs::read(format!("/proc/{}/cmdline", master.pid())).unwrap_or_default();
    lists_worker_to_finish(&line, worker)
}

fn lists_worker_to_finish(line: &[u8], worker: u32) -> bool {
    let words = line.split(|b| *b == 0).map(String::from_utf8_lossy);
    let mut finishing =
        words.skip_while(|w| !matches!(w.as_ref(), "-sf" | "-st")).skip(1).map_while(|w| w.parse().ok());
    finishing.any(|pid: u32| pid == worker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_reload_is_reported_without_earlier_alerts() {
        for (begin, end) in [
            ("[NOTICE]   (7) : Reloading HAProxy", "[WARNING]  (7) : Failed to load worker!"),
            (
                "[WARNING]  (7) : Reexecuting Master process",
                "[WARNING]  (7) : Reexecuting Master process in waitpid mode",
            ),
        ] {
            let log = format!("[ALERT]    (8) : earlier\n{begin}\n[ALERT]    (7) : cannot bind socket\n{end}\n");
            assert_eq!(check::message(since_last_reload(&log), ""), "cannot bind socket");
        }
    }

    #[test]
    fn a_reload_that_has_begun_is_seen_by_the_masters_arguments() {
        let names = |line: &str, worker| lists_worker_to_finish(line.replace(' ', "\0").as_bytes(), worker);
        let line = "haproxy -sf 1234 5678 -x sockpair@4 -W -db -f 42 ";
        assert!(names(line, 1234) && names(line, 5678));
        assert!(!names(line, 42));
        assert!(!names("haproxy -W -f 1234 ", 1234));
    }
}
