//! The reload: the old worker finishes its connections while a fresh one takes the listeners over.

use std::{
    fs,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::{
    Setup,
    apply::apply,
    check,
    gather::{gather, out_of_service, servers},
    launch::{Running, START_LIMIT, ask_worker, log_tail, peer_name},
    outdated,
    runtime::{Client, RuntimeError},
    state::{Admin, Server},
};
use baton_host::process::Process;

/// Between two questions whether the fresh worker answers.
const ASK_AGAIN: Duration = Duration::from_millis(5);
/// After how long a master that has not begun to reload is told again.
const TELL_AGAIN: Duration = Duration::from_millis(50);
/// From this release on a master hands listeners from worker to worker by itself.
const HANDS_LISTENERS_OVER: (u32, u32) = (2, 6);

/// What stands in the way of a soft stop that loses nothing.
pub fn obstacle(running: &Running) -> Option<String> {
    if !running.has_master() {
        return Some("HAProxy has no master process (a hitless reload requires -W or -Ws)".to_owned());
    }
    if running.release < HANDS_LISTENERS_OVER && !running.cfg.sockets.iter().any(|s| s.exposes_listeners) {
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
    check::check(&setup.spec.binary, &setup.config, peer_name(setup, &running.cfg))
}

/// Reloads after a move. The runtime state is kept, unless that would undo changes to the files.
///
/// # Errors
/// As [`load_files`].
pub fn soft_stop(setup: &Setup, running: &Running) -> Result<Running, String> {
    if outdated::changed_file(setup, running).is_some() {
        return load_files(setup, running);
    }
    validate(setup, running)?;
    let (state, _) = gather(&running.client).map_err(|e| e.to_string())?;
    let fresh = replace_worker(setup, running)?;
    apply(&running.client, &state).map_err(|e| format!("cannot transfer all runtime state to the new worker ({e})"))?;
    Ok(fresh)
}

/// Reloads so that the files apply. Of the runtime state, only the servers that an operator took out of service are kept.
///
/// # Errors
/// Why it was not done, or how far it came.
pub fn load_files(setup: &Setup, running: &Running) -> Result<Running, String> {
    validate(setup, running)?;
    let before = out_of_service(&running.client).map_err(|e| e.to_string())?;
    let fresh = replace_worker(setup, running)?;
    keep_out_of_service(&running.client, &before)
        .map_err(|e| format!("HAProxy was reloaded, but drained servers may be back in service ({e})"))?;
    Ok(fresh)
}

fn keep_out_of_service(client: &Client, before: &[Server]) -> Result<(), RuntimeError> {
    let now = servers(client)?;
    for old in before {
        if now.iter().any(|new| (&new.backend, &new.name) == (&old.backend, &old.name) && new.admin == Admin::Ready) {
            client.order(&format!("set server {}/{} state {}", old.backend, old.name, old.admin.word()))?;
        }
    }
    Ok(())
}

fn replace_worker(setup: &Setup, running: &Running) -> Result<Running, String> {
    // Somebody else may have reloaded HAProxy a moment ago.
    let old = ask_worker(&running.client, &running.master).map_or(running.worker.pid(), |(worker, _)| worker.pid());
    reload(&running.master)?;
    let (worker, release) = fresh_worker(setup, running, old)?;
    Ok(running.with_worker(setup, worker, release))
}

fn reload(master: &Process) -> Result<(), String> {
    master.signal(Signal::USR2).map_err(|e| format!("cannot send the reload signal to the HAProxy master: {e}"))
}

/// The worker that serves after the reload.
fn fresh_worker(setup: &Setup, running: &Running, old: u32) -> Result<(Process, (u32, u32)), String> {
    let deadline = Instant::now() + START_LIMIT;
    let mut again = Instant::now() + TELL_AGAIN;
    let mut begun = false;
    loop {
        begun |= reloads(&running.master, old);
        match ask_worker(&running.client, &running.master) {
            Ok((worker, release)) if worker.pid() != old => return Ok((worker, release)),
            _ if running.master.ended() => return Err("the HAProxy master exited during the reload".to_owned()),
            _ if Instant::now() > deadline => {
                let log = log_tail(setup);
                let start = log.rfind("Reloading HAProxy").unwrap_or(0);
                let said = check::message(log.get(start..).unwrap_or(""), "no reason given");
                return Err(format!("HAProxy started no new worker within {START_LIMIT:?} of the reload: {said}"));
            }
            _ => {}
        }
        // A master that has just begun, or has reloaded just now, may lose the signal. A reload that failed is not repeated.
        if Instant::now() > again && !begun && !reloads(&running.master, old) {
            reload(&running.master)?;
            again = Instant::now() + TELL_AGAIN;
        }
        std::thread::sleep(ASK_AGAIN);
    }
}

/// Whether a master is replacing a worker: it executes itself anew for that, with `-sf` and the numbers of the workers that shall finish,
/// and once more, without them, when the next one is started.
pub fn reloads(master: &Process, worker: u32) -> bool {
    let line = fs::read(format!("/proc/{}/cmdline", master.pid())).unwrap_or_default();
    names_finishing(&line, worker)
}

fn names_finishing(line: &[u8], worker: u32) -> bool {
    let words = line.split(|b| *b == 0).map(String::from_utf8_lossy);
    let mut finishing =
        words.skip_while(|w| !matches!(w.as_ref(), "-sf" | "-st")).skip(1).map_while(|w| w.parse().ok());
    finishing.any(|pid: u32| pid == worker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_that_has_begun_is_seen_by_the_masters_arguments() {
        let names = |line: &str, worker| names_finishing(line.replace(' ', "\0").as_bytes(), worker);
        let line = "haproxy -sf 1234 5678 -x sockpair@4 -W -db -f 42 ";
        assert!(names(line, 1234) && names(line, 5678));
        assert!(!names(line, 42));
        assert!(!names("haproxy -W -f 1234 ", 1234));
    }
}
