//! The driver's part of a planned restart (docs/internals/safety.md, rule 10): whether it may be, and how a start takes over from a keeper.

use std::sync::atomic::Ordering::Release;

use tracing::{info, warn};

use super::Driver;
use crate::restart::HeartbeatHandover;
use baton_cluster::{
    ids::{MILLISECOND, Nanos},
    pair::FenceAttempt,
    state::Movement,
};
use baton_host::clock;

impl Driver {
    /// Whether this agent may be restarted now without a gap, and at which interval its keeper must beat.
    pub(super) fn may_restart(&self) -> Result<HeartbeatHandover, String> {
        let mine = |m: &Movement| m.from == self.me || m.to == self.me;
        let moving = self.core.state().groups.iter().find(|(_, g)| g.movement.as_ref().is_some_and(mine));
        let new_restart_helper =
            HeartbeatHandover::NewHelper(self.backplane.pulse.interval(self.facts.config.shared.timing.interval_ns));
        if !self.gate.kernel.acknowledges_heartbeats() {
            Err("reload needs BPF, which this member does not use; run `systemctl restart baton` instead, which \
                 moves its groups first"
                .to_owned())
        } else if self.lifecycle.stopping.is_some() || self.lifecycle.restarting {
            Err("the agent is already stopping or reloading".to_owned())
        } else if self.waits_for_partner() {
            // The operator may be fixing the fence device, which is the only way to end the wait.
            Ok(if self.lifecycle.restart_helper.is_some() { HeartbeatHandover::SameHelper } else { new_restart_helper })
        } else if self.lifecycle.restart_helper.is_some() || !(self.core.is_started() || self.has_no_vote()) {
            Err("the agent has just started and has not rejoined the cluster yet; try again in a moment".to_owned())
        } else if let Some((group, _)) = moving {
            Err(format!("group {group} is moving from or to this node; try again when the move has finished"))
        } else {
            Ok(new_restart_helper)
        }
    }

    /// Whether the other node's groups are waiting for a fence that is scheduled or running, and has not failed yet.
    pub(super) fn fence_pending(&self) -> bool {
        self.core.pair_status().is_some_and(|pair| {
            let planned = pair.fence_at.is_some() || pair.attempt != FenceAttempt::None;
            planned && pair.failed.is_none() && self.core.state().owns_any(pair.other)
        })
    }

    /// Whether this start cannot be committed because the other node of a pair is unreachable.
    fn waits_for_partner(&self) -> bool {
        !self.core.is_started() && self.core.pair_status().is_some_and(|pair| pair.contact_lost_at.is_some())
    }

    /// Keeps the adopted gates open while a pair cannot commit this start, for example because the other node is dead or
    /// its disk hangs. That node can take over only by powering this one off, so the keeper needs no time limit (rule 12).
    pub(super) fn extend_restart_helper(&mut self) {
        if let Some(restart_helper) = &self.lifecycle.restart_helper
            && self.core.pair_status().is_some()
        {
            restart_helper.extend_timeout();
        }
    }

    /// After a start with a keeper: the gates reflect the own barrier now, so this agent beats itself (rule 10).
    pub(super) fn retire_restart_helper(&mut self) {
        let Some(restart_helper) = self.lifecycle.restart_helper.take() else { return };
        self.gate.kernel.publish(self.facts.incarnation);
        self.backplane.pulse.paused.store(false, Release);
        restart_helper.stop();
        info!(after_ms = (clock::now() - self.facts.started) / MILLISECOND, "reload complete");
    }

    /// The keeper ended before that: nothing is kept, and the start goes on in the ordinary way.
    pub(super) fn begin_anew(&mut self, now: Nanos) {
        if self.lifecycle.restart_helper.take().is_some() {
            warn!("restart helper exited early; this node stops serving until it has rejoined the cluster");
            self.forget_kept(now);
        }
    }

    /// Only voters' starts come into the log: nothing is kept for a machine that has no vote, so it need not wait for that.
    pub(super) fn begin_without_vote(&mut self, now: Nanos) {
        if self.lifecycle.restart_helper.is_some()
            && self.has_no_vote()
            && let Some(restart_helper) = self.lifecycle.restart_helper.take()
        {
            self.forget_kept(now);
            restart_helper.stop();
        }
    }

    fn forget_kept(&mut self, now: Nanos) {
        self.core.forget_adopted(now);
        self.gate.kernel.discard_adopted_state(self.facts.incarnation);
        self.backplane.pulse.paused.store(false, Release);
    }

    /// Whether this machine has no vote, by all that its log says.
    fn has_no_vote(&self) -> bool {
        let raft = self.raft.quorum.view();
        raft.leader.is_some() && self.core.state().applied >= raft.log_index && self.core.has_no_vote()
    }
}
