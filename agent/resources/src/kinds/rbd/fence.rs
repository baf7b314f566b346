//! `fence = ["rbd"]`: Ceph blocklists the node's clients of the group's images, and then releases
//! their locks.
//!
//! The holder of a lock must be blocklisted before the lock is broken, because a hung node may
//! resume and keep writing. `rbd lock remove` does both in this order, and succeeds only after the
//! monitors have committed the blocklist entry. An OSD rejects that client's writes as soon as it
//! learns of the newer cluster map, and the next owner maps the image with the newest map.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures::future::{BoxFuture, try_join_all};
use tracing::info;

use super::{Client, MONITORS_SECONDS, TOOL, config, connection_args, holders};
use crate::{
    fencing::{Fence, FenceError, Target},
    output::summarize,
};
use baton_config::Group;
use baton_host::{process::run, tasks::spawn_blocking};

/// How long a client stays blocklisted: one year. A client that resumed later than that could
/// complete its pending writes.
const BLOCKLIST_SECONDS: u64 = 365 * 24 * 3_600;
/// The timeout of one `rbd` command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// The fence for the RBD images of a group.
pub(crate) struct RbdFence {
    images: Vec<(String, Arc<config::Rbd>)>,
}

impl RbdFence {
    pub(crate) fn new(group: &Group) -> Self {
        let images = group.resources.iter().filter_map(|resource| {
            Some((resource.name.clone(), Arc::new(resource.kind.get::<config::Rbd>()?.clone())))
        });
        Self { images: images.collect() }
    }

    /// Parses the claim of a resource, and finds the image settings that are needed to blocklist
    /// its client.
    fn client(&self, resource: &str, claim: &str) -> Result<(Arc<config::Rbd>, Client), FenceError> {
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

impl Fence for RbdFence {
    fn name(&self) -> &'static str {
        "rbd"
    }

    fn limit(&self) -> Duration {
        2 * COMMAND_TIMEOUT + Duration::from_secs(1)
    }

    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(async move {
            let clients = target.claims.iter().map(|(resource, claim)| self.client(resource, claim));
            let clients = clients.collect::<Result<Vec<_>, _>>()?;
            try_join_all(clients.into_iter().map(|(image, client)| async move {
                let shutdown_error = FenceError::Failed {
                    object: client.image.clone(),
                    cause: "the agent is shutting down".to_owned(),
                    remedy: "fencing is repeated when the agent starts again".to_owned(),
                };
                spawn_blocking(move || blocklist(&image, &client)).await.unwrap_or(Err(shutdown_error))
            }))
            .await
            .map(drop)
        })
    }
}

/// Blocklists a client if it still holds the image's lock. A client without the lock cannot write:
/// either it released the lock when it unmapped the image, or it was blocklisted by an earlier call
/// or by the driver of a node that took the image over.
fn blocklist(image: &config::Rbd, client: &Client) -> Result<(), FenceError> {
    let name = client.image.as_str();
    let list = call(image, client, &["lock", "list", name, "--format", "json"])?;
    let holders = holders(&list).ok_or_else(|| {
        fence_error(image, client, format!("cannot parse the output of `rbd lock list` ({})", summarize(&list)))
    })?;
    let Some(holder) = holders.iter().find(|holder| holder.address == client.address) else {
        info!(image = name, client = client.address, "Ceph client no longer holds the image lock");
        return Ok(());
    };
    let expires = format!("--rbd_blocklist_expire_seconds={BLOCKLIST_SECONDS}");
    let remove_lock =
        ["--rbd_blocklist_on_break_lock=true", &expires, "lock", "remove", name, &holder.id, &holder.locker];
    call(image, client, &remove_lock)?;
    info!(image = name, client = client.address, "Ceph client blocklisted and image lock released");
    Ok(())
}

/// Runs `rbd` as the image's Ceph user.
fn call(image: &config::Rbd, client: &Client, args: &[&str]) -> Result<String, FenceError> {
    let mut all = connection_args(image, MONITORS_SECONDS);
    all.extend(args.iter().map(|arg| (*arg).to_owned()));
    match run(Path::new(TOOL), &all, COMMAND_TIMEOUT) {
        Ok(done) if done.success => Ok(done.output),
        Ok(done) => Err(fence_error(
            image,
            client,
            format!("`rbd {}` {} ({})", args.join(" "), done.status, summarize(&done.output)),
        )),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(fence_error(
            image,
            client,
            format!("`rbd` got no response from the Ceph cluster within {COMMAND_TIMEOUT:?}"),
        )),
        Err(error) => Err(fence_error(image, client, format!("cannot run {TOOL} ({error})"))),
    }
}

fn fence_error(image: &config::Rbd, client: &Client, cause: String) -> FenceError {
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
