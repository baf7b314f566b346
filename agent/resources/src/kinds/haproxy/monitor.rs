//! Checks that a worker responds, without mistaking an operator's reload for a failure.

use std::time::Duration;

use super::{
    LONG_TIMEOUT,
    launch::{START_TIMEOUT, query_worker},
    loading::ResponseTimer,
    phase::{Phase, SupervisorState},
    runtime::RESPONSE_TIMEOUT,
};
use crate::Health;

const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const _: () = assert!(START_TIMEOUT.as_millis() + RESPONSE_TIMEOUT.as_millis() < LONG_TIMEOUT.as_millis());

/// Queries the worker. Around a reload, a query can be reset, or reach a worker that is stopping or
/// has not been adopted yet, so it is repeated for as long as a single response may take.
pub fn health(supervisor: &SupervisorState) -> Health {
    let mut timer = None;
    loop {
        let Phase::Up(running) = supervisor.phase() else { return Health::Stopped };
        let timer = timer.get_or_insert_with(|| ResponseTimer::start(&running.master));
        match query_worker(&running.client, &running.master) {
            Ok(_) => return Health::Running,
            Err(reason) if timer.has_expired(&running.master, RESPONSE_TIMEOUT) => {
                return Health::Failed(reason);
            }
            Err(_) => std::thread::sleep(RETRY_INTERVAL),
        }
    }
}
