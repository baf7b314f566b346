//! The components that only keep records for the status, the log and the event history.

use super::{
    absences::Absences, cluster_log::ClusterLog, conditions::ConditionLog, config_drift::ConfigDrift,
    lease_log::LeaseLog, move_history::MoveHistory, reloads::Reloads,
};
use baton_serving::components::{Action, Bulletin, Component, Context};

#[derive(Default)]
pub struct Observers {
    pub lease_log: LeaseLog,
    pub absences: Absences,
    pub moves: MoveHistory,
    pub reloads: Reloads,
    pub config_drift: ConfigDrift,
    pub cluster_log: ClusterLog,
    condition_log: ConditionLog,
}

impl Observers {
    pub fn handle(&mut self, Bulletin { facts, events }: &Bulletin) -> Vec<Action> {
        let Self { lease_log, absences, moves, reloads, config_drift, cluster_log, condition_log } = self;
        let mut all: [&mut dyn Component; _] =
            [lease_log, absences, moves, reloads, config_drift, cluster_log, condition_log];
        let mut actions = Vec::new();
        let mut context = Context { now: 0, snapshot: &facts.snapshot, runs: &facts.runs, actions: &mut actions };
        for (at, event) in events {
            context.now = *at;
            all.iter_mut().for_each(|observer| observer.on_event(event, &mut context));
        }
        context.now = facts.snapshot.now();
        all.iter_mut().for_each(|observer| observer.update(&mut context));
        actions
    }
}
