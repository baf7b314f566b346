//! Lets a test make any worker fail. A release build ignores the variable.

use std::{
    env,
    ffi::OsString,
    fs, panic,
    sync::{LazyLock, atomic::Ordering::Relaxed},
    thread,
    time::Duration,
};

use super::{ALL, Worker};

/// Names a file with lines of `WORKER panic|return|hang|resume`. The agent deletes it once it has read it.
pub const VARIABLE: &str = "BATON_WORKER_FAULTS";

const NONE: u8 = 0;
const PANIC: u8 = 1;
const RETURN: u8 = 2;
const HANG: u8 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

static FILE: LazyLock<Option<OsString>> = LazyLock::new(|| env::var_os(VARIABLE).filter(|_| cfg!(debug_assertions)));

pub(super) fn read_order() {
    let Some(file) = &*FILE else { return };
    let text = fs::read_to_string(file).unwrap_or_default();
    if !text.ends_with('\n') || fs::remove_file(file).is_err() {
        return;
    }
    for (name, fault) in text.lines().filter_map(|line| line.split_once(' ')) {
        let fault = match fault {
            "panic" => PANIC,
            "return" => RETURN,
            "hang" => HANG,
            _ => NONE,
        };
        ALL.iter().filter(|worker| worker.name == name).for_each(|worker| worker.injected.store(fault, Relaxed));
    }
}

pub(super) fn is_injected(worker: &Worker) -> bool {
    cfg!(debug_assertions) && worker.injected.load(Relaxed) != NONE
}

/// An idle thread must wake up to meet its fault.
pub(super) fn shorten(limit: Option<Duration>) -> Option<Duration> {
    if FILE.is_some() { Some(limit.unwrap_or(Duration::MAX).min(POLL_INTERVAL)) } else { limit }
}

pub(super) fn strike(worker: &Worker) {
    if !is_injected(worker) {
        return;
    }
    while worker.injected.load(Relaxed) == HANG {
        thread::sleep(POLL_INTERVAL);
    }
    match worker.injected.swap(NONE, Relaxed) {
        PANIC => panic!("a test has made worker {} panic", worker.name),
        // This leaves the worker's function without calling the panic hook.
        RETURN => panic::resume_unwind(Box::new(())),
        _ => {}
    }
}
