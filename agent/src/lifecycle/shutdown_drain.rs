//! The first phase of an orderly stop: groups with TCP clients leave by planned moves, and the
//! agent waits for the drain.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use baton_resources::{haproxy, ocf::config::Ocf};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::admin::AdminService;
use baton_api::Backend as _;
use baton_cluster::{
    health::catalog,
    ids::{GroupId, MILLISECOND, Nanos},
    message::AdminRequest,
    state::GroupState,
};
use baton_host::clock;
use baton_kernel::Tables;
use baton_netlink::{conntrack, sock_diag::TcpSockets};
use baton_node::Input;
use baton_serving::{
    groups::replica_log::{finish_archiving, leave_replica_sets},
    node::Snapshot,
};
use baton_telemetry::recorder::MoveRequest;

/// How long the core may take to respond, and a requested move to appear in the log.
const TIMEOUT: Duration = Duration::from_secs(2);
const RECENT: Nanos = 2_000 * MILLISECOND;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns when all connections have drained from this node, or after `shutdown_drain_timeout`.
pub(super) async fn run(service: &AdminService, tables: &Tables) {
    let limit = Duration::from_nanos(service.config().this.shutdown_drain_timeout_ns);
    haproxy::end_drains_within(limit);
    if !limit.is_zero() && timeout(limit, drain(service, tables)).await.is_err() {
        warn!("`shutdown_drain_timeout` has expired; the remaining connections are reset");
    }
    // The history then records what was reset.
    timeout(TIMEOUT, service.node.expire_drains()).await.ok();
    haproxy::send_last_changes().await;
    // The absence lasts until the agent has exited.
    std::mem::forget(leave_replica_sets(&service.node).await);
}

async fn drain(service: &AdminService, tables: &Tables) -> Option<()> {
    service.node.send(Input::StopAcceptingGroups);
    let mut snapshot = with_quorum(service).await?;
    let mut requested = BTreeSet::new();
    for (group, request) in moves(service, tables, &snapshot) {
        let operator = format!("the stopping agent on {}", snapshot.name(snapshot.me()));
        service.announce_move(MoveRequest { operator, group: Some(group.clone()), standby: None });
        match service.submit_unchecked(None, request).await {
            Ok(()) => {
                info!(%group, "stopping: moving the group and draining its connections");
                requested.insert(group);
            }
            Err(error) => warn!(%group, %error, "stopping: cannot request a move of the group"),
        }
    }
    let mut unreported = requested.clone();
    let me = Some(snapshot.me());
    let began = Instant::now();
    loop {
        unreported.retain(|group| !log_skipped(&snapshot, group));
        let is_pending = |(id, group): (&GroupId, &GroupState)| {
            let is_requested = began.elapsed() < TIMEOUT && requested.contains(id);
            let leaves = group.owner == me && (group.movement.is_some() || is_requested);
            leaves || group.draining() == me
        };
        if !snapshot.core.state().groups.iter().any(is_pending) {
            finish_archiving(&service.config()).await;
            return Some(());
        }
        sleep(POLL_INTERVAL).await;
        snapshot = with_quorum(service).await?;
    }
}

/// Returns whether the move of a group has skipped anything, after logging that.
fn log_skipped(snapshot: &Snapshot, group: &GroupId) -> bool {
    let owner = snapshot.core.state().groups.get(group).and_then(|it| it.owner).filter(|it| *it != snapshot.me());
    let mut notes =
        owner.into_iter().flat_map(|owner| snapshot.core.conditions_of(owner)).map(|(held, _)| &held.condition);
    let note = notes.find(|it| it.is(&catalog::PREPARATION_SKIPPED) && it.subject.group() == Some(&*group.0));
    let Some(detail) = note.map(|it| &it.cause) else { return false };
    warn!(%group, detail, "stopping: move skipped a preparation");
    true
}

async fn with_quorum(service: &AdminService) -> Option<Arc<Snapshot>> {
    timeout(TIMEOUT, service.node.snapshot()).await.ok().filter(|snapshot| snapshot.core.quorum().is_held())
}

/// Returns a move for each group whose open connections or last writes it preserves. The targets are
/// those that `baton standby` would choose.
fn moves(service: &AdminService, tables: &Tables, snapshot: &Snapshot) -> Vec<(GroupId, AdminRequest)> {
    let config = service.config();
    let (shared, me) = (&config.shared, config.this.id);
    let vips = shared.vip_addresses().collect();
    let mut in_use = TcpSockets::open().and_then(|mut sockets| sockets.in_use(&vips)).unwrap_or_default();
    drop(conntrack::for_each(|flow| in_use.extend(flow.translated_address().filter(|to| vips.contains(to)))));
    let drains = |id: &GroupId| {
        shared.groups.get(id).is_some_and(|group| {
            let has_database =
                group.resources.iter().filter_map(|resource| resource.kind.get::<Ocf>()).any(Ocf::may_be_database);
            let has_clients = group.addresses().any(|vip| in_use.contains(&vip))
                || service.store.active().slots.of(id).is_some_and(|slot| expects_connection(tables, slot));
            has_database || (group.stop_limit().is_none() && has_clients)
        })
    };
    let steps =
        snapshot.core.plan_for_leaving().steps.into_iter().filter(|step| step.from == Some(me) && drains(&step.group));
    steps
        .filter_map(|step| {
            Some((step.group.clone(), AdminRequest::Move { group: step.group, to: step.to?, force: true }))
        })
        .collect()
}

/// A group with short requests often has no connection, but may have the next one when its gate closes.
fn expects_connection(tables: &Tables, slot: u32) -> bool {
    let (epoch, _) = tables.gates().state(slot);
    let last_client = tables.tenures().deliveries(slot, epoch).client_at;
    clock::now() < last_client.min(tables.control().last_syn.load()) + RECENT
}
