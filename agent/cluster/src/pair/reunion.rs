//! What the node that prevails after a split does for the clients of the other one.

use crate::{
    command::Command,
    entry::Entry,
    failover::grace,
    ids::{MILLISECOND, Nanos, VoterId},
    step::{context::Context, output::StepOutput},
};

/// The announcement waits this long for the grace period to be committed.
const GRACE_WAIT: Nanos = 200 * MILLISECOND;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reunion {
    /// Since when the other node's connections have needed a grace period.
    grace_owed_since: Option<Nanos>,
    must_announce: bool,
}

impl Reunion {
    pub const fn on_rival(&mut self, now: Nanos) {
        self.grace_owed_since = Some(now);
    }

    /// Clients may have learned the other node's MAC address.
    pub const fn on_victory(&mut self) {
        self.must_announce = true;
    }

    /// Attracts the other node's clients only once their segments are held for it, and not answered with a reset.
    pub fn step(&mut self, ctx: &Context<'_>, other: VoterId, out: &mut StepOutput<'_>) {
        let owned = || ctx.state.groups.iter().filter(|(_, group)| group.owner == Some(ctx.me()));
        if let Some(since) = self.grace_owed_since.take()
            && !out.wait_until(since + ctx.with_commits(GRACE_WAIT, 1))
        {
            for (id, group) in owned() {
                if group.draining().is_none() && grace::is_possible(ctx, id, other) {
                    out.propose(Entry::Grace { group: id.clone(), epoch: group.epoch, node: other });
                    self.grace_owed_since = Some(since);
                }
            }
        }
        if self.grace_owed_since.is_none() && std::mem::take(&mut self.must_announce) {
            owned().for_each(|(id, _)| out.push(Command::Announce { group: id.clone() }));
        }
    }
}
