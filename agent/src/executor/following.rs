//! Bringing a group to what is wanted of it, one difference after the other.
//!
//! Only the newest state is seen, so each step follows from that state and from how the group is, never from what was wanted in between.

use tracing::warn;

use super::{
    desired::{DesiredState, Stage},
    group::GroupReconciler,
    operations::run_on_each,
    storage::Replicas,
};
use baton_resources::Operation;

impl GroupReconciler {
    /// Follows what is wanted now. What changes meanwhile has its turn next.
    pub(super) async fn reconcile(&mut self) {
        self.inbox.changed = false;
        let desired = self.inbox.desired.clone();
        self.reconcile_settings(&desired).await;
        self.reconcile_stage(&desired).await;
        if !self.inbox.changed {
            self.reconcile_move(&desired).await;
        }
    }

    /// Before anything is started: what was switched decides how.
    async fn reconcile_settings(&mut self, desired: &DesiredState) {
        if let Some(mode) = desired.mode.as_ref().filter(|mode| !self.reported.mode_applied || **mode != self.mode) {
            self.apply_mode(mode.clone());
            self.save_unmanaged().await;
        }
        if *self.replicas.outdated() != desired.outdated {
            self.replicas = Replicas::new(desired.outdated.clone());
        }
        if let Some(withheld) = desired.withheld.as_ref().filter(|vips| self.reported.withheld.as_ref() != Some(vips)) {
            self.withhold(withheld).await;
        }
    }

    /// First the last stop, if it has not been carried out: nothing that was ordered after it begins before all is stopped.
    async fn reconcile_stage(&mut self, desired: &DesiredState) {
        let stop = desired.stop.filter(|_| desired.stops_after(self.inbox.taken));
        if desired.owned_elsewhere && (stop.is_some() || self.stop.retry.is_some()) {
            self.release_storage().await;
        }
        if let Some((number, epoch)) = stop {
            self.inbox.taken = number;
            self.stop(epoch).await;
        }
        if desired.generation == self.inbox.taken || self.stop.retry.is_some() {
            return;
        }
        self.inbox.taken = desired.generation;
        match &desired.stage {
            Stage::Untouched | Stage::Stopped => {}
            Stage::Receiving(movement) => self.receive(*movement).await,
            Stage::Fenced(target) => self.fence(target).await,
            Stage::Draining(epoch) => self.drain(*epoch).await,
            Stage::Running { epoch, by_move } => {
                self.migration.arrived = self.migration.arrived.filter(|movement| *by_move == Some(*movement));
                self.start(*epoch).await;
            }
        }
    }

    /// After a start, so that what runs can be sent.
    async fn reconcile_move(&mut self, desired: &DesiredState) {
        self.migration.handover.take_if(|handover| !desired.leaves_by(handover.movement));
        // Once another node has had the group since, what was sent is stopped: that was ordered then.
        if let Some((movement, epoch)) = self.migration.sent
            && !desired.leaves_by(movement)
            && desired.owned == Some(epoch)
        {
            self.resume(movement).await;
        }
        if let Some((movement, to)) = desired.leaving.filter(|(movement, _)| self.migration.exported != Some(*movement))
        {
            self.migration.exported = Some(movement);
            self.export(movement, to).await;
        }
    }

    /// Another node has the group, and what is left of it here is to be stopped: nothing may keep its storage.
    async fn release_storage(&mut self) {
        if std::mem::replace(&mut self.stop.lost, true) {
            return;
        }
        for error in run_on_each(self.stack.slots.iter_mut(), Operation::Stop, |r| r.release_storage()).await {
            warn!(group = %self.id, %error, "cannot release storage after losing the group; the stop may hang");
        }
    }
}
