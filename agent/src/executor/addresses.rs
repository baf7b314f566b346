//! What the executor does with a group's addresses besides starting and stopping them.

use std::{collections::BTreeSet, net::IpAddr};

use tracing::{error, info, warn};

use super::{
    AddressSource,
    group::GroupReconciler,
    operations::{run_on_each, run_with_timeout},
    recurring::log_attempt,
    stack::{Slot, Stack},
};
use baton_cluster::ids::GroupId;
use baton_config::ADDRESSES;
use baton_host::{clock, repeats::Repeats};
use baton_netlink::{announce::Schedule, sock_diag::TcpSockets};
use baton_resources::{Context, Operation, ResourceError, Work};

impl GroupReconciler {
    /// Has the group serve all its VIPs but these.
    pub(super) async fn withhold(&mut self, vips: &BTreeSet<IpAddr>) {
        // Also while what runs of it is with the target of a planned move: they are served here still.
        let epoch = self.running.or(self.migration.sent.map(|(_, epoch)| epoch));
        let context = epoch.map(|epoch| self.context(epoch));
        let Self { id, stack: Stack { slots, addresses, .. }, shared, reported, .. } = self;
        let (slots, repeats) = (slots.iter_mut().enumerate(), &mut reported.failures.addresses);
        let renewed = renew(id, slots, addresses, &shared.addresses, vips, context.as_ref(), repeats);
        match renewed.await {
            // This is tried again.
            None => return,
            Some(Ok(())) => reported.withheld = Some(vips.clone()),
            Some(Err((at, error))) => {
                reported.withheld = Some(vips.clone());
                self.record_failure(at, &error);
            }
        }
        self.schedule = epoch.map(|_| Schedule::starting_at(clock::now()));
    }

    /// Announces the addresses on the schedule of a takeover, and then periodically for neighbors that missed it.
    pub(super) async fn repeat_announcement(&mut self) {
        let (now, interval) = (clock::now(), self.stack.announce_interval);
        let due = match &mut self.schedule {
            Some(schedule) => schedule.take_due(now),
            None => self.running.is_some() && interval > 0 && now >= self.announced_at + interval,
        };
        if !due {
            return;
        }
        self.announced_at = now;
        self.schedule.take_if(|schedule| schedule.due().is_none());
        // The gate would drop the frames, which the kernel reports as a full queue. All is announced again when the lease is back.
        if !(self.shared.holds_lease)() {
            return;
        }
        let errors = run_on_each(self.stack.slots.iter_mut(), Operation::Announce, |r| r.announce()).await;
        log_attempt(
            &mut self.reported.failures.announcements,
            &errors,
            |error| warn!(group = %self.id, %error, "cannot send gratuitous ARP or unsolicited NA"),
            |failures| info!(group = %self.id, failures, "gratuitous ARP and unsolicited NA are sent again"),
        );
    }

    /// Resets the TCP connections of the VIPs. Once the addresses are removed, the kernel can no longer tell the clients.
    pub(super) async fn reset_connections(&self) {
        if self.stack.vips.is_empty() {
            return;
        }
        let (_turn, vips) = (self.shared.resets.acquire().await, self.stack.vips.clone());
        match tokio::task::spawn_blocking(move || TcpSockets::open()?.reset(&vips)).await {
            Ok(Ok(0)) | Err(_) => {}
            Ok(Ok(connections)) => info!(group = %self.id, connections, "reset the open connections"),
            Ok(Err(error)) => warn!(group = %self.id, %error, "cannot reset the open connections"),
        }
    }
}

/// Makes the addresses of a group anew, without some VIPs, and puts them into the slot that has them; with a context they stand at once.
/// `None`: they could not be made.
pub(super) async fn renew<'s>(
    id: &GroupId,
    mut slots: impl Iterator<Item = (usize, &'s mut Slot)>,
    addresses: &mut usize,
    source: &AddressSource,
    withheld: &BTreeSet<IpAddr>,
    context: Option<&Context>,
    repeats: &mut Repeats,
) -> Option<Result<(), (usize, ResourceError)>> {
    let Some((at, slot)) = slots.find(|(_, slot)| slot.kind == ADDRESSES) else { return Some(Ok(())) };
    let prepared = source(id, withheld);
    log_attempt(
        repeats,
        prepared.as_ref().err().as_slice(),
        |error| error!(group = %id, %error, "cannot prepare the group's new VIPs; they stay blocked, will retry"),
        |failures| info!(group = %id, failures, "prepared the group's new VIPs"),
    );
    let (vip, count) = prepared.ok()?;
    (slot.resource, *addresses) = (Box::new(vip), count);
    let started = run_with_timeout(slot.resource.as_mut(), Operation::Start, |r| {
        context.map_or_else(|| Work::ok(()), |c| r.start(c))
    });
    Some(started.await.map_err(|error| (at, error)))
}
