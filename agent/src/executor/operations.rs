//! Waiting for what resources do, each within its own limit; and many at once, in the order that they require.

use std::collections::BTreeSet;

use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};

use super::stack::{Condition, Slot, Stack};
use baton_host::clock;
use baton_resources::{Context, Operation, Resource, ResourceError, Work};
use baton_telemetry::{mark::Mark, recorder::Recorder};

/// Takes the result of an operation, waiting for it within the resource's limit if it is not there at once.
pub(super) async fn run_with_timeout<'r, T>(
    resource: &'r mut dyn Resource,
    operation: Operation,
    work: impl FnOnce(&'r mut dyn Resource) -> Work<'r, T>,
) -> Result<T, ResourceError> {
    let name = resource.name().to_owned();
    let limit = resource.timeouts().of(operation);
    match work(resource) {
        Work::Done(result) => result,
        pending => pending.within(limit, &name, operation).await,
    }
}

/// Does the same with each resource in turn, whatever becomes of the others. Returns what failed.
pub(super) async fn run_on_each<'r>(
    slots: impl Iterator<Item = &'r mut Slot>,
    operation: Operation,
    work: impl Fn(&'r mut dyn Resource) -> Work<'r, ()>,
) -> Vec<ResourceError> {
    let mut failed = Vec::new();
    for slot in slots {
        failed.extend(run_with_timeout(slot.resource.as_mut(), operation, &work).await.err());
    }
    failed
}

/// A direction in which a stack is worked through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// A slot's turn comes when all that it requires, directly or by others, is done.
    Up,
    /// A slot's turn comes when all that require it, directly or by others, are done.
    Down,
}

/// Works on `slots` of a stack, as many at once as the order allows; a failure holds back what comes after it, and nothing else.
/// Returns what failed. Dropping the future drops the operations under way.
pub(super) async fn run_in_order<'s>(
    stack: &'s mut Stack,
    slots: &BTreeSet<usize>,
    direction: Direction,
    mut begin: impl FnMut(&'s mut Slot) -> BoxFuture<'s, Result<(), ResourceError>>,
) -> Vec<(usize, ResourceError)> {
    let waits_for: Vec<BTreeSet<usize>> = (0..stack.slots.len())
        .map(|at| {
            let itself = BTreeSet::from([at]);
            // What is between two of them may be left alone.
            let others = match direction {
                Direction::Up => stack.with_requirements(&itself),
                Direction::Down => stack.dependents(&itself),
            };
            &(&others & slots) - &itself
        })
        .collect();
    let mut waiting: Vec<(usize, Option<&'s mut Slot>)> =
        stack.slots.iter_mut().enumerate().map(|(at, slot)| (at, slots.contains(&at).then_some(slot))).collect();
    let mut succeeded = BTreeSet::new();
    let mut failed = Vec::new();
    let mut running = FuturesUnordered::new();
    loop {
        for (at, slot) in &mut waiting {
            if waits_for[*at].is_subset(&succeeded)
                && let Some(slot) = slot.take()
            {
                let (at, work) = (*at, begin(slot));
                running.push(async move { (at, work.await) });
            }
        }
        match running.next().await {
            Some((at, Ok(()))) => drop(succeeded.insert(at)),
            Some((at, Err(error))) => failed.push((at, error)),
            None => return failed,
        }
    }
}

/// Takes out of the way what would keep slots that are to be stopped from ending.
///
/// A failed stop is retried every second, so errors of a retry are logged at debug level.
pub(super) async fn unblock(stack: &mut Stack, slots: &BTreeSet<usize>, is_retry: bool) {
    let slots = stack.slots.iter_mut().enumerate().filter(|(at, _)| slots.contains(at)).map(|(_, slot)| slot);
    for error in run_on_each(slots, Operation::Stop, |r| r.unblock()).await {
        if is_retry {
            tracing::debug!(%error, "cannot unblock resource; the stop may hang");
        } else {
            tracing::warn!(%error, "cannot unblock resource; the stop may hang");
        }
    }
}

/// Stops a slot; what has roles is demoted first.
pub(super) fn stop<'s>(
    slot: &'s mut Slot,
    context: Context,
    recorder: &'s Recorder,
) -> BoxFuture<'s, Result<(), ResourceError>> {
    Box::pin(async move {
        slot.condition = Condition::Stopping;
        let Slot { resource, condition, .. } = slot;
        let demoted = if resource.has_roles() {
            let result = run_with_timeout(resource.as_mut(), Operation::Demote, |r| r.demote(&context)).await;
            let Context { group, epoch, .. } = context.clone();
            let mark = Mark::ResourceDemoted { group, epoch, resource: resource.name().to_owned() };
            result.inspect(|()| recorder.mark(clock::now(), mark))
        } else {
            Ok(())
        };
        let result = match demoted {
            Ok(()) => run_with_timeout(resource.as_mut(), Operation::Stop, |r| r.stop(&context)).await,
            // What still has the active role is not touched further: it may be writing.
            Err(error) => Err(error),
        };
        *condition = match &result {
            Ok(()) => Condition::stopped(resource.as_ref()),
            Err(error) => Condition::Stuck(error.to_string()),
        };
        if let Err(error) = &result {
            slot.last_error = Some(error.to_string());
        }
        result
    })
}
