//! What the leader does besides rounds: it forms the cluster, assigns groups, and supervises
//! planned moves.

use crate::{
    admin::validation::validate_request,
    command::Command,
    entry::{Entry, MoveReason},
    ids::{GroupId, Nanos},
    message::AdminRequest,
    step::{context::Context, output::StepOutput},
};

mod automatic_moves;
mod config_sync;
pub(crate) mod directives;
pub(crate) mod membership;
pub(crate) mod moves;
mod placing;

#[cfg(test)]
mod tests;

use moves::{MoveSupervisor, propose_prepare};
use placing::Placer;

#[derive(Clone, Debug, Default)]
pub(super) struct LeaderDuties {
    moves: MoveSupervisor,
    placer: Placer,
}

impl LeaderDuties {
    pub(super) fn applied(&mut self, now: Nanos, entry: &Entry) {
        self.moves.applied(now, entry);
    }

    pub(super) fn record_owner_change(&mut self, now: Nanos, group: &GroupId, reason: MoveReason) {
        self.placer.record_owner_change(now, group, reason);
    }

    pub(super) fn step(&mut self, ctx: &Context<'_>, rounds_open: bool, out: &mut StepOutput<'_>) {
        if !ctx.leads() {
            self.moves = MoveSupervisor::default();
            self.placer.reset();
            return;
        }
        config_sync::sync_groups(ctx, out);
        if !ctx.started() {
            return;
        }
        config_sync::sync_fenced_groups(ctx, out);
        config_sync::forget_replica_sets(ctx, out);
        membership::advance_change(ctx, out);

        for (id, origin) in directives::step(ctx, out) {
            // The group stays where it is until it can move back.
            let request = AdminRequest::Move { group: id.clone(), to: origin, force: false };
            let paused = rounds_open || self.moves.paused_until(ctx, &id).is_some();
            if let Some(group) = ctx.state.groups.get(&id)
                && !paused
                && validate_request(ctx, &request).is_ok()
            {
                propose_prepare(ctx, &id, group, origin, MoveReason::Expired, out);
            }
        }
        self.moves.step(ctx, out);
        self.placer.step(ctx, &self.moves, rounds_open, out);
    }

    /// Applies [`Self::add_successor`] to the releases that this machine proposes itself.
    pub(super) fn add_successors(&mut self, ctx: &Context<'_>, mut commands: Vec<Command>) -> Vec<Command> {
        for command in &mut commands {
            if let Command::Propose(entry @ Entry::Release { .. }) = command {
                *entry = self.add_successor(ctx, entry.clone());
            }
        }
        commands
    }

    /// See [`Placer::add_successor`].
    pub(super) fn add_successor(&mut self, ctx: &Context<'_>, entry: Entry) -> Entry {
        self.placer.add_successor(ctx, entry)
    }
}
