//! Lets a task await the reply to a request in an [`Exchange`].

use std::{sync::Mutex, time::Duration};

use tokio::sync::oneshot;

use baton_cluster::{
    exchange::{Exchange, Full},
    ids::VoterId,
    time::Instant,
};
use baton_host::{clock, lock};

/// The calls of one kind that wait for a reply of type `R`.
#[derive(Debug)]
pub struct PeerCalls<R> {
    exchange: Mutex<Exchange<oneshot::Sender<R>, R>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallError {
    Full(Full),
    TimedOut,
}

impl<R> PeerCalls<R> {
    /// At most `limit` calls wait at a time.
    pub const fn new(limit: usize) -> Self {
        Self { exchange: Mutex::new(Exchange::new(limit)) }
    }

    /// Passes the number of a new request to `send`, and waits for the reply. Dropping the future
    /// cancels the call.
    pub async fn call(&self, peer: VoterId, timeout: Duration, send: impl FnOnce(u64)) -> Result<R, CallError> {
        let (caller, reply) = oneshot::channel();
        let number = self.begin(peer, timeout, caller).map_err(CallError::Full)?;
        send(number);
        match tokio::time::timeout(timeout, reply).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => Err(CallError::TimedOut),
        }
    }

    /// Passes a reply to the call that waits for it, if there is one.
    pub fn deliver(&self, from: VoterId, number: u64, reply: R) {
        let Some(mut request) = lock(&self.exchange).record(from, number, reply) else { return };
        if let Some(reply) = request.replies.remove(&from) {
            // The caller may have stopped waiting.
            request.context.send(reply).ok();
        }
    }

    fn begin(&self, peer: VoterId, timeout: Duration, caller: oneshot::Sender<R>) -> Result<u64, Full> {
        let mut exchange = lock(&self.exchange);
        // Calls that timed out or were canceled must not count toward the limit.
        exchange.end_if(|request| request.context.is_closed());
        exchange.begin(Instant::from_nanos(clock::now()), timeout, [peer], caller)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const PEER: VoterId = VoterId(2);
    const LONG: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_call_counts_toward_the_limit_until_it_is_canceled_or_times_out() {
        let calls = PeerCalls::new(1);
        let mut waiting = calls.call(PEER, LONG, |_| {}).boxed();
        assert_eq!((&mut waiting).now_or_never(), None);
        assert_eq!(calls.call(PEER, LONG, |_| {}).await, Err(CallError::Full(Full { limit: 1 })));
        drop(waiting);
        assert_eq!(calls.call(PEER, Duration::ZERO, |_| {}).await, Err(CallError::TimedOut));
        assert_eq!(calls.call(PEER, LONG, |number| calls.deliver(PEER, number, "done")).await, Ok("done"));
    }
}
