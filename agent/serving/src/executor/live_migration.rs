//! Live migration during a planned move. The owner sends the running resource before ownership
//! changes, and the target resumes it only if it becomes the owner through that same move
//! (docs/internals/safety.md, rule 11).

use std::{rc::Rc, sync::Arc};

use tracing::warn;

use super::{
    DesiredState, Job, Stack,
    addresses::{self, AddressTracker},
    inbox::{Arrival, CancelOn, Inbox},
    local_group::{LocalGroup, Sent},
    slot::Condition,
    starting,
    switchover::{self, EarlySteps},
};
use baton_cluster::{
    backoff::Backoff,
    ids::{Index, MILLISECOND, Nanos, VoterId},
};
use baton_config::duration;
use baton_host::clock;
use baton_netlink::watch::Event;
use baton_resources::{Health, Operation, ResourceError, Work};
use baton_telemetry::mark::Mark;

/// The bounds of the delay after a failed migration or switchover, which doubles each time. Each
/// attempt disturbs the clients.
const BACKOFF: Backoff<Nanos> = Backoff { first: 10_000 * MILLISECOND, longest: 600_000 * MILLISECOND };

/// The result of the owner's preparation for a planned move.
#[derive(Debug)]
pub(super) enum Preparation {
    /// The move may proceed, and the target starts all resources.
    Ready,
    /// The move may proceed, and the target resumes the resource with this name.
    Migrated(String),
    /// The move must not proceed, for this reason. The caller must call [`resume`].
    Refused(String),
    /// The move has ended, or a stop was requested.
    Canceled,
}

#[derive(Debug, Default)]
pub(super) struct Migrator {
    backoff: Option<Pause>,
}

#[derive(Debug)]
struct Pause {
    until: Nanos,
    delay: Nanos,
    reason: String,
}

impl Migrator {
    pub fn reset_backoff(&mut self) {
        self.backoff = None;
    }

    /// Migrates the group's migratable resource if it has a running one. A group without such a
    /// resource performs its [`EarlySteps`] instead.
    pub async fn migrate(
        &mut self,
        group: &mut LocalGroup,
        inbox: &mut Inbox,
        addresses: &mut AddressTracker,
        movement: Index,
        to: VoterId,
    ) -> Preparation {
        if group.stack.switches_over {
            let work = self.switch_over(group, movement, to);
            return match inbox.run_cancellable(CancelOn::MoveEnded(movement), work).await {
                None => Preparation::Canceled,
                Some(Ok(())) => Preparation::Ready,
                Some(Err(reason)) => Preparation::Refused(reason),
            };
        }
        let Some(epoch) = group.state.running else { return Preparation::Ready };
        let Some(at) = group.stack.migrating() else { return Preparation::Ready };
        if group.stack.slots[at].condition != Condition::Running {
            // A resource that is not running is simply started on the target.
            return Preparation::Ready;
        }
        if !group.managed().contains(&at) {
            let name = &group.stack.slots[at].name;
            let reason = format!("{name} is unmanaged; run `baton resource manage {} {name}`", group.id);
            return Preparation::Refused(reason);
        }
        if let Err(reason) = self.check_backoff(group) {
            return Preparation::Refused(reason);
        }
        let shared = Rc::clone(&group.shared);
        let Ok(_permit) = shared.migrations.try_acquire() else {
            return Preparation::Refused("waiting for other live migrations to finish".to_owned());
        };
        // From here on the target may have the resource, so nothing may restart it on this node.
        group.state.sent = Some(Sent { movement, epoch });
        group.state.running = None;
        match send(group, inbox, addresses, at, movement, to).await {
            None => Preparation::Canceled,
            Some(Ok(())) => {
                self.backoff = None;
                let resource = group.stack.slots[at].resource.name().to_owned();
                group.mark(Mark::ResourceMigrated { group: group.id.clone(), epoch, resource: resource.clone() });
                Preparation::Migrated(resource)
            }
            Some(Err(error)) => {
                group.record_failure(at, &error);
                Preparation::Refused(self.back_off(&error))
            }
        }
    }

    async fn switch_over(&mut self, group: &mut LocalGroup, movement: Index, to: VoterId) -> Result<(), String> {
        let Some(epoch) = group.state.running else { return Ok(()) };
        let steps = EarlySteps::plan(group, to).await.map_err(|error| error.to_string())?;
        if !steps.is_empty() {
            self.check_backoff(group)?;
            group.state.sent = Some(Sent { movement, epoch });
            group.state.running = None;
            steps.run(group, epoch, to).await.map_err(|error| self.back_off(&error))?;
        }
        self.backoff = None;
        Ok(())
    }

    fn check_backoff(&self, group: &LocalGroup) -> Result<(), String> {
        let now = clock::now();
        let Some(Pause { until, reason, .. }) = self.backoff.as_ref().filter(|backoff| now < backoff.until) else {
            return Ok(());
        };
        let remaining = duration::show((until - now).next_multiple_of(1_000 * MILLISECOND));
        Err(format!("{reason}; will retry in {remaining}, or after `baton group cleanup {}`", group.id))
    }

    fn back_off(&mut self, error: &ResourceError) -> String {
        let delay = BACKOFF.after(self.backoff.take().map_or(0, |before| before.delay));
        self.backoff = Some(Pause { until: clock::now() + delay, delay, reason: error.to_string() });
        error.to_string()
    }
}

/// Runs the migration. It can take minutes while the group is still served here, so the other
/// resources keep receiving network events, announcements and changes of the withheld VIPs.
async fn send(
    group: &mut LocalGroup,
    inbox: &mut Inbox,
    tracker: &mut AddressTracker,
    at: usize,
    movement: Index,
    to: VoterId,
) -> Option<Result<(), ResourceError>> {
    let context = group.serving_context();
    let events = Arc::clone(inbox.events());
    let LocalGroup { id, stack: Stack { slots, address_source, .. }, .. } = group;
    let (before, rest) = slots.split_at_mut(at);
    let (slot, after) = rest.split_first_mut()?;
    let work = slot.run_if(Operation::Migrate, |r| Some(r.migratable()?.migrate(to)));
    let intercept = async |arrival: Arrival<'_>| {
        let mut others = before.iter_mut().chain(after.iter_mut());
        let mut errors = Vec::new();
        match arrival {
            Arrival::Job(Job::Network(event)) => {
                errors = addresses::pass_event(others, if events.take_one() { &Event::Resynced } else { &event }).await;
            }
            Arrival::Job(Job::Announce(_)) => {
                others.filter_map(|slot| slot.resource.announced()).for_each(|vips| vips.announce());
            }
            Arrival::Job(job) => return Some(job),
            Arrival::Desired(DesiredState { withheld, .. }) => {
                let slot = others.find(|slot| slot.carries_addresses)?;
                let resource = tracker.rebuild(id, address_source.as_ref(), withheld.as_ref()?)?;
                errors.extend(addresses::replace(slot, resource, context.as_ref()).await.err());
            }
        }
        errors.iter().for_each(|error| warn!(group = %id, %error, "cannot apply network change"));
        None
    };
    inbox.run_cancellable_with(CancelOn::MoveEnded(movement), work, intercept).await
}

/// Resumes or restarts the resource that was sent for a move that will not complete.
pub(super) async fn resume(group: &mut LocalGroup, inbox: &mut Inbox, movement: Index) {
    let Some(Sent { movement: sent_for, epoch }) = group.state.sent else { return };
    if sent_for != movement {
        return;
    }
    let Some(at) = group.stack.migrating() else { return switchover::undo(group, epoch) };
    group.state.running = Some(epoch);
    let work = group.stack.slots[at]
        .run(Operation::AbortMigration, |r| r.migratable().map_or(Work::ok(Health::Stopped), |r| r.abort_migration()));
    match inbox.run_cancellable(CancelOn::Stop, work).await {
        None => {}
        Some(Ok(Health::Running)) => group.postpone_monitors(),
        Some(_) => {
            let why = "the move was aborted after the guest had been migrated";
            drop(starting::restart_with_dependents(group, inbox, at, epoch, why).await);
        }
    }
    group.state.sent = None;
}
