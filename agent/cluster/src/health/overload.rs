//! Keeps a group from bouncing under overload.
//!
//! A check that gets no answer from a service that is still serving clients cannot tell whether the
//! node or the load is at fault, so the group moves once. If the next owner then has the same symptom,
//! the load has followed the VIP, and the group stays.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    ids::{GroupId, VoterId},
    step::{context::Context, output::StepOutput},
    time::Instant,
};

/// An overload is over when no node has had it for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Overload {
    Now,
    /// The node has recovered, but possibly only because the clients have gone elsewhere.
    Recent,
}

/// What this node remembers about the overload of one group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OverloadMemory {
    state: Option<Overload>,
    last_seen: Instant,
}

impl OverloadMemory {
    pub(crate) fn observe(&mut self, ctx: &Context<'_>, id: &GroupId, is_overloaded: bool, out: &mut StepOutput<'_>) {
        if !is_overloaded && self.state.is_none() {
            return;
        }
        let now = Instant::from_nanos(ctx.now);
        if is_overloaded || ctx.others().any(|node| of(ctx, id, node) == Some(Overload::Now)) {
            self.last_seen = now;
        }
        let ends_at = self.last_seen + QUIET_PERIOD;
        out.wake_at(ends_at.as_nanos());
        self.state = if is_overloaded {
            Some(Overload::Now)
        } else if now < ends_at {
            Some(Overload::Recent)
        } else {
            None
        };
    }

    pub(crate) fn state(self) -> Option<Overload> {
        self.state
    }
}

/// Returns what a reachable node reports.
pub(crate) fn of(ctx: &Context<'_>, id: &GroupId, node: VoterId) -> Option<Overload> {
    if ctx.is_reachable(node) { ctx.report(node)?.overload(id) } else { None }
}

/// Whether any node is overloaded, or has recently been.
pub(crate) fn affects(ctx: &Context<'_>, id: &GroupId) -> bool {
    ctx.reports.keys().any(|node| of(ctx, id, *node).is_some())
}
