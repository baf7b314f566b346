//! The last planned move of each group as this member saw it, for `baton move` and `baton status`.

use std::collections::BTreeMap;

use baton_api::status::{MoveStage, MoveStatus};
use baton_cluster::{
    command::ClusterEvent,
    entry::{AbortReason, Cause},
    ids::GroupId,
};
use baton_serving::components::{Component, Context, Event};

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, B, Fixture, SECOND, cluster, web};
    use baton_cluster::entry::{DrainSummary, Entry};

    fn last(node: &mut Fixture, history: &mut MoveHistory) -> MoveStatus {
        node.deliver_cluster_events(history);
        history.last(&web()).unwrap().clone()
    }

    #[test]
    fn a_move_passes_through_its_stages_and_records_their_durations() {
        let (mut node, mut history) = (Fixture::new(&cluster()), MoveHistory::default());
        let movement = node.prepare_move(B);
        assert_eq!(last(&mut node, &mut history).stage, MoveStage::Preparing);
        node.pass(2 * SECOND);
        node.apply(Entry::Ready { group: web(), epoch: 1, movement, to_incarnation: 1, steers: true });
        assert_eq!(last(&mut node, &mut history).stage, MoveStage::Ready);
        node.pass(SECOND);
        node.apply(Entry::Diverted { group: web(), epoch: 1, movement, from_incarnation: 1, steers: true });
        assert_eq!(last(&mut node, &mut history).stage, MoveStage::Draining);

        let summary = Some(DrainSummary { kept: 3, ..DrainSummary::default() });
        node.apply(Entry::Drained { group: web(), epoch: 2, node: A, summary });
        let done = last(&mut node, &mut history);
        assert_eq!(
            (done.stage, done.from.as_deref(), done.to.as_str(), done.epoch),
            (MoveStage::Done, Some("a"), "b", 2)
        );
        assert_eq!((done.prepared_ns, done.moved_ns, done.drained), (2 * SECOND, SECOND, summary));
    }

    #[test]
    fn a_move_is_done_at_once_without_steering_and_when_a_failover_ends_its_drain() {
        for (steers, stage) in [(false, MoveStage::Done), (true, MoveStage::Draining)] {
            let (mut node, mut history) = (Fixture::new(&cluster()), MoveHistory::default());
            let movement = node.prepare_move(B);
            node.complete_move(movement, steers);
            assert_eq!(last(&mut node, &mut history).stage, stage);
            node.hand_over(A);
            assert_eq!(last(&mut node, &mut history).stage, MoveStage::Done);
        }
    }

    #[test]
    fn an_aborted_move_keeps_its_reason() {
        let (mut node, mut history) = (Fixture::new(&cluster()), MoveHistory::default());
        let movement = node.prepare_move(B);
        node.apply(Entry::Abandon { group: web(), epoch: 1, movement, why: AbortReason::Unreachable });
        let aborted = last(&mut node, &mut history);
        assert_eq!(
            (aborted.stage, aborted.abort_reason.as_deref()),
            (MoveStage::Abandoned, Some("b became unreachable"))
        );
    }

    #[test]
    fn a_failover_to_the_target_does_not_count_as_the_move() {
        let (mut node, mut history) = (Fixture::new(&cluster()), MoveHistory::default());
        let movement = node.prepare_move(B);
        node.apply(Entry::Ready { group: web(), epoch: 1, movement, to_incarnation: 1, steers: true });
        node.hand_over(B);
        assert_eq!(last(&mut node, &mut history).stage, MoveStage::Abandoned);
    }
}
