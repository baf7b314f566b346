//! What the core commands, carried out: gates in the kernel, stages for the executor, entries for the log.

use tracing::{debug, info};

use super::Driver;
use crate::{
    executor::{Job, Stage},
    peer_message::PeerMessage,
};
use baton_cluster::{
    command::{Command, Fact},
    entry::{Cause, VotersEntry},
    ids::VoterId,
};
use baton_config::duration;
use baton_host::clock;
use baton_telemetry::{mark::Mark, record::cause_sentence};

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
                if !self.gate.kernel.tables().set_gate(slot, epoch, role) {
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
                self.retire_keeper();
            }
            Command::Start { group, epoch, cause } => {
                let state = self.core.state().groups.get(&group);
                let reason = state.map(|g| g.reason).unwrap_or_default();
                if state.is_some_and(|g| g.drain.is_some()) {
                    self.await_flows(&group, epoch);
                }
                let by_move = self.by_move(&group);
                let stage = Stage::Running { epoch, by_move };
                self.order(&group, |wanted| wanted.order(stage));
                // Clients wait for the start, and not for these.
                self.moves.drains.end(group.clone());
                info!(%group, epoch, cause = cause_sentence(cause, reason), "starting group");
            }
            Command::Stop { group, epoch } => {
                info!(%group, epoch, "stopping group");
                self.moves.drains.end(group.clone());
                self.order(&group, |wanted| wanted.order_stop(epoch));
            }
            Command::Receive { group, movement } => {
                self.order(&group, |wanted| wanted.order(Stage::Receiving(movement)));
            }
            Command::Export { group, movement, to } => self.export(&group, movement, to),
            Command::Drain { group, epoch } => self.drain(group, epoch),
            Command::Fence { group, epoch, writer, claims } => self.fence(group, epoch, writer, claims),
            Command::Answer { number, answer } => self.answered(clock::now(), number, answer),
            Command::Announce { group } => self.executor.send(Job::Announce(group)),
            Command::Send { to, message } => self.send(to, &PeerMessage::Core(message)),
            Command::Propose(entry) => {
                self.introduce(&entry);
                self.propose(entry);
            }
            Command::Elect => self.elect(),
            Command::Pair(command) => self.carry_out_pair(command),
            Command::Resume => self.raft.quorum.resume(),
            Command::StepAside { to } => {
                info!(to = %to.name(), "transferring leadership");
                self.raft.quorum.step_aside();
            }
            Command::Record(fact) => self.record(fact),
            Command::Halt(reason) => return Some(reason),
        }
        None
    }

    fn record(&mut self, fact: Fact) {
        let now = clock::now();
        if let Fact::Silent(node) = fact {
            let seen = self.gate.kernel.tables().peer_view(node).last_seen;
            self.recorder.mark(seen, Mark::LastBeat { node });
        }
        if let Fact::Refused(entry) = fact {
            self.raft.entries_refused += 1;
            debug!(entry, "Raft entry rejected by compare-and-set");
        }
        if let Fact::Seat(what) = &fact {
            self.seat_changed(what);
        }
        match &fact {
            Fact::Voters(VotersEntry::Both) => info!("membership change in progress; old and new majority required"),
            Fact::Voters(VotersEntry::Settled) => info!("membership or lease change is in effect on all members"),
            Fact::OwnerChanged { group, epoch, from: Some(owner), cause: Cause::Silent, .. } => {
                self.owner_lost(now, group, epoch.saturating_sub(1), *owner);
            }
            _ => {}
        }
        self.moves.shown.fact(now, &fact, self.core.state());
        self.recorder.fact(now, fact);
    }
}
