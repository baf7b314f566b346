//! Bringing a group to what is wanted of it, one difference after the other.
//!
//! Only the newest state is seen, so each step follows from that state and from how the group is, never from what was wanted in between.

use tracing::warn;

use super::{
    group::Group,
    storage::Replicas,
    time_limits::each,
    wanted::{Stage, Wanted},
};
use baton_resources::Operation;

impl Group {
    /// Follows what is wanted now. What changes meanwhile has its turn next.
    pub(super) async fn follow(&mut self) {
        self.inbox.fresh = false;
        let wanted = self.inbox.wanted.clone();
        self.follow_settings(&wanted).await;
        self.follow_orders(&wanted).await;
        if !self.inbox.fresh {
            self.follow_move(&wanted).await;
        }
    }

    /// Before anything is started: what was switched decides how.
    async fn follow_settings(&mut self, wanted: &Wanted) {
        if let Some(mode) = wanted.mode.as_ref().filter(|mode| !self.reported.switched || **mode != self.mode) {
            self.switch(mode.clone());
            self.save_unmanaged().await;
        }
        if *self.replicas.outdated() != wanted.outdated {
            self.replicas = Replicas::new(wanted.outdated.clone());
        }
        if let Some(withheld) = wanted.withheld.as_ref().filter(|vips| self.reported.withheld.as_ref() != Some(vips)) {
            self.withhold(withheld).await;
        }
    }

    /// First the last stop, if it has not been carried out: nothing that was ordered after it begins before all is stopped.
    async fn follow_orders(&mut self, wanted: &Wanted) {
        let stop = wanted.stop.filter(|_| wanted.stops_after(self.inbox.taken));
        if wanted.elsewhere && (stop.is_some() || self.stop.again.is_some()) {
            self.lose().await;
        }
        if let Some((number, epoch)) = stop {
            self.inbox.taken = number;
            self.stop(epoch).await;
        }
        if wanted.orders == self.inbox.taken || self.stop.again.is_some() {
            return;
        }
        self.inbox.taken = wanted.orders;
        match &wanted.stage {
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
    async fn follow_move(&mut self, wanted: &Wanted) {
        self.migration.handover.take_if(|handover| !wanted.leaves_by(handover.movement));
        // Once another node has had the group since, what was sent is stopped: that was ordered then.
        if let Some((movement, epoch)) = self.migration.sent
            && !wanted.leaves_by(movement)
            && wanted.owned == Some(epoch)
        {
            self.resume(movement).await;
        }
        if let Some((movement, to)) = wanted.leaving.filter(|(movement, _)| self.migration.exported != Some(*movement))
        {
            self.migration.exported = Some(movement);
            self.export(movement, to).await;
        }
    }

    /// Another node has the group, and what is left of it here is to be stopped: nothing may keep its storage.
    async fn lose(&mut self) {
        if std::mem::replace(&mut self.stop.lost, true) {
            return;
        }
        for error in each(self.stack.slots.iter_mut(), Operation::Stop, |r| r.lost()).await {
            warn!(group = %self.id, %error, "cannot release storage after losing the group; the stop may hang");
        }
    }
}
