//! `fence = ["manual"]`: people are the fence. The group waits until the node says that it has stopped, or an operator that the
//! machine is off.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{Fence, FenceError, Target};

/// Has nothing to do, and never succeeds: the log hears from others.
pub(super) struct Manual;

impl Fence for Manual {
    fn word(&self) -> &'static str {
        "manual"
    }

    fn limit(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        let error = FenceError::Failed {
            object: target.name.to_string(),
            cause: "it has not been confirmed as powered off".to_owned(),
            remedy: format!(
                "its agent confirms automatically once it is running and has stopped the group; if the machine is \
                 off, run `baton fence confirm {}`",
                target.name
            ),
        };
        Box::pin(std::future::ready(Err(error)))
    }
}
