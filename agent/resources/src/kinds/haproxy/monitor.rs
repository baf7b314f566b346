//! Checks that a worker responds, without mistaking an operator's reload for a failure.

use std::time::{Duration, Instant};

use super::{
    SHORT_TIMEOUT,
    launch::query_worker,
    phase::{Phase, SupervisorState},
    reload::is_loading,
    runtime::RESPONSE_TIMEOUT,
};
use crate::Health;

const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// How long to retry during a reload. One that cannot bind a port pauses the old worker for 2 s.
const LOADING_TIMEOUT: Duration = Duration::from_millis(2_500);
const _: () = assert!(LOADING_TIMEOUT.as_millis() + RESPONSE_TIMEOUT.as_millis() < SHORT_TIMEOUT.as_millis());

/// Queries the worker. Around a reload, a query can be reset, or reach a worker that is stopping or
/// has not been adopted yet, so it is repeated for as long as a single response may take.
pub fn health(supervisor: &SupervisorState) -> Health {
    let begin = Instant::now();
    loop {
        let Phase::Up(running) = supervisor.phase() else { return Health::Stopped };
        let limit = if is_loading(&running.master) { LOADING_TIMEOUT } else { RESPONSE_TIMEOUT };
        match query_worker(&running.client, &running.master) {
            Ok(_) => return Health::Running,
            Err(reason) if begin.elapsed() + RETRY_INTERVAL >= limit => return Health::Failed(reason),
            Err(_) => std::thread::sleep(RETRY_INTERVAL),
        }
    }
}
