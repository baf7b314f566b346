//! What is wanted of each group on this node: what the core has ordered, and what the log says. The executor gets it as one state.

use super::Driver;
use crate::executor::DesiredState;
use baton_cluster::ids::{GroupId, Index};

/// How much of the log the executor follows: up to which entry, and whether this start was in it.
pub type Published = (Index, bool);

impl Driver {
    /// The core orders something of a group. All else that is wanted of it goes along, as the log has it now.
    pub(super) fn order(&self, group: &GroupId, order: impl FnOnce(&mut DesiredState) -> bool) {
        self.executor.publish(group, |wanted| {
            self.follow_log(group, wanted);
            order(wanted)
        });
    }

    /// After entries were applied: publishes what has changed by them.
    pub(super) fn publish_wanted(&mut self) {
        let now = (self.core.state().applied, self.core.is_started());
        if std::mem::replace(&mut self.published, now) != now {
            self.executor.publish_all(|group, wanted| self.follow_log(group, wanted));
        }
    }

    /// Puts in what the log says of a group. Returns whether something is different.
    fn follow_log(&self, id: &GroupId, wanted: &mut DesiredState) -> bool {
        let state = self.core.state();
        let group = state.groups.get(id);
        let owner = group.and_then(|group| group.owner);
        let owned = group.filter(|_| owner == Some(self.me)).map(|group| group.epoch);
        let movement = group.filter(|_| owned.is_some()).and_then(|group| group.movement).map(|movement| movement.id);
        let leaving = wanted.leaving.filter(|(of, _)| movement == Some(*of));
        let mut differs = set(&mut wanted.owned, owned);
        differs |= set(&mut wanted.owned_elsewhere, owner.is_some_and(|owner| owner != self.me));
        differs |= set(&mut wanted.leaving, leaving);
        // Without its barrier this machine may not have heard of the last switches yet.
        if self.core.is_started() {
            differs |= set(&mut wanted.mode, Some(self.mode(id)));
        }
        let outdated = state.storage.get(id).map(|storage| &storage.outdated);
        if outdated.map_or(!wanted.outdated.is_empty(), |outdated| *outdated != wanted.outdated) {
            wanted.outdated = outdated.cloned().unwrap_or_default();
            differs = true;
        }
        differs
    }
}

/// Returns whether it was something else.
fn set<T: PartialEq>(place: &mut T, value: T) -> bool {
    let differs = *place != value;
    *place = value;
    differs
}
