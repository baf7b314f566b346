//! The permission to fence (docs/internals/safety.md, rule 12). It means that both nodes have agreed
//! on the local log since this machine booted. The driver stores it, and the view shows it.

use std::time::Duration;

use super::{PairCommand, now};
use crate::{
    command::Command,
    ids::VoterId,
    mutations::Mutation,
    step::{context::Context, output::StepOutput},
    time::Instant,
};

/// The least time between two requests, because the driver may be unable to store the permission.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// What should happen to the permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    Obtain,
    Drop,
    Unchanged,
}

impl Permission {
    pub fn wanted(ctx: &Context<'_>, other: VoterId, has_left: bool) -> Self {
        let has_started = ctx.started() || (ctx.mutated(Mutation::PermitUnstarted) && ctx.has_contact(other));
        if has_left && ctx.has_contact(other) {
            // A node that stops drops the permission only if it can tell the other node that it leaves.
            Self::Drop
        } else if !has_started {
            // A restarted agent keeps the permission of its predecessor.
            Self::Unchanged
        } else if ctx.state.peer_running_alone(ctx.me()).is_some() {
            Self::Drop
        } else {
            Self::Obtain
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct PermissionRequests {
    next_at: Instant,
}

impl PermissionRequests {
    /// Asks the driver for a change until the view shows it.
    pub fn request(&mut self, ctx: &Context<'_>, wanted: Permission, out: &mut StepOutput<'_>) {
        let is_held = ctx.view.tie_breaker.may_fence;
        let command = match wanted {
            Permission::Obtain if !is_held => PairCommand::Permit(true),
            Permission::Drop if is_held => PairCommand::Permit(false),
            _ => return,
        };
        if now(ctx) >= self.next_at {
            self.next_at = now(ctx) + REQUEST_INTERVAL;
            out.push(Command::Pair(command));
        }
        out.wake_at(self.next_at.as_nanos());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        pair::tests::{alone, bench},
        test_bench::{A, B, Bench},
    };

    fn wanted(bench: &Bench, has_left: bool) -> Permission {
        Permission::wanted(&bench.core.context(bench.now), B, has_left)
    }

    #[test]
    fn a_started_node_has_the_permission_until_the_other_one_is_alone() {
        assert_eq!(wanted(&Bench::unstarted(A, Default::default()), false), Permission::Unchanged);
        let mut bench = bench(A);
        assert_eq!(wanted(&bench, false), Permission::Obtain);
        bench.apply(&alone(B, A));
        assert_eq!(wanted(&bench, false), Permission::Drop);
    }

    #[test]
    fn a_stopping_node_drops_the_permission_only_while_it_has_contact() {
        let mut bench = bench(A);
        assert_eq!(wanted(&bench, true), Permission::Drop);
        bench.sending.clear();
        bench.pass_ms(100);
        assert_eq!(wanted(&bench, true), Permission::Obtain);
    }
}
