//! What an agent releases before it stops or restarts, and when it may exit.

use super::Core;
use crate::ids::{MILLISECOND, Nanos};

/// How long a stopping leader tries to hand over the leadership.
const HANDOVER_TIMEOUT: Nanos = 1_000 * MILLISECOND;

impl Core {
    /// Makes this node ineligible for new groups because the agent is about to stop. The node keeps
    /// its current groups for now.
    pub fn stop_accepting_groups(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.takes_no_groups = true;
    }

    /// Begins a clean shutdown, which releases all groups and the leadership. This cannot be
    /// undone.
    pub fn begin_shutdown(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.restarting = false;
        self.leaving_since.get_or_insert(now);
    }

    /// Begins a planned restart, which releases only the leadership (rule 10). This cannot be
    /// undone.
    pub fn begin_restart(&mut self, now: Nanos) {
        let first = self.leaving_since.is_none();
        self.begin_shutdown(now);
        self.restarting = first;
    }

    /// Whether the agent may exit after [`Core::begin_restart`]. It waits for up to a second to
    /// hand over the leadership.
    pub fn may_restart(&self) -> bool {
        self.leaving_since.is_some_and(|since| !self.is_handing_over(since))
    }

    /// Whether this machine is still the leader, and should keep waiting for a successor.
    fn is_handing_over(&self, since: Nanos) -> bool {
        let ctx = self.context(self.now);
        ctx.leads() && ctx.reachable_voters() > 1 && self.now < since + HANDOVER_TIMEOUT
    }

    /// Whether the log has voters and this machine is not among them, because it was removed or is
    /// not admitted yet (rule 9). A log may begin before the machine's admission, so the result is
    /// final only once the whole log is applied.
    pub fn has_no_vote(&self) -> bool {
        self.context(self.now).is_non_member()
    }

    /// Records that the gates in [`Settings::adopted`] could not be kept open until the barrier,
    /// and are now closed.
    pub fn forget_adopted(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.transitions.forget_adopted();
    }

    /// Whether the agent may exit after [`Core::begin_shutdown`].
    ///
    /// This node must own and run nothing, and the log must not list it as unfenced for a group
    /// that it can stop. A leader also waits for up to a second to hand over the leadership. The
    /// driver must limit the wait, because no release is ever applied without a leader.
    pub fn is_drained(&self) -> bool {
        let Some(since) = self.leaving_since else {
            return false;
        };
        let ctx = self.context(self.now);
        if !ctx.started() && !ctx.is_non_member() {
            return true;
        }
        let me = self.settings.me;
        let unfenced = |id| self.settings.may_run(id) && self.state.unfenced(id).is_some_and(|w| w.node == me);
        // In a two-node cluster, the other node needs no fence once the log records that this one
        // has left.
        let peer_informed = ctx.pair().is_none_or(|pair| self.state.alone.is_some() || !ctx.has_contact(pair.other));
        peer_informed
            && !self.state.owns_any(me)
            && self.transitions.idle()
            && !self.state.storage.keys().any(unfenced)
            && !self.is_handing_over(since)
    }

    /// Whether nothing runs here and no storage entry is outstanding. After
    /// [`Core::begin_shutdown`], the shutdown is then waiting only for entries that may no longer
    /// reach a majority.
    pub fn is_locally_idle(&self) -> bool {
        let me = Some(self.settings.me);
        let owned = |id| self.state.groups.get(id).is_some_and(|g| g.owner == me);
        let unfenced = |id| self.state.unfenced(id).map(|w| w.node) == me;
        self.transitions.idle() && !self.state.storage.keys().any(|id| owned(id) || unfenced(id))
    }
}
