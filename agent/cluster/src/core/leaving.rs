//! An agent that stops, or starts again at once: what it gives up first, and when it may go.

use super::Core;
use crate::ids::{MILLISECOND, Nanos};

/// How long a leader that is stopped tries to hand the leadership over.
const LEAVING_PATIENCE: Nanos = 1_000 * MILLISECOND;

impl Core {
    /// The agent is about to stop. It keeps its groups for now, but is no candidate for any.
    pub fn take_no_groups(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.takes_no_groups = true;
    }

    /// The agent is to stop in an orderly way: give up every group and the leadership. Cannot be taken back.
    pub fn begin_shutdown(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.restarting = false;
        self.leaving_since.get_or_insert(now);
    }

    /// The agent is to be started again at once: give up the leadership alone (rule 10). Cannot be taken back.
    pub fn begin_restart(&mut self, now: Nanos) {
        let first = self.leaving_since.is_none();
        self.begin_shutdown(now);
        self.restarting = first;
    }

    /// Whether, after [`Core::begin_restart`], the leadership is handed over, if anybody could take it within a second.
    pub fn may_restart(&self) -> bool {
        self.leaving_since.is_some_and(|since| !self.hands_over(since))
    }

    /// Whether this machine still leads, and somebody may take that over.
    fn hands_over(&self, since: Nanos) -> bool {
        let situation = self.situation(self.now);
        situation.leads() && situation.heard_voters() > 1 && self.now < since + LEAVING_PATIENCE
    }

    /// Whether the log has voters, and this machine is none of them: it was removed, or not admitted yet (rule 9). A log may begin before
    /// the machine was admitted: only its end tells.
    pub fn has_no_vote(&self) -> bool {
        self.situation(self.now).outside()
    }

    /// The gates of [`Settings::adopted`] could not be kept up to the own barrier, and are closed now.
    pub fn forget_adopted(&mut self, now: Nanos) {
        self.wake = Some(now);
        self.transitions.forget_adopted();
    }

    /// Whether, after [`Core::begin_shutdown`], nothing is owned or runs here, the log has this node's word for the storage that it
    /// lost, and the leadership is handed over if anybody could take it within a second. The shell bounds the wait: without a
    /// leader no release is ever applied.
    pub fn is_drained(&self) -> bool {
        let Some(since) = self.leaving_since else {
            return false;
        };
        let situation = self.situation(self.now);
        if !situation.started() && !situation.outside() {
            return true;
        }
        let me = self.settings.me;
        let unfenced = |id| self.settings.may_run(id) && self.state.unfenced(id).is_some_and(|w| w.node == me);
        // Of two machines the other needs no fence where this one has told the log that it leaves.
        let told = situation.pair().is_none_or(|pair| self.state.alone.is_some() || !situation.contact(pair.other));
        told && !self.state.owns_any(me)
            && self.transitions.idle()
            && !self.state.storage.keys().any(unfenced)
            && !self.hands_over(since)
    }

    /// Whether nothing runs here, and the log need not hear of storage: after [`Core::begin_shutdown`] only what may have no majority any
    /// more is awaited then.
    pub fn is_at_rest(&self) -> bool {
        let me = Some(self.settings.me);
        let owned = |id| self.state.groups.get(id).is_some_and(|g| g.owner == me);
        let unfenced = |id| self.state.unfenced(id).map(|w| w.node) == me;
        self.transitions.idle() && !self.state.storage.keys().any(|id| owned(id) || unfenced(id))
    }
}
