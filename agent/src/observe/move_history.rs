//! The last planned move of each group as this member saw it, for `baton move` and `baton status`.

use std::collections::BTreeMap;

use crate::components::{Component, Context, Event};
use baton_api::status::{MoveStage, MoveStatus};
use baton_cluster::{
    command::ClusterEvent,
    entry::{AbortReason, Cause},
    ids::GroupId,
};

#[derive(Debug, Default)]
pub struct MoveHistory(BTreeMap<GroupId, MoveStatus>);

impl MoveHistory {
    pub fn last(&self, group: &GroupId) -> Option<&MoveStatus> {
        self.0.get(group)
    }
}

impl Component for MoveHistory {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let (Event::Cluster(event), now, snapshot) = (event, context.now, context.snapshot) else { return };
        match event {
            ClusterEvent::Moving { group, epoch, to, ready: false, .. } => {
                let to = snapshot.name(*to);
                let begun = MoveStatus {
                    from: None,
                    epoch: epoch + 1,
                    steers: false,
                    stage: MoveStage::Preparing,
                    began_ns: now,
                    prepared_ns: 0,
                    moved_ns: 0,
                    drained: None,
                    abort_reason: AbortReason::default().text(&to),
                    to,
                };
                self.0.insert(group.clone(), begun);
            }
            ClusterEvent::Moving { group, steers, .. } => {
                let Some(last) = self.0.get_mut(group) else { return };
                (last.stage, last.steers, last.prepared_ns) =
                    (MoveStage::Ready, *steers, now.saturating_sub(last.began_ns));
            }
            ClusterEvent::OwnerChanged { group, epoch, from, to, cause } => {
                let Some(last) = self.0.get_mut(group) else { return };
                let is_target = to.is_some_and(|to| snapshot.name(to) == last.to);
                let is_planned = matches!(cause, Cause::Request | Cause::Standby) && last.epoch == *epoch && is_target;
                last.stage = match last.stage {
                    MoveStage::Ready if is_planned => {
                        last.from = from.map(|from| snapshot.name(from));
                        last.moved_ns = now.saturating_sub(last.began_ns + last.prepared_ns);
                        last.steers =
                            snapshot.core.state().groups.get(group).is_some_and(|group| group.drain.is_some());
                        if last.steers { MoveStage::Draining } else { MoveStage::Done }
                    }
                    // Another change of owner ends a drain.
                    MoveStage::Draining | MoveStage::Done => MoveStage::Done,
                    _ => MoveStage::Abandoned,
                };
            }
            ClusterEvent::Abandoned { group, why, .. } => {
                let Some(last) = self.0.get_mut(group) else { return };
                (last.stage, last.abort_reason) = (MoveStage::Abandoned, why.text(&last.to));
            }
            ClusterEvent::Drained { group, epoch, summary, .. } => {
                let Some(last) = self.0.get_mut(group).filter(|last| last.epoch == *epoch) else { return };
                (last.stage, last.drained) = (MoveStage::Done, *summary);
            }
            _ => {}
        }
    }
}
