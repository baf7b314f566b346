//! The owner's work before a planned move closes the gate: checks that can refuse the move, and the
//! steps that can fail. Until the target has the result, the move can be undone.

use std::collections::BTreeSet;

use baton_cluster::ids::{Epoch, VoterId};
use baton_resources::{Departure, Operation, ResourceError};

use super::{addresses::reset_connections, local_group::LocalGroup, slot::Condition};

/// The slots that leave before the gate closes.
#[derive(Debug, Default)]
pub(super) struct EarlySteps {
    hand_over: BTreeSet<usize>,
    stop: BTreeSet<usize>,
}

impl EarlySteps {
    /// Asks the running resources. An error refuses the move, and nothing has changed.
    pub async fn plan(group: &mut LocalGroup, to: VoterId) -> Result<Self, ResourceError> {
        let mut steps = Self::default();
        for at in group.managed() {
            let slot = &mut group.stack.slots[at];
            if slot.condition == Condition::Running {
                match slot.run_if(Operation::Export, |r| Some(r.switchover()?.check_move(to))).await? {
                    Departure::Normal => {}
                    Departure::StopFirst => steps.stop.extend([at]),
                    Departure::HandOver => steps.hand_over.extend([at]),
                }
            }
        }
        Ok(steps)
    }

    pub fn is_empty(&self) -> bool {
        self.hand_over.is_empty() && self.stop.is_empty()
    }

    pub async fn run(&self, group: &mut LocalGroup, epoch: Epoch, to: VoterId) -> Result<(), ResourceError> {
        // Replicas may be connected through the VIPs, so those stay.
        let mut writers = &group.stoppable_with_dependents(&self.hand_over).await - &self.hand_over;
        writers.retain(|at| !group.stack.slots[*at].carries_addresses);
        group.set_condition(&self.hand_over, &Condition::Stopping);
        stop(group, &writers, epoch).await?;
        for at in self.hand_over.iter().rev() {
            group.stack.slots[*at].run_if(Operation::Export, |r| Some(r.switchover()?.hand_over(to))).await?;
        }
        let slots = group.stoppable_with_dependents(&self.stop).await;
        stop(group, &slots, epoch).await
    }
}

async fn stop(group: &mut LocalGroup, slots: &BTreeSet<usize>, epoch: Epoch) -> Result<(), ResourceError> {
    group.set_condition(slots, &Condition::Stopping);
    group.report_progress();
    if slots.iter().any(|at| group.stack.slots[*at].carries_addresses) {
        reset_connections(group).await;
    }
    group.stop_slots(slots, epoch).await.into_iter().next().map_or(Ok(()), |(_, error)| Err(error))
}

/// Makes the reconciler start whatever the early steps have stopped.
pub(super) fn undo(group: &mut LocalGroup, epoch: Epoch) {
    group.state.sent = None;
    group.state.running = Some(epoch);
    for slot in &mut group.stack.slots {
        if matches!(slot.condition, Condition::Stopping | Condition::Stuck(_) | Condition::Replica) {
            slot.condition = Condition::Stopped;
        }
    }
}
