//! Chooses the lease duration. It grows as soon as a delay lasts or repeats. It shrinks slowly, unless
//! the delay was a single spell of slow round trips.

use super::{
    Delay, DelayKind, GRANULARITY, Limits,
    history::{MEMORY, SPELL_GAP},
};
use crate::{
    ids::{MILLISECOND, Nanos},
    step::context::Context,
};

/// The lease shrinks by a quarter at most this often.
const SHRINK_INTERVAL: Nanos = 60_000 * MILLISECOND;

/// A lease duration, and the delay for which it is longer than the configured one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) lease_ns: Nanos,
    pub(crate) reason: Option<Delay>,
}

/// Returns the lease that the cluster should change to, or `None` if the current one fits.
pub(crate) fn proposal(ctx: &Context<'_>, limits: Limits) -> Option<Choice> {
    let history = &ctx.detector.delays;
    let current = ctx.state.lease_ns;
    let shortest = ctx.settings.timing.lease_ns;
    // A longer pause is left to the grace period, because no permitted lease would outlast it.
    let interruptions = history.interruptions(ctx.now, limits.ceiling);
    let spells = history.spells(ctx.now);

    // The longest delay of each kind may be an exception, so it takes two to keep the lease long.
    let needed = covering(ctx, limits, [interruptions.get(1), spells.get(1)]);
    let is_from_configuration = ctx.state.lease_reason.is_none() || current > limits.ceiling;
    let is_too_short = needed.lease_ns >= (current + current / 8).min(limits.ceiling);
    let lacks_reason = ctx.state.lease_reason.is_none() && needed.reason.is_some();
    if needed.lease_ns == current && !lacks_reason {
        return None;
    }
    if is_from_configuration || is_too_short {
        return Some(needed);
    }
    let was_one_spell = spells.len() == 1 && ctx.state.lease_reason.is_some_and(|it| it.kind == DelayKind::RoundTrip);
    let has_ended = needed.lease_ns <= current * 3 / 4 || needed.reason.is_none();
    if was_one_spell && has_ended && needed.lease_ns < current && ctx.now >= history.lease_changed_at + SPELL_GAP {
        return Some(needed);
    }

    // A member that has started recently has not seen the delays for which the lease is long.
    let has_full_history = ctx.now >= ctx.detector.start + MEMORY;
    if !has_full_history || ctx.now < history.lease_changed_at + SHRINK_INTERVAL {
        return None;
    }
    let still_needed = covering(ctx, limits, [interruptions.first(), spells.first()]);
    let shorter = (current * 3 / 4 / GRANULARITY * GRANULARITY).max(shortest);
    if shorter < still_needed.lease_ns {
        return None;
    }
    let reason = if shorter == shortest { None } else { still_needed.reason.or(ctx.state.lease_reason) };
    Some(Choice { lease_ns: shorter, reason })
}

/// Returns the shortest lease that covers past delays, the present round trips and the known delays.
fn covering(ctx: &Context<'_>, limits: Limits, past: [Option<&Delay>; 2]) -> Choice {
    let known = ctx.state.voters.keys().filter_map(|member| ctx.reports.get(member)?.delays?.known);
    let mut choice = Choice { lease_ns: ctx.settings.timing.lease_ns, reason: None };
    for delay in known.chain(ctx.detector.delays.present_round_trip(ctx.now)).chain(past.into_iter().flatten().copied())
    {
        let lease_ns = limits.lease_for(delay);
        if lease_ns > choice.lease_ns {
            choice = Choice { lease_ns, reason: Some(delay) };
        }
    }
    choice
}
