//! `fence = ["rbd"]`: Ceph itself shuts out the clients that the node has of the group's images, and then frees their locks.
//!
//! Whoever breaks a lock must have shut out its holder before: a node that hangs comes back and writes on. `rbd lock remove` does
//! both, in this order, and succeeds only when the monitors have agreed on the first. From then on no storage daemon takes a write of
//! that client once it has heard of anybody newer; and the next owner maps the image with the newest map of the cluster.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::future::{BoxFuture, try_join_all};
use tracing::info;

use super::{Fence, FenceError, Target};
use crate::{
    output::said,
    rbd::{Client, MONITORS_SECONDS, TOOL, access, holders},
};
use baton_config::{Group, Kind, kinds};
use baton_host::process::run;

/// How long a client stays shut out, seconds: a year. One that wakes up later could write what it had begun.
const SHUT_OUT_SECONDS: u64 = 365 * 24 * 3_600;
/// How long one call of the tool may take.
const CALL: Duration = Duration::from_secs(15);

/// The images of a group.
pub(super) struct Rbd {
    images: Vec<(String, Arc<kinds::Rbd>)>,
}

impl Rbd {
    pub(super) fn new(group: &Group) -> Self {
        let images = group.resources.iter().filter_map(|resource| match &resource.kind {
            Kind::Rbd(image) => Some((resource.name.clone(), Arc::new(image.clone()))),
            _ => None,
        });
        Self { images: images.collect() }
    }

    /// The claim of a resource, with all that is needed to shut its client out.
    fn client(&self, resource: &str, claim: &str) -> Result<(Arc<kinds::Rbd>, Client), FenceError> {
        let failed = |cause: String| FenceError::Failed {
            object: format!("Ceph client of \"{resource}\""),
            cause,
            remedy: "use the same configuration on all nodes; if the machine is off, run `baton fence confirm`"
                .to_owned(),
        };
        let client: Client = claim.parse().map_err(failed)?;
        let known = self.images.iter().find(|(name, _)| name == resource).or_else(|| self.images.first());
        let (_, image) = known.ok_or_else(|| failed("the configuration no longer contains an RBD image".to_owned()))?;
        Ok((Arc::clone(image), client))
    }
}

impl Fence for Rbd {
    fn word(&self) -> &'static str {
        "rbd"
    }

    fn limit(&self) -> Duration {
        2 * CALL + Duration::from_secs(1)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(async move {
            let clients = target.claims.iter().map(|(resource, claim)| self.client(resource, claim));
            let clients = clients.collect::<Result<Vec<_>, _>>()?;
            try_join_all(clients.into_iter().map(|(image, client)| async move {
                let ended = FenceError::Failed {
                    object: client.image.clone(),
                    cause: "the agent is shutting down".to_owned(),
                    remedy: "fencing is repeated when the agent starts again".to_owned(),
                };
                tokio::task::spawn_blocking(move || shut_out(&image, &client)).await.unwrap_or(Err(ended))
            }))
            .await
            .map(drop)
        })
    }
}

/// Shuts a client out if it still holds the lock of its image. Without the lock it has nothing to write any more: it gave the
/// lock back when it unmapped the image, or an earlier call, or the driver of somebody who took the image over, shut it out.
fn shut_out(image: &kinds::Rbd, client: &Client) -> Result<(), FenceError> {
    let name = client.image.as_str();
    let list = call(image, client, &["lock", "list", name, "--format", "json"])?;
    let holders = holders(&list).ok_or_else(|| {
        refused(image, client, format!("cannot parse the output of `rbd lock list` ({})", said(&list)))
    })?;
    let Some(holder) = holders.iter().find(|holder| holder.address == client.address) else {
        info!(image = name, client = client.address, "Ceph client no longer holds the image lock");
        return Ok(());
    };
    let expires = format!("--rbd_blocklist_expire_seconds={SHUT_OUT_SECONDS}");
    let order = ["--rbd_blocklist_on_break_lock=true", &expires, "lock", "remove", name, &holder.id, &holder.locker];
    call(image, client, &order)?;
    info!(image = name, client = client.address, "Ceph client blocklisted and image lock released");
    Ok(())
}

/// Calls the tool as the image's user.
fn call(image: &kinds::Rbd, client: &Client, words: &[&str]) -> Result<String, FenceError> {
    let mut all = access(image, MONITORS_SECONDS);
    all.extend(words.iter().map(|word| (*word).to_owned()));
    match run(Path::new(TOOL), &all, CALL) {
        Ok(done) if done.success => Ok(done.output),
        Ok(done) => {
            Err(refused(image, client, format!("`rbd {}` {} ({})", words.join(" "), done.status, said(&done.output))))
        }
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            Err(refused(image, client, format!("`rbd` got no response from the Ceph cluster within {CALL:?}")))
        }
        Err(error) => Err(refused(image, client, format!("cannot run {TOOL} ({error})"))),
    }
}

fn refused(image: &kinds::Rbd, client: &Client, cause: String) -> FenceError {
    let monitors: Vec<String> = image.monitors.iter().map(ToString::to_string).collect();
    FenceError::Failed {
        object: format!("Ceph client {} of {}", client.address, client.image),
        cause,
        remedy: format!(
            "check `ceph -s`, that the monitors ({}) are reachable, and that client.{} has the capabilities mon \
             'profile rbd' osd 'profile rbd'",
            monitors.join(", "),
            image.user
        ),
    }
}
