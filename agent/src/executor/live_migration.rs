//! What a planned move takes along as it runs: its owner sends it before the change of owner, and the target goes on with it when it owns
//! the group by that very move (docs/internals/safety.md, rule 11).

use std::{rc::Rc, sync::Arc};

use tracing::warn;

use super::{
    addresses::renew,
    desired::DesiredState,
    group::GroupReconciler,
    inbox::{Arrival, CancelOn},
    jobs::Job,
    operations::{run_on_each, run_with_timeout},
    planned_move::PendingHandover,
    stack::{Condition, Stack},
};
use baton_cluster::ids::{Epoch, Index, MILLISECOND, Nanos, VoterId};
use baton_config::duration;
use baton_host::clock;
use baton_netlink::watch::Event;
use baton_resources::{Health, Operation, ResourceError};
use baton_telemetry::mark::Mark;

/// After a resource could not be sent it stays for so long, the first time; twice as long each time after that. What cannot go would
/// otherwise be slowed down again and again.
const BACKOFF_MIN: Nanos = 10_000 * MILLISECOND;
/// And at most.
const BACKOFF_MAX: Nanos = 600_000 * MILLISECOND;

/// What goes to another node by a planned move, or has come by one, before the group changes its owner.
#[derive(Debug, Default)]
pub(super) struct Migration {
    /// The planned move for which a resource was sent away as it ran, and the epoch in which it ran here. Until the core says that the
    /// move is over, nothing of the group is started here: the other node may have it.
    pub sent: Option<(Index, Epoch)>,
    /// What could not be sent, and stays for a while.
    pub backoff: Option<FailedMigration>,
    /// The planned move for which the target was told last what the resources here know, or why they stay.
    pub exported: Option<Index>,
    /// What it was told, until that move is over.
    pub handover: Option<PendingHandover>,
    /// The planned move by which a resource has come here as it ran. It goes on only if the group comes by that very move.
    pub arrived: Option<Index>,
}

/// A resource that could not be sent.
#[derive(Debug)]
pub(super) struct FailedMigration {
    until: Nanos,
    delay: Nanos,
    reason: String,
}

impl GroupReconciler {
    /// Sends what runs to the target, if the stack has such a resource, and says which. `None`: a job ended it. Unless it went well,
    /// [`Self::resume`] follows.
    pub(super) async fn migrate(&mut self, movement: Index, to: VoterId) -> Option<Result<Option<String>, String>> {
        let runs = |at: &usize| self.stack.slots[*at].condition == Condition::Running;
        // What does not run is started there.
        let (Some(epoch), Some(at)) = (self.running, self.stack.migrating().filter(runs)) else {
            return Some(Ok(None));
        };
        let (id, name) = (&self.id, &self.stack.slots[at].name);
        if !self.managed().contains(&at) {
            return Some(Err(format!("{name} is unmanaged; run `baton resource manage {id} {name}`")));
        }
        let now = clock::now();
        if let Some(stays) = self.migration.backoff.as_ref().filter(|stays| now < stays.until) {
            let left = duration::show((stays.until - now).next_multiple_of(1_000 * MILLISECOND));
            let why = &stays.reason;
            return Some(Err(format!("{why}; will retry in {left}, or after `baton group cleanup {id}`")));
        }
        let shared = Rc::clone(&self.shared);
        let Ok(_turn) = shared.migrations.try_acquire() else {
            return Some(Err("waiting for other live migrations to finish".to_owned()));
        };
        // The other node may have it from here on: it is not started here again on anybody's own accord.
        (self.migration.sent, self.running) = (Some((movement, epoch)), None);
        match self.send(at, movement, to).await? {
            Ok(()) => {
                self.migration.backoff = None;
                let (group, resource) = (self.id.clone(), self.stack.slots[at].resource.name().to_owned());
                let mark = Mark::ResourceMigrated { group, epoch, resource: resource.clone() };
                self.shared.recorder.mark(clock::now(), mark);
                Some(Ok(Some(resource)))
            }
            Err(error) => {
                self.record_failure(at, &error);
                let pause =
                    self.migration.backoff.take().map_or(BACKOFF_MIN, |before| BACKOFF_MAX.min(2 * before.delay));
                let why = error.to_string();
                self.migration.backoff =
                    Some(FailedMigration { until: clock::now() + pause, delay: pause, reason: why.clone() });
                Some(Err(why))
            }
        }
    }

    /// It may take minutes, while the group is served here: what the network does to the other resources is no less urgent.
    async fn send(&mut self, at: usize, movement: Index, to: VoterId) -> Option<Result<(), ResourceError>> {
        let context = self.migration.sent.map(|(_, epoch)| self.context(epoch));
        let Self { stack, inbox, id, shared, reported, .. } = self;
        let Stack { slots, addresses, .. } = stack;
        let (before, rest) = slots.split_at_mut(at);
        let (slot, after) = rest.split_first_mut()?;
        let events = Arc::clone(&inbox.events);
        let work = run_with_timeout(slot.resource.as_mut(), Operation::Migrate, |r| r.migrate(to));
        let takes = async |arrival: Arrival<'_>| {
            let others = before.iter_mut().chain(after.iter_mut());
            let failed = match arrival {
                Arrival::Job(Job::Network(event)) => {
                    let event = if events.taken() { &Event::Resynced } else { &*event };
                    run_on_each(others, Operation::Monitor, |r| r.on_network(event)).await
                }
                Arrival::Job(Job::Announce(_)) => run_on_each(others, Operation::Announce, |r| r.announce()).await,
                Arrival::Job(job) => return Some(job),
                Arrival::Desired(DesiredState { withheld: Some(vips), .. })
                    if reported.withheld.as_ref() != Some(vips) =>
                {
                    let source = &shared.addresses;
                    let repeats = &mut reported.failures.addresses;
                    let renewed =
                        renew(id, others.enumerate(), addresses, source, vips, context.as_ref(), repeats).await;
                    if renewed.is_some() {
                        reported.withheld = Some(vips.clone());
                    }
                    renewed.and_then(Result::err).into_iter().map(|(_, error)| error).collect()
                }
                Arrival::Desired(_) => return None,
            };
            failed.iter().for_each(|error| warn!(group = %id, %error, "cannot apply network change"));
            None
        };
        inbox.run_cancellable_with(CancelOn::MoveEnded(movement), work, takes).await
    }

    /// What was sent for a planned move that cannot take it goes on here, or is started anew.
    pub(super) async fn resume(&mut self, movement: Index) {
        let Some((_, epoch)) = self.migration.sent.filter(|(of, _)| *of == movement) else { return };
        let Some(at) = self.stack.migrating() else { return };
        self.running = Some(epoch);
        let Self { stack, inbox, .. } = self;
        let back =
            run_with_timeout(stack.slots[at].resource.as_mut(), Operation::AbortMigration, |r| r.abort_migration());
        match inbox.run_cancellable(CancelOn::Stop, back).await {
            None => {}
            Some(Ok(Health::Running)) => self.postpone_monitors(),
            Some(_) => drop(
                self.restart_with_dependents(at, epoch, "the move was aborted after the guest had been migrated").await,
            ),
        }
        self.migration.sent = None;
    }
}
