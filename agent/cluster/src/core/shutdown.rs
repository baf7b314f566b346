//! What an agent releases before it stops or restarts, and when it may exit.

use super::Core;
use crate::{
    ids::{GroupId, MILLISECOND, Nanos},
    step::context::Context,
    storage_right::StorageRight,
    transition::Transitions,
};

/// How long a stopping leader tries to hand over the leadership, if the disks are fast.
const HANDOVER_TIMEOUT: Nanos = 1_000 * MILLISECOND;

/// The progress of a clean shutdown or a planned restart.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shutdown {
    /// When the shutdown or restart began.
    since: Option<Nanos>,
    /// Whether the agent is moving its groups away before it stops, and must not be assigned any.
    refuses_groups: bool,
    /// Whether the agent will restart immediately, and therefore keeps its groups.
    restarting: bool,
}

impl Shutdown {
    pub(super) fn stop_accepting_groups(&mut self) {
        self.refuses_groups = true;
    }

    pub(super) fn begin(&mut self, now: Nanos) {
        self.restarting = false;
        self.since.get_or_insert(now);
    }

    pub(super) fn begin_restart(&mut self, now: Nanos) {
        self.restarting = self.since.is_none();
        self.since.get_or_insert(now);
    }

    pub(super) fn has_begun(self) -> bool {
        self.since.is_some()
    }

    pub(super) fn releases_groups(self) -> bool {
        self.has_begun() && !self.restarting
    }

    pub(super) fn refuses_groups(self) -> bool {
        self.has_begun() || self.refuses_groups
    }

    /// See [`super::Core::may_restart`].
    pub(super) fn may_restart(self, ctx: &Context<'_>) -> bool {
        self.since.is_some_and(|since| !is_handing_over(ctx, since))
    }

    /// See [`super::Core::is_drained`].
    pub(super) fn is_drained(self, ctx: &Context<'_>, transitions: &Transitions) -> bool {
        let Some(since) = self.since else {
            return false;
        };
        if !ctx.started() && !ctx.is_non_member() {
            return true;
        }
        let me = ctx.me();
        let unfenced = |id| ctx.settings.may_run(id) && ctx.state.unfenced(id).is_some_and(|w| w.node == me);
        // In a two-node cluster, the other node needs no fence once the log records that this one
        // has left.
        let peer_informed = ctx.pair().is_none_or(|pair| ctx.state.alone.is_some() || !ctx.has_contact(pair.other));
        peer_informed
            && !ctx.state.owns_any(me)
            && transitions.idle()
            && !ctx.state.storage.keys().any(unfenced)
            && !is_handing_over(ctx, since)
    }
}

/// Whether this machine is still the leader, and should keep waiting for a successor.
fn is_handing_over(ctx: &Context<'_>, since: Nanos) -> bool {
    ctx.leads() && ctx.reachable_voters() > 1 && ctx.now < since + ctx.with_commits(HANDOVER_TIMEOUT, 1)
}

/// See [`super::Core::is_locally_idle`].
fn is_locally_idle(ctx: &Context<'_>, transitions: &Transitions) -> bool {
    let me = Some(ctx.me());
    let owned = |id| ctx.state.groups.get(id).is_some_and(|g| g.owner == me);
    let unfenced = |id| ctx.state.unfenced(id).map(|w| w.node) == me;
    transitions.idle() && !ctx.state.storage.keys().any(|id| owned(id) || unfenced(id))
}

impl Core {
    /// Makes this node ineligible for new groups because the agent is about to stop. The node keeps
    /// its current groups for now.
    pub fn stop_accepting_groups(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.shutdown.stop_accepting_groups();
    }

    /// Begins a clean shutdown, which releases all groups and the leadership. This cannot be
    /// undone.
    pub fn begin_shutdown(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.shutdown.begin(now);
    }

    /// Begins a planned restart, which releases only the leadership (rule 10). This cannot be
    /// undone.
    pub fn begin_restart(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.shutdown.begin_restart(now);
    }

    /// Whether the agent may exit after [`Core::begin_restart`]. It waits for up to a second to
    /// hand over the leadership, and for as long as it [awaits its fence](Self::awaits_own_fence).
    pub fn may_restart(&self) -> bool {
        self.shutdown.may_restart(&self.context(self.now)) && self.awaits_own_fence().is_none()
    }

    /// Returns a group that this node has lost but not stopped, and whose next owner fences it without an operator.
    /// An agent that adopted the lease would feed the watchdog until it had learned that (rule 11).
    pub fn awaits_own_fence(&self) -> Option<&GroupId> {
        let me = Some(self.settings().me);
        let is_writer = |id: &GroupId| {
            self.state().unfenced(id).map(|writer| writer.node) == me
                || self.state().groups.get(id).is_some_and(|group| group.owner == me)
        };
        let fenced = self.settings().groups.iter().filter(|group| group.disown_after.is_some());
        fenced.map(|group| &group.id).find(|id| is_writer(id) && self.storage_right([*id]) == StorageRight::Lost)
    }

    /// Whether the agent may exit after [`Core::begin_shutdown`].
    ///
    /// This node must own and run nothing, and the log must not list it as unfenced for a group
    /// that it can stop. A leader also waits for up to a second to hand over the leadership. The
    /// driver must limit the wait, because no release is ever applied without a leader.
    pub fn is_drained(&self) -> bool {
        self.shutdown.is_drained(&self.context(self.now), &self.transitions)
    }

    /// Whether nothing runs here and no storage entry is outstanding. After
    /// [`Core::begin_shutdown`], the shutdown is then waiting only for entries that may no longer
    /// reach a majority.
    pub fn is_locally_idle(&self) -> bool {
        is_locally_idle(&self.context(self.now), &self.transitions)
    }
}
