//! Maintains a group's VIPs between its start and its stop: repeats announcements, passes on
//! network events, and rebuilds the VIP resource when the withheld VIPs change.

use std::{collections::BTreeSet, net::IpAddr};

use tracing::{error, info, warn};

use super::{AddressSource, Slot, failures::log_attempt, local_group::LocalGroup};
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_host::{clock, repeats::Repeats, tasks::spawn_blocking};
use baton_netlink::{
    announce::{Schedule, Turn},
    sock_diag::TcpSockets,
    watch::Event,
};
use baton_resources::{Context, Operation, Resource, ResourceError};

/// The shortest time between two searches for the VIPs whose periodic announcement is due.
const TURN_MIN: Nanos = 200 * MILLISECOND;

#[derive(Debug, Default)]
pub(super) struct AddressTracker {
    /// The remaining quick repeats after a takeover.
    schedule: Option<Schedule>,
    announced_at: Nanos,
    /// Whether announcements were suspended, and must resume when the lease returns.
    suspended: bool,
    /// Whether the target of a move may be calling the providers, which this node must not undo.
    pub is_yielding: bool,
    /// The VIPs that the resource omits, or `None` if it is the one that the stack came with.
    withheld: Option<BTreeSet<IpAddr>>,
    build_failures: Repeats,
    event_failures: Repeats,
}

impl AddressTracker {
    pub fn next_due(&self) -> Option<Nanos> {
        self.schedule.as_ref().and_then(Schedule::due)
    }

    /// Schedules an immediate announcement and its quick repeats.
    pub fn announce_now(&mut self) {
        self.schedule = Some(Schedule::starting_at(clock::now()));
    }

    /// Schedules the quick repeats of the announcement that a start has just made.
    pub fn schedule_repeats(&mut self) {
        let now = clock::now();
        self.schedule.insert(Schedule::starting_at(now)).take_due(now);
    }

    pub fn stop_announcing(&mut self) {
        self.schedule = None;
        self.suspended = false;
    }

    /// Announces the VIPs if a quick repeat is due, and otherwise those whose turn it is in the periodic
    /// announcement for neighbors that missed them all.
    pub fn repeat_announcement(&mut self, group: &mut LocalGroup) {
        let now = clock::now();
        let interval = group.stack.announce_interval;
        let running = group.state.running.is_some();
        let is_first = self.schedule.as_ref().is_some_and(|schedule| !schedule.has_begun());
        let due = self.schedule.as_mut().is_some_and(|schedule| schedule.take_due(now));
        if due {
            self.announced_at = now;
            self.schedule.take_if(|schedule| schedule.due().is_none());
        }
        if !due && !running {
            return;
        }
        let holds_lease = group.holds_lease();
        let announced = group.stack.slots.iter_mut().filter_map(|slot| slot.resource.announced());
        if !holds_lease || self.is_yielding {
            // The gate would drop the frames, and another node may be announcing by now. The core
            // requests a new announcement when the lease returns.
            announced.for_each(|vips| self.suspended |= vips.suspend_announcements());
        } else if self.suspended || (due && is_first) {
            self.suspended = false;
            announced.for_each(|vips| vips.announce());
        } else if due {
            announced.for_each(|vips| vips.repeat(&|_| true));
        } else if now >= self.announced_at + TURN_MIN {
            let is_periodic = interval > 0 && self.schedule.is_none();
            let turn = Turn { from: std::mem::replace(&mut self.announced_at, now), to: now, interval };
            announced.for_each(|vips| vips.repeat(&|vip| is_periodic && turn.includes(vip)));
        }
    }

    pub async fn handle_event(&mut self, group: &mut LocalGroup, event: &Event) {
        if matches!(event, Event::AddressRemoved(_)) && group.state.running.is_some() && !group.holds_lease() {
            // The VIPs may have ended while the agent was frozen. The monitor restores them once the lease is back.
            let now = clock::now();
            group.stack.slots.iter_mut().filter(|slot| slot.carries_addresses).for_each(|slot| slot.monitor_due = now);
            return;
        }
        let errors = pass_event(group.stack.slots.iter_mut(), event).await;
        log_attempt(
            &mut self.event_failures,
            &errors,
            |error| warn!(group = %group.id, %error, "cannot apply network change"),
            |failures| info!(group = %group.id, failures, "network changes are applied again"),
        );
    }

    /// Makes the group serve all its VIPs except `withheld`.
    pub async fn withhold(&mut self, group: &mut LocalGroup, withheld: &BTreeSet<IpAddr>) {
        if let Some(resource) = self.rebuild(&group.id, group.stack.address_source.as_ref(), withheld) {
            self.install(group, resource).await;
        }
    }

    /// Builds a VIP resource without `withheld`. Returns `None` if the current one already omits
    /// exactly those, or after a failure, in which case the next call tries again.
    pub fn rebuild(
        &mut self,
        group: &GroupId,
        source: Option<&AddressSource>,
        withheld: &BTreeSet<IpAddr>,
    ) -> Option<Box<dyn Resource>> {
        if self.withheld.as_ref() == Some(withheld) {
            return None;
        }
        let build = source?;
        let built = build(withheld);
        log_attempt(
            &mut self.build_failures,
            built.as_ref().err().as_slice(),
            |error| error!(%group, %error, "cannot prepare the group's new VIPs; they stay blocked, will retry"),
            |failures| info!(%group, failures, "prepared the group's new VIPs"),
        );
        let resource = built.ok()?;
        self.withheld = Some(withheld.clone());
        Some(resource)
    }

    /// Switches to the VIP resource of a new stack.
    pub async fn reconfigure(&mut self, group: &mut LocalGroup, resource: Box<dyn Resource>) {
        self.withheld = None;
        self.install(group, resource).await;
    }

    async fn install(&mut self, group: &mut LocalGroup, resource: Box<dyn Resource>) {
        let Some(at) = group.stack.slots.iter().position(|slot| slot.carries_addresses) else { return };
        let context = group.serving_context();
        if let Err(error) = replace(&mut group.stack.slots[at], resource, context.as_ref()).await {
            group.record_failure(at, &error);
        }
        self.schedule = if context.is_some() { Some(Schedule::starting_at(clock::now())) } else { None };
    }
}

/// Replaces the VIP resource without stopping the old one, so that the VIPs of both stay in place.
/// With a context, the new resource is started. Otherwise, a probe tells it what is on the node.
pub(super) async fn replace(
    slot: &mut Slot,
    resource: Box<dyn Resource>,
    context: Option<&Context>,
) -> Result<(), ResourceError> {
    slot.resource = resource;
    match context {
        Some(context) => slot.run(Operation::Start, |r| r.start(context)).await,
        None => slot.run(Operation::Probe, |r| r.probe()).await.map(drop),
    }
}

/// Passes a network event to each resource that tracks the network, and returns the errors.
pub(super) async fn pass_event(slots: impl Iterator<Item = &mut Slot>, event: &Event) -> Vec<ResourceError> {
    let mut errors = Vec::new();
    for slot in slots {
        errors.extend(slot.run_if(Operation::Monitor, |r| Some(r.network_aware()?.on_network(event))).await.err());
    }
    errors
}

/// Resets the TCP connections of the VIPs. Once the addresses are removed, the kernel can no longer
/// notify the clients.
pub(super) async fn reset_connections(group: &LocalGroup) {
    if group.stack.vips.is_empty() {
        return;
    }
    let _permit = group.shared.resets.acquire().await;
    let vips = group.stack.vips.clone();
    match spawn_blocking(move || TcpSockets::open()?.reset(&vips)).await {
        Ok(Ok(0)) | Err(_) => {}
        Ok(Ok(connections)) => info!(group = %group.id, connections, "reset the open connections"),
        Ok(Err(error)) => warn!(group = %group.id, %error, "cannot reset the open connections"),
    }
}
