//! The first phase of an orderly stop: groups with open connections leave by planned moves, and the agent waits for the drain.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::{
    backend::Handle,
    inputs::{Input, Request},
};
use baton_api::{
    Backend as _,
    plan_input::{ConfigSource, world},
    status::{GroupStatus, StatusReport},
};
use baton_cluster::{ids::GroupId, message::AdminRequest, placement};
use baton_netlink::{conntrack, sock_diag::TcpSockets};
use baton_telemetry::recorder::MoveRequest;

/// How long the core may take to answer, and an order to show in the log.
const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when no connection drains on this node any more, or after `shutdown_drain_timeout`.
pub(super) async fn run(handle: &Handle) {
    let limit = Duration::from_nanos(handle.config.this.shutdown_drain_timeout_ns);
    if !limit.is_zero() && timeout(limit, drain(handle)).await.is_err() {
        warn!("`shutdown_drain_timeout` has expired; the remaining connections are reset");
    }
}

async fn drain(handle: &Handle) -> Option<()> {
    drop(handle.driver.send(Input::Request(Request::TakeNoGroups)));
    let status = with_quorum(handle).await?;
    let mut ordered = BTreeSet::new();
    for (group, order) in moves(handle, &status) {
        let operator = format!("the stopping agent on {}", status.node);
        handle.announce_move(MoveRequest { operator, group: Some(group.clone()), standby: None });
        if let Ok(Ok(())) = timeout(TIMEOUT, handle.ask(|reply| Request::Order(order, reply))).await {
            info!(%group, "stopping: moving the group and draining its connections");
            ordered.insert(group);
        }
    }
    let (me, began) = (Some(&status.node), Instant::now());
    let mut status = status.clone();
    loop {
        let is_pending = |group: &GroupStatus| {
            let is_ordered = began.elapsed() < TIMEOUT && ordered.contains(&GroupId::new(&group.name));
            let leaves = group.owner.as_ref() == me && (group.moving_to.is_some() || is_ordered);
            leaves || group.draining_on.as_ref() == me
        };
        if !status.groups.iter().any(is_pending) {
            return Some(());
        }
        sleep(POLL_INTERVAL).await;
        status = with_quorum(handle).await?;
    }
}

async fn with_quorum(handle: &Handle) -> Option<StatusReport> {
    timeout(TIMEOUT, handle.status()).await.ok().filter(|status| status.quorum)
}

/// The moves of the groups whose connections can go on, to the nodes that `baton standby` would choose.
fn moves(handle: &Handle, status: &StatusReport) -> Vec<(GroupId, AdminRequest)> {
    let (shared, me) = (&handle.config.shared, handle.config.this.id);
    let vips = shared.groups.values().flat_map(|group| &group.vips).map(|vip| vip.address).collect();
    let mut in_use = TcpSockets::open().and_then(|mut sockets| sockets.in_use(&vips)).unwrap_or_default();
    drop(conntrack::for_each(|flow| in_use.extend(flow.translated_address().filter(|to| vips.contains(to)))));
    let drains = |id: &GroupId| {
        let group = shared.groups.get(id).filter(|group| group.stop_limit().is_none());
        group.is_some_and(|group| group.vips.iter().any(|vip| in_use.contains(&vip.address)))
    };
    let mut world = world(shared, Some(status), ConfigSource::Running);
    world.put_on_standby(me);
    let steps = placement::plan(&world).steps.into_iter().filter(|step| step.from == Some(me) && drains(&step.group));
    steps
        .filter_map(|step| {
            Some((step.group.clone(), AdminRequest::Move { group: step.group, to: step.to?, force: false }))
        })
        .collect()
}
