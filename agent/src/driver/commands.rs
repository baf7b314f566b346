//! What the core commands, carried out: gates in the kernel, stages for the executor, entries for the log.

use tracing::{debug, info};

use super::Driver;
use crate::{
    executor::{Job, Stage},
    peer_message::PeerMessage,
};
use baton_cluster::{
    command::{ClusterEvent, Command},
    entry::{Cause, VotersEntry},
    ids::VoterId,
};
use baton_config::duration;
use baton_host::clock;
use baton_telemetry::{mark::Mark, record::describe_cause};

impl Driver {
    /// Returns why the agent cannot go on, if it cannot.
    pub(super) fn carry_out(&mut self, command: Command) -> Option<String> {
        match command {
            Command::SetFloor { peer, floor } => self.gate.kernel.tables().set_floor(peer, floor),
            Command::SetGate { group, epoch, role } => {
                let Some(slot) = self.gate.slots.of(&group) else {
                    debug!(%group, "group is in the cluster state but not in the configuration");
                    return None;
                };
                if !self.gate.kernel.tables().gates().set(slot, epoch, role) {
                    // The configuration allows no more groups than there are rows: a gate that cannot be moved is no gate.
                    return Some(format!("cannot set the gate of group {group}: slot {slot} does not exist"));
                }
                self.gate_is_set(group, epoch, role, slot);
            }
            Command::SetElectorate(electorate) => {
                let voters = (1..=VoterId::MAX).map(VoterId).filter(|voter| electorate.voters & voter.bit() != 0);
                let names: Vec<String> = voters.map(|v| self.facts.config.shared.name_of(v).to_string()).collect();
                let lease = duration::show(electorate.lease_ns);
                if names.is_empty() {
                    info!("this member has no vote and cannot hold a lease");
                } else if electorate.others_needed() == Some(0) {
                    info!(%lease, "this node renews its lease without other members");
                } else {
                    info!(%lease, members = %names.join(","), "lease requires a majority");
                }
                self.gate.kernel.set_electorate(electorate);
            }
            Command::SetGateIndex(index) => {
                self.gate.kernel.tables().set_gate_index(index);
                self.retire_restart_helper();
            }
            Command::Start { group, epoch, cause } => {
                let state = self.core.state().groups.get(&group);
                let reason = state.map(|g| g.reason).unwrap_or_default();
                if state.is_some_and(|g| g.drain.is_some()) {
                    self.await_flows(&group, epoch);
                }
                let by_move = self.by_move(&group);
                let stage = Stage::Running { epoch, by_move };
                self.order(&group, |wanted| wanted.set_stage(stage));
                // Clients wait for the start, and not for these.
                self.moves.drains.end(group.clone());
                info!(%group, epoch, cause = describe_cause(cause, reason), "starting group");
            }
            Command::Stop { group, epoch } => {
                info!(%group, epoch, "stopping group");
                self.moves.drains.end(group.clone());
                self.order(&group, |wanted| wanted.request_stop(epoch));
            }
            Command::Receive { group, movement } => {
                self.order(&group, |wanted| wanted.set_stage(Stage::Receiving(movement)));
            }
            Command::Export { group, movement, to } => self.export(&group, movement, to),
            Command::Drain { group, epoch } => self.drain(group, epoch),
            Command::Fence { group, epoch, writer, claims } => self.fence(group, epoch, writer, claims),
            Command::StorageResponse { number, answer } => self.answered(clock::now(), number, answer),
            Command::Announce { group } => self.executor.send(Job::Announce(group)),
            Command::Send { to, message } => self.send(to, &PeerMessage::Core(message)),
            Command::Propose(entry) => {
                self.introduce(&entry);
                self.propose(entry);
            }
            Command::Elect => self.elect(),
            Command::Pair(command) => self.carry_out_pair(command),
            Command::ResumeLeadership => self.raft.quorum.resume_heartbeats(),
            Command::StepAside { to } => {
                info!(to = %to.name(), "transferring leadership");
                self.raft.quorum.pause_heartbeats();
            }
            Command::Record(fact) => self.record(fact),
            Command::Abort(reason) => return Some(reason),
        }
        None
    }

    fn record(&mut self, fact: ClusterEvent) {
        let now = clock::now();
        if let ClusterEvent::Unreachable(node) = fact {
            let seen = self.gate.kernel.tables().peer_view(node).last_seen;
            self.recorder.mark(seen, Mark::LastHeartbeat { node });
        }
        if let ClusterEvent::EntryRejected(entry) = fact {
            self.raft.entries_refused += 1;
            debug!(entry, "Raft entry rejected by compare-and-set");
        }
        if let ClusterEvent::TieBreaker(what) = &fact {
            self.seat_changed(what);
        }
        match &fact {
            ClusterEvent::Voters(VotersEntry::Both) => {
                info!("membership change in progress; old and new majority required")
            }
            ClusterEvent::Voters(VotersEntry::Settled) => {
                info!("membership or lease change is in effect on all members")
            }
            ClusterEvent::OwnerChanged { group, epoch, from: Some(owner), cause: Cause::Silent, .. } => {
                self.owner_lost(now, group, epoch.saturating_sub(1), *owner);
            }
            _ => {}
        }
        self.moves.shown.record(now, &fact, self.core.state());
        self.recorder.fact(now, fact);
    }
}
