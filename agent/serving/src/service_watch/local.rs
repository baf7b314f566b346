//! Collects what this node knows about its groups from outside the core: gates, resources and VIPs.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use super::shorten;
use crate::{components::Context, configuration::withheld, node::Snapshot};
use baton_cluster::{
    ids::{Epoch, GroupId},
    service::{LocalGroup, Resources, Service},
    time::Instant,
};
use baton_config::{Announce, Group};
use baton_telemetry::run::{GroupRun, ResourceClass, ResourceState};

/// A VIP is lost if two checks in a row miss it, because the network monitor may lag behind the
/// executor that has just added it.
const VIP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct LocalGroups {
    started: BTreeMap<GroupId, Started>,
    next_vip_check: Instant,
}

/// The last start of a group that finished on this node.
#[derive(Debug)]
struct Started {
    epoch: Epoch,
    vips: Vips,
}

#[derive(Clone, Copy, Debug)]
enum Vips {
    Present,
    MissedOnce,
    Lost(IpAddr),
}

impl LocalGroups {
    pub(super) fn retain(&mut self, configured: &BTreeMap<GroupId, Group>) {
        self.started.retain(|id, _| configured.contains_key(id));
    }

    pub(super) fn record_start(&mut self, id: &GroupId, epoch: Epoch) {
        self.started.insert(id.clone(), Started { epoch, vips: Vips::Present });
    }

    pub(super) fn check_vips(&mut self, snapshot: &Snapshot) {
        let now = Instant::from_nanos(snapshot.now());
        if now < self.next_vip_check {
            return;
        }
        self.next_vip_check = now + VIP_CHECK_INTERVAL;
        for (id, started) in &mut self.started {
            started.vips = match (missing_vip(snapshot, id), started.vips) {
                (None, _) => Vips::Present,
                (Some(_), Vips::Present) => Vips::MissedOnce,
                (Some(vip), Vips::MissedOnce | Vips::Lost(_)) => Vips::Lost(vip),
            };
        }
    }

    /// Describes a group whose verdict has been `previous` until now.
    pub(super) fn describe(&self, context: &Context<'_>, id: &GroupId, previous: Service) -> LocalGroup {
        let snapshot = context.snapshot;
        let Some(group) = snapshot.config().shared.groups.get(id) else { return LocalGroup::default() };
        let mut local = LocalGroup {
            gate: snapshot.gate(id),
            is_blocked: context.runs.get(id).is_some_and(|run| run.blocked.is_some()),
            is_unannounced: group.has_confirmed_path(),
            has_confirmed_path: group.has_confirmed_path(),
            ..LocalGroup::default()
        };
        let Some(started) = self.started.get(id).filter(|it| snapshot.owned_epoch(id) == Some(it.epoch)) else {
            return local;
        };
        local.resources = Resources::Running;
        // Each of the following faults explains an outage better than those before it.
        if let Vips::Lost(vip) = started.vips {
            local.lacks_vip = true;
            local.fault = Some(format!("VIP {vip} was missing"));
        }
        if let Some(interface) = interface_without_link(snapshot, group) {
            local.lacks_vip = true;
            local.fault = Some(format!("{interface} was down"));
        }
        if let Some(problem) = withheld::outage(snapshot, id) {
            local.lacks_vip = true;
            local.fault = Some(problem.to_string());
        }
        let Some(run) = context.runs.get(id).filter(|run| run.epoch == Some(started.epoch)) else { return local };
        local.is_unannounced = run.unconfirmed().is_some();
        if let Some(problem) = run.unconfirmed() {
            local.fault = Some(shorten(&problem.to_string()));
        }
        if let Some(resource) = missing_resource(run, previous) {
            local.resources = run.required_resources();
            local.fault = Some(format!("{id}/{} was not running", resource.name));
            if let Some(error) = &resource.last_error
                && resource.failures > 0
            {
                local.has_failed = true;
                local.fault = Some(shorten(error));
            }
        }
        local
    }
}

/// Returns a required resource that is not running. The one that has failed is preferred to those that
/// are only restarted with it.
fn missing_resource(run: &GroupRun, previous: Service) -> Option<&ResourceState> {
    // A check that a reload has added starts while the group is served.
    let is_new_check =
        |it: &ResourceState| previous == Service::Serving && it.class() == ResourceClass::Check && it.failures == 0;
    let missing = run.resources.iter().filter(|it| it.is_missing() && !is_new_check(it));
    missing.min_by_key(|resource| resource.last_error.is_none())
}

fn missing_vip(snapshot: &Snapshot, id: &GroupId) -> Option<IpAddr> {
    let group = snapshot.config().shared.groups.get(id)?;
    if snapshot.config().has_local_routes(group) {
        return None;
    }
    for vip in &group.vips {
        if let Some(interface) = vip.interface.get(&snapshot.me())
            && !snapshot.active.withheld.has(&vip.address)
            && !snapshot.datapath.network.has(interface, vip.address)
        {
            return Some(vip.address);
        }
    }
    None
}

/// A routed VIP does not depend on its own interface, because the node may have another uplink.
fn interface_without_link<'a>(snapshot: &'a Snapshot, group: &Group) -> Option<&'a str> {
    if group.announce == Announce::Bgp {
        return None;
    }
    let has_vip =
        |name: &str| group.vips.iter().any(|vip| vip.interface.get(&snapshot.me()).is_some_and(|it| it == name));
    let (name, _) = snapshot.datapath.network.client_interfaces().find(|(name, is_up)| !is_up && has_vip(name))?;
    Some(name)
}
