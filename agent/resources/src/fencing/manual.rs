//! `fence = ["manual"]`: the group waits until the node reports that it has stopped, or until an
//! operator confirms that the machine is off.

use std::time::Duration;

use futures::future::BoxFuture;

use super::{Fence, FenceError, Target};

/// A fence that always fails. The confirmation reaches the Raft log from the node or from an
/// operator.
pub(super) struct Manual;

impl Fence for Manual {
    fn name(&self) -> &'static str {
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
