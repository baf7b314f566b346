//! Limits the wait for the core thread.

use std::time::Duration;

use tokio::time::timeout;

use super::NodeHandle;
use baton_api::{RequestError, protocol::ErrorKind};

/// How long the core thread may take to respond.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits for a response of the core thread.
pub async fn in_time<T>(response: impl Future<Output = T>) -> Result<T, RequestError> {
    timeout(RESPONSE_TIMEOUT, response).await.map_err(|_| timed_out())
}

impl NodeHandle {
    /// Like [`in_time`], for a response that needs a commit, which slow disks and links delay.
    pub async fn commit_in_time<T>(&self, response: impl Future<Output = T>) -> Result<T, RequestError> {
        let slowness = self.latest().map_or(0, |snapshot| snapshot.core.with_commits(0, 2));
        timeout(RESPONSE_TIMEOUT + Duration::from_nanos(slowness), response).await.map_err(|_| timed_out())
    }
}

pub fn timed_out() -> RequestError {
    let message = "the agent did not respond within 3 s; it is still connecting to the other members, or is hung \
                   (see the agent log)";
    RequestError::new(ErrorKind::Timeout, message)
}
